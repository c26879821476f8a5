// The whole cluster: its figures, its machines, and all databases as a map and as a list.

import { $, badge, bars, faint, h, line, say, show } from "./elements.js";
import { mayOrder, orderButton } from "./node.js";
import { KINDS, ago, count, counted, kindOf, lastUsed, size } from "./words.js";

const MAP_HEIGHT = 260;
const TILE = { least: 4, most: 22, withGap: 1.2 };

export function showVerdict(kind, text) {
  $("verdict").className = `badge ${kind}`;
  say("verdict", text);
}

export function showCluster(cluster) {
  const { machines, problems } = cluster;
  const { unavailable } = cluster.totals;
  const worst = problems[0]?.severity;
  if (unavailable) showVerdict("unavailable", `${counted(unavailable, "database")} cannot answer`);
  else if (worst === "critical") showVerdict("unavailable", "Needs attention now");
  else if (worst === "warning") showVerdict("degraded", "Needs attention");
  else showVerdict("awake", "All is well");
  const me = machines.find((one) => one.me).name;
  say("viewer", `Seen from ${me} · version ${cluster.version}${mayOrder() ? "" : " · read-only"}`);
  show($("problems"), problems.map(({ severity, text }) => h("li", { class: severity }, text)));
  show($("machines"), machines.map(machine));
  showFigures(cluster);
  showNextPage(cluster.next_cursor);
}

function showNextPage(cursor) {
  const query = new URLSearchParams(location.search);
  query.set("cursor", cursor);
  $("next").hidden = !cursor;
  $("next").href = `?${query}`;
}

function showFigures({ totals, requests, step_s, awake }) {
  const rates = requests.map((number) => number / step_s);
  say("total", count(totals.databases));
  say("apps", `of ${counted(totals.apps, "application")}`);
  say("stored", size(totals.stored));
  say("largest", `the largest: ${size(totals.largest)}`);
  say("awake", count(totals.awake));
  say("rate", count(rates.at(-1)));
  show($("awake-chart"), [bars(awake, "Databases awake")]);
  show($("rate-chart"), [bars(rates, "Requests a second")]);
}

function machine(one) {
  const meter = (what, text, share) =>
    h("div", {}, line(faint(what), text), h("div", { class: "meter" }, h("i", { share })));
  const decommission = { do: "decommission", peer: one.peer, undo: one.decommissioning };
  const free = one.disk_free_bytes;
  return h(
    "article",
    { class: "card" },
    line(h("h2", {}, one.name), machineState(one)),
    line(faint("Replicas"), count(one.databases)),
    one.most_awake && [
      line(faint("Their memory"), size(one.rqlited_resident_memory_bytes)),
      meter("Awake", `${one.awake} of ${one.most_awake}`, one.awake / one.most_awake),
      meter("Disk", `${size(free)} free`, 1 - free / one.disk_size_bytes),
    ],
    one.live
      ? h("div", {}, orderButton(one.decommissioning ? "Keep" : "Decommission", one.name, decommission))
      : line(faint("Last heartbeat"), one.last_seen_s === null ? "–" : ago(one.last_seen_s)),
  );
}

function machineState(one) {
  if (one.maintenance_s) return badge("degraded", "stopped");
  if (!one.live) return badge("unavailable", "down");
  if (!one.most_awake) return badge("degraded", "does not answer");
  return one.decommissioning ? badge("degraded", "decommissioning") : badge("awake", "serves");
}

/** `choice`: what the viewer wants to see. `still`: rows keep their places. */
export function showDatabases(all, choice, still) {
  const named = all.filter((row) => row.database.includes(choice.text));
  const chosen = named.filter((row) => !choice.kind || kindOf(row) === choice.kind);
  show($("kinds"), Object.keys(KINDS).map((kind) => filter(kind, named, choice)));
  showMap(chosen);
  showList(chosen, choice, still);
  $("list").hidden = !chosen.length;
  $("nothing").hidden = chosen.length > 0;
  const some = all.length || location.search;
  say("nothing", some ? "No database matches." : "None yet. The first write creates one.");
}

function filter(kind, rows, choice) {
  const number = rows.filter((row) => kindOf(row) === kind).length;
  const pressed = kind === choice.kind;
  const attributes = { class: "button", "data-kind": kind, "aria-pressed": String(pressed) };
  const hidden = !number && !pressed;
  return h("button", { ...attributes, hidden }, badge(kind, KINDS[kind]), ` ${count(number)}`);
}

function showMap(rows) {
  const fits = Math.floor(Math.sqrt(($("map").clientWidth * MAP_HEIGHT) / rows.length) / TILE.withGap);
  $("map").style.setProperty("--tile", `${Math.max(TILE.least, Math.min(TILE.most, fits))}px`);
  show($("map"), rows.map((row) => h("i", { class: kindOf(row), title: row.database })));
}

function showList(rows, { sort, shown }, still) {
  const sorted = sort === "database" ? [...rows] : rows.toSorted((a, b) => b[sort] - a[sort]);
  if (still) {
    const places = new Map([...$("rows").rows].map((row, at) => [row.dataset.id, at]));
    const place = (row) => places.get(row.incarnation) ?? places.size;
    sorted.sort((a, b) => place(a) - place(b));
  }
  show($("rows"), sorted.slice(0, shown).map(listed));
  const direction = sort === "database" ? "ascending" : "descending";
  for (const button of $("list").querySelectorAll("[data-sort]")) {
    button.parentElement.ariaSort = button.dataset.sort === sort ? direction : null;
  }
  $("more").hidden = rows.length <= shown;
  say("more", `Show more of ${count(rows.length)}`);
}

function listed(row) {
  const wide = (text) => h("td", { class: "number wide" }, text);
  return h(
    "tr",
    { "data-id": row.incarnation },
    h("td", {}, h("a", { href: `#${row.database}` }, row.database)),
    h("td", {}, badge(kindOf(row), KINDS[kindOf(row)])),
    wide(`${row.replicas}/${row.wanted}`),
    h("td", { class: "number" }, size(row.size)),
    [count(row.queries), count(row.wakes), lastUsed(row)].map(wide),
  );
}
