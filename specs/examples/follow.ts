// Follows the changed rows of one database, and goes on where it has stopped: node follow.ts NAME
import { existsSync, readFileSync, renameSync, writeFileSync } from "node:fs";
import { setTimeout as sleep } from "node:timers/promises";

type Change = { op: "insert" | "update" | "delete" | "reload"; table?: string; key?: object };
type Page = { batches: { changes: Change[] }[]; cursor: string };

const { TORPOR_URL, TORPOR_KEY } = process.env;
const database = process.argv[2];
const file = `${database}.cursor`;

/** Update your search index or cache here. After a crash, the last changes may come again. */
function handle({ op, table, key }: Change) {
  console.log(op === "reload" ? `reload ${table ?? "all tables"}` : `${op} ${table} ${JSON.stringify(key)}`);
}

let after = existsSync(file) ? readFileSync(file, "utf8") : "";
while (true) {
  // JavaScript would round an integer beyond 2^53, so such keys and values are requested as text.
  const query = new URLSearchParams({ database, after, wait: "25", big_integers: "text" });
  const response = await fetch(`${TORPOR_URL}/v1/database/changes?${query}`, {
    headers: { Authorization: `Bearer ${TORPOR_KEY}` },
  }).catch(() => undefined);

  if (!response || response.status >= 500 || response.status === 429) {
    await sleep(1000);
  } else if (response.status === 409) {
    after = ""; // cursor-reset: the database was restored
  } else if (!response.ok) {
    throw new Error(await response.text());
  } else {
    const page = (await response.json()) as Page;
    if (!after) handle({ op: "reload" });
    for (const batch of page.batches) batch.changes.forEach(handle);
    after = page.cursor;
    writeFileSync(`${file}.new`, after);
    renameSync(`${file}.new`, file);
  }
}
