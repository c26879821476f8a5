BEGIN TRANSACTION;
CREATE TABLE "__drizzle_migrations" (
			id INTEGER PRIMARY KEY,
			hash text NOT NULL,
			created_at numeric,
			name text,
			applied_at TEXT
		);
INSERT INTO "__drizzle_migrations" VALUES(1,'cc483f3c406bac6567250e95a71771614627850c52d35b38171eb73b79f8cfa4',1798569773000,'20261229184253_tables','2026-12-29T18:43:21.808Z');
INSERT INTO "__drizzle_migrations" VALUES(2,'ffe22c1cf273f5220e0c2debf9ac576259a2bd9776378daed821f000b28a75ab',1798569824000,'20261229184344_email_is_required','2026-12-29T18:44:49.077Z');
INSERT INTO "__drizzle_migrations" VALUES(3,'e47ed219a5475c329d7f17f836208ba01ed2527c2aa0a6656ded02103804e70b',1798569844000,'20261229184404_trigger','2026-12-29T18:44:49.077Z');
CREATE TABLE `orders` (
	`id` integer PRIMARY KEY,
	`user_id` integer NOT NULL,
	`cents` integer,
	CONSTRAINT `fk_orders_user_id_users_id_fk` FOREIGN KEY (`user_id`) REFERENCES `users`(`id`) ON DELETE CASCADE
);
CREATE TABLE "users" (
	`id` integer PRIMARY KEY,
	`email` text NOT NULL UNIQUE
);
CREATE TRIGGER lower_email AFTER INSERT ON users BEGIN
    UPDATE users SET email = CASE WHEN email = ';' THEN 'none' ELSE lower(email) END WHERE id = new.id;
END;
COMMIT;
