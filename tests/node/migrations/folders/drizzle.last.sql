BEGIN TRANSACTION;
CREATE TABLE "__drizzle_migrations" (
			id SERIAL PRIMARY KEY,
			hash text NOT NULL,
			created_at numeric
		);
INSERT INTO "__drizzle_migrations" VALUES(NULL,'9eb2ad61b61f5e3b00c1fb6d4e0f70481dfe96aa995f84bc6fc986caf07b19ea',1798511056127);
INSERT INTO "__drizzle_migrations" VALUES(NULL,'5b628d624ec5429592449070722a3209b857169d45c7d71c7c42042cf6c2c51b',1798511071756);
INSERT INTO "__drizzle_migrations" VALUES(NULL,'e47ed219a5475c329d7f17f836208ba01ed2527c2aa0a6656ded02103804e70b',1798511078855);
CREATE TABLE `orders` (
	`id` integer PRIMARY KEY NOT NULL,
	`user_id` integer NOT NULL,
	`cents` integer,
	FOREIGN KEY (`user_id`) REFERENCES `users`(`id`) ON UPDATE no action ON DELETE cascade
);
CREATE TABLE "users" (
	`id` integer PRIMARY KEY NOT NULL,
	`email` text NOT NULL
);
CREATE UNIQUE INDEX `users_email_unique` ON `users` (`email`);
CREATE TRIGGER lower_email AFTER INSERT ON users BEGIN
    UPDATE users SET email = CASE WHEN email = ';' THEN 'none' ELSE lower(email) END WHERE id = new.id;
END;
COMMIT;
