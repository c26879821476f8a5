// A to-do list that works offline: node todo.ts FILE [NEW ITEM]
import { connect } from "@tursodatabase/sync";

const [path, text] = process.argv.slice(2);
const { DATABASE_URL, DATABASE_TOKEN } = process.env;

// Only the first start needs the server. It downloads the database into the file.
const db = await connect({ path, url: DATABASE_URL, authToken: DATABASE_TOKEN });

if (text) {
  // Two devices would choose the same next integer, so the key is random.
  const insert = await db.prepare("INSERT INTO todos VALUES (?, ?)");
  await insert.run(crypto.randomUUID(), text);
}

try {
  await db.push();
  await db.pull();
} catch (error) {
  console.error(`Not synced, but saved on this device: ${error}`);
}

const select = await db.prepare("SELECT text FROM todos ORDER BY text");
for (const row of await select.all()) console.log(row.text);
await db.close();
