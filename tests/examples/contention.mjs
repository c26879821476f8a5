// node contention.mjs DATABASE TOKEN GATEWAY...: eight clients increment one counter through a
// round-robin proxy, and none retries. Each increment also logs its id.
//
// It prints a line when the clients are under way. When its input has ended, each client makes ten
// more increments. Then it prints the ids that were acknowledged, and the error of each other one.
import { once } from "node:events";
import http from "node:http";
import { buffer } from "node:stream/consumers";
import { createClient } from "@libsql/client";
import { sql } from "drizzle-orm";
import { drizzle } from "drizzle-orm/libsql";

const [database, authToken, ...gateways] = process.argv.slice(2);

// Like a load balancer, it tries the next gateway only if it could not connect.
let turn = 0;
const proxy = http.createServer(async (request, response) => {
  const body = await buffer(request);
  for (const first = turn++, tried = []; tried.length < gateways.length; ) {
    const gateway = gateways[(first + tried.length) % gateways.length];
    try {
      const { method, headers } = request;
      const sent = http.request(gateway + request.url, { method, headers, agent: false }).end(body);
      const [answer] = await once(sent, "response");
      const content = await buffer(answer);
      return response.writeHead(answer.statusCode, { "content-type": answer.headers["content-type"] }).end(content);
    } catch (error) {
      if (error.code !== "ECONNREFUSED") break;
      tried.push(gateway);
    }
  }
  response.writeHead(502).end();
});
await once(proxy.listen(0, "127.0.0.1"), "listening");

const client = createClient({ url: `http://127.0.0.1:${proxy.address().port}/db/${database}/`, authToken });
const db = drizzle(client);
await client.batch(["CREATE TABLE counter (n)", "INSERT INTO counter VALUES (0)", "CREATE TABLE log (id)"], "write");

const transaction = (id) =>
  db.transaction(async (tx) => {
    const { n } = await tx.get(sql`SELECT n FROM counter`);
    await tx.run(sql`UPDATE counter SET n = ${n + 1}`);
    await tx.run(sql`INSERT INTO log VALUES (${id})`);
  });
const batch = (id) =>
  client.batch(["UPDATE counter SET n = n + 1", { sql: "INSERT INTO log VALUES (?)", args: [id] }], "write");

const acknowledged = [];
const failed = {};
let ended = false;
process.stdin.on("end", () => (ended = true)).resume();

async function work(increment, number) {
  for (let i = 0, left = 10; left > 0 && Object.keys(failed).length < 200; i++) {
    const id = `${increment.name}-${number}-${i}`;
    try {
      await increment(id);
      if (acknowledged.push(id) === 16) console.log("under way");
      if (ended) left--;
    } catch (error) {
      const { code, message } = error.code ? error : (error.cause ?? error);
      failed[id] = { code, message };
    }
  }
}

await Promise.all([...Array(6).fill(transaction), batch, batch].map(work));
console.log(JSON.stringify({ acknowledged, failed }));
client.close();
proxy.close();
proxy.closeAllConnections();
process.stdin.destroy();
