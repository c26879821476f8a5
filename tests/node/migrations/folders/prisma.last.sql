BEGIN TRANSACTION;
CREATE TABLE "_prisma_migrations" (
    "id"                    TEXT PRIMARY KEY NOT NULL,
    "checksum"              TEXT NOT NULL,
    "finished_at"           DATETIME,
    "migration_name"        TEXT NOT NULL,
    "logs"                  TEXT,
    "rolled_back_at"        DATETIME,
    "started_at"            DATETIME NOT NULL DEFAULT current_timestamp,
    "applied_steps_count"   INTEGER UNSIGNED NOT NULL DEFAULT 0
);
INSERT INTO "_prisma_migrations" VALUES('b35c271c-3f72-45e1-9f30-eec367fb5545','c2f5194b655072d8b839499521f9c6342daac2f2e009fc7d77dfe4422bcac912','2026-12-29T02:25:14.764+00:00','20260101000000_tables',NULL,NULL,'2026-12-29T02:25:14.595+00:00',1);
INSERT INTO "_prisma_migrations" VALUES('3b4afece-f3a4-473c-a2c9-5791579016f6','fdc17a7f2b44dd043153beb859a6123bbca9e625d78157e565b541c90c413d3a','2026-12-29T02:25:31.911+00:00','20260102000000_email_is_required',NULL,NULL,'2026-12-29T02:25:31.693+00:00',1);
INSERT INTO "_prisma_migrations" VALUES('d48f37ba-5532-49b0-8be2-cd5ae356c5d1','f665784c4b7d0ea88453a7c12d338effe8b0f03e644924d55c36e773d2bb1dbf','2026-12-29T02:25:32.030+00:00','20260103000000_trigger',NULL,NULL,'2026-12-29T02:25:31.952+00:00',1);
CREATE TABLE "orders" (
    "id" INTEGER NOT NULL PRIMARY KEY AUTOINCREMENT,
    "user_id" INTEGER NOT NULL,
    "cents" INTEGER,
    CONSTRAINT "orders_user_id_fkey" FOREIGN KEY ("user_id") REFERENCES "users" ("id") ON DELETE CASCADE ON UPDATE CASCADE
);
CREATE TABLE "users" (
    "id" INTEGER NOT NULL PRIMARY KEY AUTOINCREMENT,
    "email" TEXT NOT NULL
);
CREATE UNIQUE INDEX "users_email_key" ON "users"("email");
CREATE TRIGGER lower_email AFTER INSERT ON users BEGIN
    UPDATE users SET email = CASE WHEN email = ';' THEN 'none' ELSE lower(email) END WHERE id = new.id;
END;
DELETE FROM "sqlite_sequence";
INSERT INTO "sqlite_sequence" VALUES('users',0);
COMMIT;
