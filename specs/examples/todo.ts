// A to-do list that can be read offline: node todo.ts FILE [NEW ITEM]
import { connect } from "@tursodatabase/sync";

const [path, text] = process.argv.slice(2);
const { DATABASE_URL, DATABASE_TOKEN } = process.env;

// The first start downloads the database into the file. Writes run on the server.
const db = await connect({
  path,
  url: DATABASE_URL,
  authToken: DATABASE_TOKEN,
  remoteWritesExperimental: true,
});

if (text) {
  const insert = await db.prepare("INSERT INTO todos VALUES (?, ?)");
  await insert.run(crypto.randomUUID(), text);
}

try {
  await db.pull();
} catch (error) {
  console.error(`This list may be out of date: ${error}`);
}

const select = await db.prepare("SELECT text FROM todos ORDER BY text");
for (const row of await select.all()) console.log(row.text);
await db.close();
