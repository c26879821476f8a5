// The life of a database through Turso's own clients, with Torpor's URL and key.
import assert from "node:assert/strict";
import { setTimeout } from "node:timers/promises";
import { createClient as connect } from "@libsql/client";
import { createClient } from "@tursodatabase/api";

const { TORPOR_URL, TORPOR_APP, TORPOR_KEY } = process.env;
const { databases, groups } = createClient({
  baseUrl: `${TORPOR_URL}/v1/`,
  org: TORPOR_APP,
  token: TORPOR_KEY,
});

async function open({ name, hostname }, options) {
  const { jwt } = await databases.createToken(name, options);
  return connect({ url: `libsql://${hostname}?tls=0`, authToken: jwt });
}

async function names(db) {
  return (await db.execute("SELECT name FROM users")).rows.map((row) => row.name);
}

const [group] = await groups.list();
const template = await databases.create("platform-template", { group: group.name });
await assert.rejects(databases.create(template.name), { status: 409, message: /already exists/ });
const original = await open(template);
await original.batch(["CREATE TABLE users (name)", "INSERT INTO users VALUES ('Ada')"], "write");

// A program may name any group of its account at Turso, but must not get all databases for it.
await assert.rejects(databases.list({ group: "europe" }), { message: /cannot list the group/ });
const tenant = await databases.create("platform-tenant", {
  group: "europe",
  seed: { type: "database", name: template.name },
});
const writer = await open(tenant, { expiration: "2w" });
const reader = await open(tenant, { authorization: "read-only" });
await writer.execute("INSERT INTO users VALUES ('Grace')");
await assert.rejects(reader.execute("DELETE FROM users"), { code: "BLOCKED" });
assert.deepEqual(await names(reader), ["Ada", "Grace"]);
assert.deepEqual(await names(original), ["Ada"]);

// A node may serve a database a moment before it has the record of the wake.
let found = await databases.get(tenant.name);
for (let tries = 0; found.sleeping && tries < 300; tries++) {
  await setTimeout(100);
  found = await databases.get(tenant.name);
}
assert.deepEqual([found.id, found.hostname, found.sleeping], [tenant.id, tenant.hostname, false]);
assert.deepEqual((await databases.list()).find(({ id }) => id === tenant.id), found);
assert.equal((await databases.usage(template.name)).uuid, template.id);

await databases.rotateTokens(tenant.name);
await assert.rejects(names(writer), { code: "UNAUTHORIZED", message: /revoked/ });
const renewed = await open(tenant);
assert.deepEqual(await names(renewed), ["Ada", "Grace"]);

assert.deepEqual(await databases.delete(tenant.name), { database: tenant.name });
await assert.rejects(renewed.execute("CREATE TABLE again (x)"), { code: "UNAUTHORIZED" });
await assert.rejects(databases.get(tenant.name), { status: 404 });
