// MikroORM creates a schema, and then updates it while it has rows.
import assert from "node:assert/strict";
import { EntitySchema, MikroORM } from "@mikro-orm/libsql";

const [dbName, password] = process.argv.slice(2);
const id = { type: "integer", primary: true };

function connect(properties) {
  const Author = new EntitySchema({ name: "Author", properties: { id, ...properties } });
  const author = { kind: "m:1", entity: () => Author, deleteRule: "cascade" };
  const Book = new EntitySchema({ name: "Book", properties: { id, title: { type: "text" }, author } });
  return MikroORM.init({ entities: [Author, Book], dbName, password }).then((orm) => [orm, Author, Book]);
}

let [orm, Author, Book] = await connect({ name: { type: "text", nullable: true } });
await orm.schema.update();
const em = orm.em.fork();
em.create(Book, { title: "Notes", author: em.create(Author, { name: "Ada" }) });
await em.flush();
await orm.close();

const year = { type: "integer", default: 1815, index: true };
[orm, Author, Book] = await connect({ name: { type: "text", nullable: true }, year });
await orm.schema.update();
assert.equal(await orm.schema.getUpdateSchemaSQL({ wrap: false }), "");
const [book] = await orm.em.fork().findAll(Book, { populate: ["author"] });
assert.deepEqual([book.title, book.author.name, book.author.year], ["Notes", "Ada", 1815]);
await orm.close();
