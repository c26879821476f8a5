// A service for shops, with a database for each. It needs TORPOR_URL, TORPOR_APP and an admin key
// in TORPOR_KEY. It stores nothing itself: a shop sends its own token, and Torpor checks it.
import { serve } from "@hono/node-server";
import { createClient } from "@tursodatabase/api";
import { eq } from "drizzle-orm";
import { drizzle, type LibSQLDatabase } from "drizzle-orm/libsql";
import { migrate } from "drizzle-orm/libsql/migrator";
import { Hono } from "hono";
import { HTTPException } from "hono/http-exception";
import { orders, products } from "./schema.ts";

const { TORPOR_URL, TORPOR_APP, TORPOR_KEY, PORT = "3000" } = process.env;
const migrationsFolder = `${import.meta.dirname}/migrations`;

const platform = createClient({ baseUrl: `${TORPOR_URL}/v1/`, org: TORPOR_APP!, token: TORPOR_KEY! });

function open(shop: string, authToken: string) {
  return drizzle({ connection: { url: `${TORPOR_URL}/db/${shop}/`, authToken } });
}

async function signUp(shop: string) {
  await platform.databases.create(shop);
  const { jwt } = await platform.databases.createToken(shop, { expiration: "30d" });
  const db = open(shop, jwt);
  await migrate(db, { migrationsFolder }).finally(() => db.$client.close());
  return jwt;
}

function order(db: LibSQLDatabase, name: string, quantity: number) {
  return db.transaction(async (tx) => {
    const product = await tx.select().from(products).where(eq(products.name, name)).get();
    if (!product || product.stock < quantity) {
      throw new HTTPException(409, { message: "out of stock" });
    }
    const stock = product.stock - quantity;
    await tx.update(products).set({ stock }).where(eq(products.id, product.id));
    return tx.insert(orders).values({ product: product.id, quantity }).returning().get();
  });
}

const app = new Hono<{ Variables: { db: LibSQLDatabase } }>();

app.post("/sign-up/:shop{[a-z0-9-]+}", async (c) => c.text(await signUp(c.req.param("shop")), 201));

app.use("/shops/:shop{[a-z0-9-]+}/*", async (c, next) => {
  const token = c.req.header("Authorization")?.replace("Bearer ", "") ?? "";
  const db = open(c.req.param("shop"), token);
  c.set("db", db);
  await next().finally(() => db.$client.close());
});

app.get("/shops/:shop/products", async (c) => c.json(await c.var.db.select().from(products)));

app.post("/shops/:shop/products", async (c) => {
  const { name, stock } = await c.req.json<{ name: string; stock: number }>();
  return c.json(await c.var.db.insert(products).values({ name, stock }).returning().get(), 201);
});

app.post("/shops/:shop/orders", async (c) => {
  const { product, quantity } = await c.req.json<{ product: string; quantity: number }>();
  if (!Number.isInteger(quantity) || quantity < 1) return c.text("bad quantity", 400);
  return c.json(await order(c.var.db, product, quantity), 201);
});

app.onError((error, c) => {
  if (error instanceof HTTPException) return error.getResponse();
  for (let cause: any = error; cause; cause = cause.cause) {
    if (cause.status === 409) return c.text("this name is taken", 409);
    if (cause.code === "UNAUTHORIZED") return c.text("this token is not valid", 401);
    if (cause.code === "BLOCKED") return c.text("this token does not allow that", 403);
  }
  console.error(error);
  return c.text("internal error", 500);
});

serve({ fetch: app.fetch, hostname: "127.0.0.1", port: Number(PORT) }, ({ port }) =>
  console.log(`listening on 127.0.0.1:${port}`),
);
