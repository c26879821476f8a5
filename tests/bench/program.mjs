// The page and the transaction of program.py, through @libsql/client. That file describes the input
// and the output. This client takes one URL, so each connection knows only one gateway.
import { createInterface } from "node:readline";
import { createClient } from "@libsql/client";

const { client, system, places, key, database } = JSON.parse(process.argv.at(-1));
const scheme = client === "libsql_ws" ? "ws" : "http";
const connections = places.map((place) =>
  system === "sqlite"
    ? createClient({ url: `file:${place}/${database}.db` })
    : createClient({ url: `${scheme}://${place}/db/${database}/`, authToken: key }),
);

async function read(db, number) {
  const { rows } = await db.execute({ sql: "SELECT * FROM item WHERE id = ?", args: [number] });
  if (rows[0].id !== number) throw new Error(`the read of ${number} returned another row`);
}

const works = {
  async page(db) {
    for (let number = 1; number <= 30; number++) await read(db, number);
  },
  async transaction(db) {
    const open = await db.transaction("deferred");
    await read(open, 1);
    await open.execute("UPDATE item SET n = n + 1 WHERE id = 1");
    for (let number = 2; number <= 4; number++) {
      await read(open, number);
      await open.execute({ sql: "INSERT INTO entry (item) VALUES (?) RETURNING id", args: [number] });
    }
    await open.commit();
  },
};

async function repeat(work, seconds) {
  let count = 0;
  const began = performance.now();
  const cpuBefore = process.cpuUsage();
  do {
    for (const db of connections) await work(db);
    count += connections.length;
  } while (performance.now() < began + 1000 * seconds);
  const cpu = process.cpuUsage(cpuBefore);
  return { ms: (performance.now() - began) / count, cpu_ms: (cpu.user + cpu.system) / 1000 / count };
}

for await (const line of createInterface({ input: process.stdin })) {
  const { work, seconds } = JSON.parse(line);
  await repeat(works[work], 0);
  console.log(JSON.stringify(await repeat(works[work], seconds)));
}
