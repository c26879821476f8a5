// Reads the to-do list from an embedded replica, and adds an item: node replica.ts NEW_ITEM
import { createClient } from "@libsql/client";

const { DATABASE_URL, DATABASE_TOKEN } = process.env;
const db = createClient({
  url: "file:replica.db",
  syncUrl: DATABASE_URL,
  authToken: DATABASE_TOKEN,
  syncInterval: 10,
});
await db.sync();

// The write goes to the server, and is in the file when this call returns.
await db.execute("INSERT INTO todos VALUES (?, ?)", [crypto.randomUUID(), process.argv[2]]);
for (const row of (await db.execute("SELECT text FROM todos ORDER BY text")).rows) {
  console.log(row.text);
}
db.close();
