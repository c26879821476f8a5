// node rebuilds.mjs URL TOKEN: rebuilds a parent table in each way that the client offers, on an empty
// database. Exits with an error if a child row is lost.
import assert from "node:assert/strict";
import { createClient } from "@libsql/client";

const [url, authToken] = process.argv.slice(2);
const client = createClient({ url, authToken });

const rebuild = [
  "CREATE TABLE _knex_temp_alter123 (id INTEGER PRIMARY KEY)",
  "INSERT INTO _knex_temp_alter123 SELECT id FROM users",
  "DROP TABLE users",
  "ALTER TABLE _knex_temp_alter123 RENAME TO users",
];

await client.executeMultiple(`
  CREATE TABLE users (id INTEGER PRIMARY KEY, name);
  CREATE TABLE posts (author REFERENCES users ON DELETE CASCADE);
  INSERT INTO users VALUES (1, 'Ada'); INSERT INTO posts VALUES (1), (1)`);

await assert.rejects(client.execute("SELECT last_insert_rowid()"), /earlier requests/);
await assert.rejects(client.execute("PRAGMA recursive_triggers = ON"), /would be forgotten/);
await client.batch(rebuild, "write");

// This is what Knex's dropColumn sends within a migration.
const transaction = await client.transaction("write");
for (const sql of ["SAVEPOINT trx2", ...rebuild]) await transaction.execute(sql);
await transaction.commit();

for (const sql of ["PRAGMA foreign_keys = OFF", ...rebuild]) await client.execute(sql);
await client.migrate(rebuild);
await client.executeMultiple(["PRAGMA foreign_keys = OFF", ...rebuild].join(";"));
assert.equal((await client.execute("SELECT * FROM posts")).rows.length, 2);
client.close();
