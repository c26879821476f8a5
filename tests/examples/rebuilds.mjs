// node rebuilds.mjs URL TOKEN: Knex, MikroORM, Sequelize and @libsql/client each migrate a parent table
// that has two children, with and without ON DELETE CASCADE. Prints a line for each migration, and exits
// with an error at the first one that fails or leaves the wrong rows.
import assert from "node:assert/strict";
import { createClient } from "@libsql/client";
import KnexDialect from "@libsql/knex-libsql";
import sqlite3 from "@libsql/sqlite3";
import { EntitySchema, MikroORM } from "@mikro-orm/libsql";
import { Migration, Migrator } from "@mikro-orm/migrations";
import createKnex from "knex";
import { DataTypes, Sequelize } from "sequelize";

const [url, authToken] = process.argv.slice(2);
const socketUrl = `${url.replace("http", "ws")}?authToken=${authToken}`;
const clients = { http: createClient({ url, authToken }), ws: createClient({ url: socketUrl }) };

const schema = (onDelete) => `
  CREATE TABLE author (id integer not null primary key autoincrement, name text null, age integer null);
  CREATE TABLE book (id integer not null primary key autoincrement, author_id integer not null,
    constraint book_author_id_foreign foreign key (author_id) references author (id) on delete ${onDelete});
  CREATE INDEX book_author_id_index ON book (author_id);
  INSERT INTO author VALUES (1, 'Ada', 36);
  INSERT INTO book VALUES (1, 1), (2, 1)`;

// Knex.

const knex = createKnex({ client: KnexDialect, connection: { filename: socketUrl }, useNullAsDefault: true });
const requireName = (db) => db.schema.alterTable("author", (table) => table.text("name").notNullable().alter());
const dropAge = (db) => db.schema.alterTable("author", (table) => table.dropColumn("age"));

function migrateWithKnex(up) {
  const migrationSource = {
    getMigrations: async () => ["1"],
    getMigrationName: (name) => name,
    getMigration: async () => ({ up, down() {} }),
  };
  return knex.migrate.latest({ migrationSource });
}

// MikroORM. Its entities require a name, so it has to rebuild the table.

async function withMikro(deleteRule, work, options = {}) {
  const id = { type: "integer", primary: true };
  const age = { type: "integer", nullable: true };
  const Author = new EntitySchema({ name: "Author", properties: { id, name: { type: "text" }, age } });
  const author = { kind: "m:1", entity: () => Author, deleteRule };
  const Book = new EntitySchema({ name: "Book", properties: { id, author } });
  const orm = await MikroORM.init({ entities: [Author, Book], dbName: url, password: authToken, ...options });
  const result = await work(orm);
  await orm.close();
  return result;
}

const pendingSql = (orm) => orm.schema.getUpdateSchemaSQL({ wrap: false });

function migrateWithMikro(deleteRule, script) {
  class Only extends Migration {
    up() {
      for (const sql of script.split("\n").filter(Boolean)) this.addSql(sql);
    }
  }
  const migrations = { migrationsList: [Only], snapshot: false, silent: true };
  return withMikro(deleteRule, (orm) => orm.migrator.up(), { extensions: [Migrator], migrations });
}

// @libsql/client.

const REBUILD = [
  "CREATE TABLE next (id integer primary key, name text not null)",
  "INSERT INTO next SELECT id, name FROM author",
  "DROP TABLE author",
  "ALTER TABLE next RENAME TO author",
];

const BY_CLIENT = {
  async "one by one"(client) {
    for (const sql of ["PRAGMA foreign_keys = OFF", ...REBUILD, "PRAGMA foreign_keys = ON"]) await client.execute(sql);
  },
  batch: (client) => client.batch(["PRAGMA foreign_keys = OFF", ...REBUILD], "write"),
  "batch as on D1": (client) =>
    client.batch(["PRAGMA defer_foreign_keys = ON", ...REBUILD, "PRAGMA defer_foreign_keys = OFF"], "write"),
  migrate: (client) => client.migrate(REBUILD),
  script: (client) => client.executeMultiple(["PRAGMA foreign_keys = OFF", ...REBUILD].join(";")),
  async "rows in memory"(client) {
    const { rows } = await client.execute("SELECT id, name FROM author");
    await client.execute("DROP TABLE author");
    await client.execute("CREATE TABLE author (id integer primary key, name text not null)");
    for (const row of rows) await client.execute("INSERT INTO author VALUES (?, ?)", [row.id, row.name]);
  },
};

/** These migrations change the parent's definition, and keep all rows. Each gets the ON DELETE action. */
const KEEPING = {
  "Knex alter": () => requireName(knex),
  "Knex migration with alter": () => migrateWithKnex(requireName),
  "Knex migration with dropColumn": () => migrateWithKnex(dropAge),
  "MikroORM update": (onDelete) =>
    withMikro(onDelete, async (orm) => {
      await orm.schema.update();
      assert.equal(await pendingSql(orm), "");
    }),
  "MikroORM migration": async (onDelete) => migrateWithMikro(onDelete, await withMikro(onDelete, pendingSql)),
  "MikroORM migration with add column": (onDelete) =>
    migrateWithMikro(onDelete, "alter table author add column city text"),
  "Sequelize changeColumn"() {
    const options = { dialect: "sqlite", dialectModule: sqlite3, storage: socketUrl, logging: false };
    const sequelize = new Sequelize({ ...options, dialectOptions: { mode: sqlite3.OPEN_READWRITE } });
    return sequelize.getQueryInterface().changeColumn("author", "name", { type: DataTypes.TEXT, allowNull: false });
  },
};
for (const [scheme, client] of Object.entries(clients)) {
  for (const [name, migrate] of Object.entries(BY_CLIENT)) KEEPING[`${name} over ${scheme}`] = () => migrate(client);
}

/** These migrations are meant to leave no rows. */
const EMPTYING = {
  "MikroORM clear": (onDelete) => withMikro(onDelete, (orm) => orm.schema.clear()),
  "MikroORM drop and create": (onDelete) =>
    withMikro(onDelete, async (orm) => {
      await orm.schema.drop();
      await orm.schema.create();
    }),
};

const scalar = async (sql) => (await clients.http.execute(sql)).rows[0][0];
const definition = () => scalar("SELECT sql FROM sqlite_schema WHERE name = 'author'");

async function reset(onDelete) {
  const tables = "SELECT name FROM sqlite_schema WHERE type = 'table' AND name NOT GLOB 'sqlite_*'";
  const drops = (await clients.http.execute(tables)).rows.map(({ name }) => `DROP TABLE "${name}"`);
  await clients.http.executeMultiple([...drops, schema(onDelete)].join(";"));
}

for (const [name, migrate] of Object.entries({ ...KEEPING, ...EMPTYING })) {
  for (const onDelete of ["cascade", "no action"]) {
    console.log(`${name}, on delete ${onDelete}`);
    await reset(onDelete);
    const before = await definition();
    await migrate(onDelete);
    if (name in EMPTYING) {
      assert.equal(await scalar("SELECT count(*) FROM book"), 0);
    } else {
      assert.equal(await scalar("SELECT count(*) FROM book JOIN author ON author.id = author_id"), 2);
      assert.notEqual(await definition(), before);
    }
  }
}

// Other state than that of foreign keys is still rejected on a stream that closes.
for (const client of Object.values(clients)) {
  await assert.rejects(client.execute("SELECT last_insert_rowid()"), /earlier requests/);
  await assert.rejects(client.execute("PRAGMA recursive_triggers = ON"), /would be forgotten/);
}
process.exit(0); // Knex and Sequelize keep their connections open.
