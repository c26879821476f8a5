// node differential.mjs URL [TOKEN]: makes the same calls on an empty database at any URL, and prints
// what each returned, as JSON. With a file: URL the answers come from libSQL itself.
import { createClient } from "@libsql/client";

const [url, authToken] = process.argv.slice(2);
const client = createClient({ url, authToken, intMode: "bigint" });

const series = (n) => `WITH RECURSIVE s(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM s WHERE i < ${n})`;
const bound = (sql, args) => ({ sql, args });
const batch = (mode, ...statements) => () => client.batch(statements, mode);
const rowid = (sql) => async (on) => (await on.execute(sql)).lastInsertRowid;

/** The steps, of which some may fail, and then "commit" or "rollback". */
const transaction = (mode, end, ...steps) => async () => {
  const open = await client.transaction(mode);
  try {
    return [await run(open, steps), await open[end]()];
  } finally {
    open.close();
  }
};

// A step is a statement, or a function of the client or of the open transaction.
const cases = {
  values: [
    "SELECT NULL, 1, 1.0, -0.5, 1e308, 'ü€😀', '', x'ff00', x''",
    "SELECT 9223372036854775807, -9223372036854775808",
    ...[null, 2n ** 62n + 1n, 0.1, "half \ud83d", "é'\"\\\n", new Uint8Array([0, 255])].map((value) =>
      bound("SELECT ?1 AS value, typeof(?1) AS type", [value]),
    ),
    bound("SELECT :a, @b, $c", { a: 1n, b: "two", c: 3.5 }),
    "SELECT sqrt(4), json_extract('{\"a\": [1]}', '$.a')",
  ],
  declaredTypes: [
    "CREATE TABLE typed (a DATETIME, b BOOLEAN, c TIMESTAMP, d VARCHAR(3), e)",
    "INSERT INTO typed VALUES ('2024-01-02 03:04:05', 2, 1700000000, 'long', 1)",
    "SELECT *, a AS b, c + 1 FROM typed",
    "SELECT * FROM typed WHERE 0",
  ],
  foreignKeys: [
    "CREATE TABLE parent (id INTEGER PRIMARY KEY, name)",
    "CREATE TABLE child (parent REFERENCES parent ON DELETE CASCADE)",
    "INSERT INTO parent VALUES (1, 'a'), (2, 'b')",
    "INSERT INTO child VALUES (1), (2)",
    "INSERT INTO child VALUES (99)",
    "DELETE FROM parent WHERE id = 1",
    "SELECT * FROM child",
    () =>
      client.migrate([
        "CREATE TABLE rebuilt (id INTEGER PRIMARY KEY, name TEXT NOT NULL)",
        "INSERT INTO rebuilt SELECT * FROM parent",
        "DROP TABLE parent",
        "ALTER TABLE rebuilt RENAME TO parent",
      ]),
    "SELECT * FROM child",
    "INSERT INTO child VALUES (99)",
    "PRAGMA foreign_keys = ON",
    () => client.executeMultiple("DELETE FROM parent; DROP TABLE parent"),
    "SELECT * FROM child",
  ],
  errors: [
    "CREATE TABLE strict (a UNIQUE, b NOT NULL CHECK (b > 0))",
    "INSERT INTO strict VALUES (1, 1)",
    "INSERT INTO strict VALUES (2, 1), (1, 1)",
    "INSERT INTO strict VALUES (3, NULL)",
    "INSERT INTO strict VALUES (3, 0)",
    "SELECT * FROM missing",
    "SELECT missing FROM strict",
    "SELECT json('{')",
    "SELECT * FROM strict",
  ],
  rowids: [
    "CREATE TABLE plain (a)",
    rowid("INSERT INTO plain VALUES (1), (2)"),
    transaction("write", "commit", rowid("INSERT INTO plain VALUES (3)"), "SELECT last_insert_rowid(), changes()"),
    "UPDATE plain SET a = a + 1 WHERE a > 1",
  ],
  returning: [
    "CREATE TABLE keyed (a PRIMARY KEY, b) WITHOUT ROWID",
    "INSERT INTO `main`.`keyed` VALUES (1, 'x') RETURNING a, b AS c",
    "INSERT INTO keyed VALUES (1, 'y') ON CONFLICT DO UPDATE SET b = b || excluded.b RETURNING *",
    "WITH new(b) AS (SELECT 'z') UPDATE keyed SET b = new.b FROM new RETURNING keyed.b",
    batch("write", "INSERT INTO keyed VALUES (2, 2) RETURNING a", "DELETE FROM keyed WHERE a = 1 RETURNING b"),
  ],
  batches: [
    batch("write", "CREATE TABLE batched (a UNIQUE)", "INSERT INTO batched VALUES (1)", "SELECT * FROM batched"),
    batch("write", "INSERT INTO batched VALUES (2)", "INSERT INTO batched VALUES (1)", "DELETE FROM batched"),
    batch("deferred", ...Array.from({ length: 50 }, (_, i) => bound("INSERT INTO batched VALUES (?)", [i + 9.5]))),
    batch("read", "SELECT count(*) FROM batched", "SELECT min(a) FROM batched"),
    batch("write"),
  ],
  transactions: [
    "CREATE TABLE ledger (a UNIQUE)",
    transaction("write", "rollback", "INSERT INTO ledger VALUES (1)", "SELECT * FROM ledger"),
    transaction("write", "commit", "INSERT INTO ledger VALUES (2)", "INSERT INTO ledger VALUES (2)", "SELECT json('{')"),
    transaction("deferred", "commit", `${series(2)} SELECT * FROM s, ledger`, "INSERT INTO ledger VALUES (3)"),
    transaction("write", "commit", "SAVEPOINT s", "DELETE FROM ledger", "ROLLBACK TO s", "RELEASE s"),
    transaction("write", "commit", (open) => open.batch(["INSERT INTO ledger VALUES (4)", "SELECT max(a) FROM ledger"])),
    transaction("read", "commit", "SELECT * FROM ledger"),
  ],
  scripts: [
    () => client.executeMultiple("CREATE TABLE script (a); INSERT INTO script VALUES (';'); -- the end"),
    () => client.executeMultiple("INSERT INTO script VALUES (2); INSERT INTO missing VALUES (3); DELETE FROM script"),
    () => client.executeMultiple("BEGIN; DELETE FROM script; INSERT INTO missing VALUES (3); COMMIT"),
    "SELECT * FROM script",
  ],
  alterColumn: [
    "CREATE TABLE altered (a TEXT, b)",
    "INSERT INTO altered VALUES ('x', 1)",
    "ALTER TABLE altered ALTER COLUMN a TO a TEXT NOT NULL DEFAULT 'y'",
    "INSERT INTO altered (b) VALUES (2)",
    "INSERT INTO altered VALUES (NULL, 3)",
    "SELECT * FROM altered",
    "SELECT * FROM pragma_table_info('altered')",
  ],
  schema: [
    "CREATE TABLE defaults (id DEFAULT (lower(hex(randomblob(16)))), at DEFAULT CURRENT_TIMESTAMP)",
    "INSERT INTO defaults DEFAULT VALUES",
    "SELECT length(id), length(at) FROM defaults",
    "SELECT dflt_value FROM pragma_table_info('defaults')",
    "SELECT sql FROM sqlite_master WHERE name = 'defaults'",
    "SELECT name FROM sqlite_master WHERE name NOT LIKE 'sqlite_%' ORDER BY name",
    () => client.executeMultiple("PRAGMA user_version = 3"),
    async () => (await client.execute("PRAGMA user_version")).rows[0][0],
  ],
  sizes: [
    "CREATE TABLE large (a)",
    `${series(20000)} INSERT INTO large SELECT i FROM s`,
    async () => (await client.execute("SELECT * FROM large")).rows.length,
    bound("INSERT INTO large VALUES (?)", ["x".repeat(2 << 20)]),
    "SELECT max(length(a)) FROM large",
  ],
  manyOpenTransactions: [
    async () => {
      const open = [];
      for (let i = 0; i < 15; i++) open.push(await client.transaction("read"));
      const counts = await Promise.all(open.map((one) => one.execute("SELECT count(*) FROM ledger")));
      await Promise.all(open.map((one) => one.rollback()));
      return counts;
    },
  ],
};

async function run(on, steps) {
  const outcomes = [];
  for (const step of steps) {
    try {
      outcomes.push(shown(await (typeof step === "function" ? step(on) : on.execute(step))));
    } catch (error) {
      outcomes.push(failure(error));
    }
  }
  return outcomes;
}

/** Without the prefixes that only a server's errors have. Like libSQL's server, Torpor reports
 * SQLITE_ERROR as SQLITE_UNKNOWN. */
function failure(error) {
  const message = error.message.replace(/^(SQLITE_\w+: |SQLite error: )+/, "");
  return { error: error.code?.replace("SQLITE_UNKNOWN", "SQLITE_ERROR"), message };
}

function shown(value) {
  if (typeof value === "bigint") return `integer ${value}`;
  if (value instanceof ArrayBuffer) return `blob ${Buffer.from(value).toString("hex")}`;
  if (Array.isArray(value)) return value.map(shown);
  if (value?.columnTypes === undefined) return value ?? null;
  // For a local file, the client does not count the changes of a statement that returns rows.
  if (!value.columns.length) return { rowsAffected: value.rowsAffected };
  const rows = value.rows.map((row) => Array.from(row, shown));
  return { columns: value.columns, types: value.columnTypes, rows };
}

const outcomes = {};
for (const [name, steps] of Object.entries(cases)) {
  for (const [i, outcome] of (await run(client, steps)).entries()) outcomes[`${name} ${i}`] = outcome;
}
client.close();
console.log(JSON.stringify(outcomes));
