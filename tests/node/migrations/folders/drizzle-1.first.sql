BEGIN TRANSACTION;
CREATE TABLE "__drizzle_migrations" (
			id INTEGER PRIMARY KEY,
			hash text NOT NULL,
			created_at numeric,
			name text,
			applied_at TEXT
		);
INSERT INTO "__drizzle_migrations" VALUES(1,'cc483f3c406bac6567250e95a71771614627850c52d35b38171eb73b79f8cfa4',1798569773000,'20261229184253_tables','2026-12-29T18:43:21.808Z');
CREATE TABLE `orders` (
	`id` integer PRIMARY KEY,
	`user_id` integer NOT NULL,
	`cents` integer,
	CONSTRAINT `fk_orders_user_id_users_id_fk` FOREIGN KEY (`user_id`) REFERENCES `users`(`id`) ON DELETE CASCADE
);
CREATE TABLE `users` (
	`id` integer PRIMARY KEY,
	`email` text
);
COMMIT;
