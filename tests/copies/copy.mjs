// Opens one local copy, and runs each line of its input on it. See clients.py.
import { createInterface } from "node:readline";

const [kind, path, url, authToken, json] = process.argv.slice(2);
const options = JSON.parse(json);
const libsql = kind === "libsql";
const library = await import(libsql ? "@libsql/client" : "@tursodatabase/sync");
const kept = {};
let db;

const verbs = {
  async open() {
    if (!libsql) return void (db = await library.connect({ path, url, authToken, ...options }));
    db = library.createClient({ url: `file:${path}`, syncUrl: url, authToken, ...options });
    await db.sync();
  },
  sync: () => (libsql ? db.sync() : db.pull()),
  push: () => db.push(),
  write: (sql) => (libsql ? db.executeMultiple(sql) : db.exec(sql)),
  async rows(sql) {
    if (libsql) return (await db.execute(sql)).rows.map((row) => Array.from(row));
    return (await (await db.prepare(sql)).all()).map(Object.values);
  },
  run: (code) => eval(`(async () => { ${code} })()`),
};

for await (const line of createInterface({ input: process.stdin })) {
  const [verb, text] = JSON.parse(line);
  try {
    const ok = (await verbs[verb](text)) ?? null;
    console.log(JSON.stringify({ ok }, (_, v) => (typeof v === "bigint" ? `${v}` : v)));
  } catch (error) {
    console.log(JSON.stringify({ error: `${error.code} ${error.message}` }));
  }
}
