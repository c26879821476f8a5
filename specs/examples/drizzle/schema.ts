import { integer, sqliteTable, text } from "drizzle-orm/sqlite-core";

export const products = sqliteTable("products", {
  id: integer().primaryKey(),
  name: text().notNull().unique(),
  stock: integer().notNull(),
});

export const orders = sqliteTable("orders", {
  id: integer().primaryKey(),
  product: integer()
    .notNull()
    .references(() => products.id, { onDelete: "cascade" }),
  quantity: integer().notNull(),
});
