DROP INDEX "products_name_unique";--> statement-breakpoint
ALTER TABLE `products` ALTER COLUMN "stock" TO "stock" integer NOT NULL;--> statement-breakpoint
CREATE UNIQUE INDEX `products_name_unique` ON `products` (`name`);