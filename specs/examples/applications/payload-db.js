// The option `db` of Payload's `buildConfig`, for data in Torpor.
import { sqliteAdapter } from "@payloadcms/db-sqlite";

export const db = sqliteAdapter({
  client: { url: process.env.DATABASE_URL, authToken: process.env.DATABASE_TOKEN },
  transactionOptions: {},
});
