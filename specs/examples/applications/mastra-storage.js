// The option `storage` of `new Mastra()`, for data in Torpor.
import { LibSQLStore } from "@mastra/libsql";

export const storage = new LibSQLStore({
  id: "torpor",
  url: process.env.DATABASE_URL,
  authToken: process.env.DATABASE_TOKEN,
});
