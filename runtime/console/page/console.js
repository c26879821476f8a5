// Keeps the page live, and handles its events. The address names the database that is open.
// When the node does not answer, the page says so: old figures never pass for new ones.

import { showCluster, showDatabases, showVerdict } from "./cluster.js";
import { showDatabase, showInstead } from "./database.js";
import { $, say } from "./elements.js";
import { request, sendOrder, takeKey } from "./node.js";

const REFRESH_MS = 1500;
const ROWS = 12;
const NO_ANSWER = "The node does not answer.";

const choice = { text: "", kind: "", sort: "last_used", shown: ROWS };
let databases = null;

const opened = () => location.hash.slice(1);

async function refresh() {
  try {
    const cluster = await request(`cluster${location.search}`);
    databases = cluster.databases;
    showCluster(cluster);
    showDatabases(databases, choice, $("rows").matches(":hover, :focus-within"));
    document.body.classList.remove("stale");
    await refreshOpened();
  } catch (error) {
    document.body.classList.add("stale");
    const stale = "This node does not answer. What you see is old.";
    showVerdict("unavailable", error.cause < 500 ? error.message : stale);
    showInstead(NO_ANSWER); // on a phone, an open database covers the verdict
  }
}

async function refreshOpened() {
  const name = opened();
  if (!name || !databases) return;
  const rows = databases.filter((one) => one.database === name);
  const row = rows.find((one) => one.phase !== "quarantined") ?? rows[0];
  if (!row) return showInstead("There is no such database.");
  try {
    const detail = await request(`databases/${name}?incarnation=${row.incarnation}`);
    if (name === opened()) showDatabase(row, detail);
  } catch (error) {
    if (name === opened()) showInstead(error.cause ? error.message : NO_ANSWER);
  }
}

function follow() {
  takeKey();
  if (!opened()) return $("database").close();
  say("name", opened());
  showInstead("Loading…");
  $("database").showModal();
  refreshOpened();
}

function choose(changes) {
  Object.assign(choice, { shown: ROWS }, changes);
  if (databases) showDatabases(databases, choice, false);
}

addEventListener("hashchange", follow);
addEventListener("click", ({ target }) => {
  const { sort, kind, order } = target.closest("button")?.dataset ?? {};
  if (sort) choose({ sort });
  if (kind) choose({ kind: kind === choice.kind ? "" : kind });
  if (order) sendOrder(JSON.parse(order));
  if (target.matches("#map i")) location.hash = target.title;
});
addEventListener("keydown", (event) => {
  if (event.key !== "/" || event.target.matches("input")) return;
  event.preventDefault();
  $("search").focus();
});
$("search").oninput = ({ target }) => choose({ text: target.value.trim().toLowerCase() });
$("search").addEventListener("keydown", ({ key }) => {
  if (key === "Enter") $("rows").querySelector("a")?.click();
});
$("more").onclick = () => choose({ shown: 4 * choice.shown });
$("database").onclose = () => history.replaceState(null, "", location.pathname + location.search);

follow();
for (;;) {
  if (!document.hidden) await refresh();
  await new Promise((resolve) => setTimeout(resolve, REFRESH_MS));
}
