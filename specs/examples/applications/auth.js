// Better Auth with its data in Torpor.
import { LibsqlDialect } from "@libsql/kysely-libsql";
import { betterAuth } from "better-auth";

const dialect = new LibsqlDialect({
  url: process.env.DATABASE_URL,
  authToken: process.env.DATABASE_TOKEN,
});
export const auth = betterAuth({
  database: { dialect, type: "sqlite", transaction: true },
  emailAndPassword: { enabled: true },
});
