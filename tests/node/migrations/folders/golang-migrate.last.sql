BEGIN TRANSACTION;
CREATE TABLE orders (id INTEGER PRIMARY KEY, user_id INTEGER NOT NULL REFERENCES users ON DELETE CASCADE, cents INTEGER);
CREATE TABLE schema_migrations (version uint64,dirty bool);
INSERT INTO "schema_migrations" VALUES(3,0);
CREATE TABLE "users" (id INTEGER PRIMARY KEY, email TEXT NOT NULL);
CREATE UNIQUE INDEX version_unique ON schema_migrations (version);
CREATE UNIQUE INDEX users_email ON users (email);
CREATE TRIGGER lower_email AFTER INSERT ON users BEGIN
    UPDATE users SET email = CASE WHEN email = ';' THEN 'none' ELSE lower(email) END WHERE id = new.id;
END;
COMMIT;
