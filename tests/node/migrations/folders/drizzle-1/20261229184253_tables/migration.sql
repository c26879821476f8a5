CREATE TABLE `orders` (
	`id` integer PRIMARY KEY,
	`user_id` integer NOT NULL,
	`cents` integer,
	CONSTRAINT `fk_orders_user_id_users_id_fk` FOREIGN KEY (`user_id`) REFERENCES `users`(`id`) ON DELETE CASCADE
);
--> statement-breakpoint
CREATE TABLE `users` (
	`id` integer PRIMARY KEY,
	`email` text
);
