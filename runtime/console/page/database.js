// One database: its replicas, its wakes, and what its members decided, with their reasons.

import { $, badge, bars, faint, h, line, show } from "./elements.js";
import { LOCKED, mayOrder, orderButton } from "./node.js";
import { KINDS, ago, count, kindOf, lastUsed, phaseOf, size } from "./words.js";

const TOGETHER_S = 2;

export const showInstead = (text) => show($("detail"), [faint(text)]);

/** `row`: as in the list. `detail`: what its members say. */
export function showDatabase(row, { members, sealed_at }) {
  const [app, name] = row.database.split("/");
  const button = (label) => {
    const order = { do: label.toLowerCase(), app, name, incarnation: row.incarnation };
    return orderButton(label, row.database, order);
  };
  const facts = Object.entries({
    Size: size(row.size),
    Queries: count(row.queries),
    "Last used": lastUsed(row),
    Replicas: `${row.replicas} of ${row.wanted}`,
    Wakes: count(row.wakes),
    Seal: sealed_at === null ? "none" : `at entry ${count(sealed_at)}`,
  });
  const part = (title, ...rest) => h("section", {}, h("h3", {}, title), rest);
  members.sort((a, b) => a.name.localeCompare(b.name));
  const past = decisions(members).map(decision);
  show($("detail"), [
    badge(kindOf(row), KINDS[kindOf(row)]),
    h("div", { class: "buttons" }, ["Wake", "Sleep", "Drop"].map(button), !mayOrder() && faint(LOCKED)),
    h("dl", {}, facts.map(([term, text]) => h("div", {}, h("dt", {}, term), h("dd", {}, text)))),
    part("Replicas", h("table", {}, members.map(replica))),
    part("Wakes", ...wakes(members)),
    part(
      "What happened, and why",
      past.length ? h("ol", {}, past) : faint("Nothing since its machines started."),
    ),
  ]);
}

function replica({ name, answers, state, leader, error, size: bytes }) {
  const text = state ? phaseOf(state) + (leader ? ", leads" : "") : "has no replica yet";
  const shown = answers ? badge(phaseOf(state), text) : badge("unavailable", "does not answer");
  return h(
    "tr",
    {},
    h("td", {}, name),
    h("td", {}, shown, error && h("p", { class: "danger" }, error)),
    h("td", { class: "number" }, size(bytes)),
  );
}

/** Each member counts the same wakes, unless it was away. */
function wakes(members) {
  const inHour = (_, hour) => Math.max(...members.map((one) => one.hourly[hour] ?? 0));
  const hourly = Array.from({ length: 24 }, inHour);
  if (!hourly.some(Boolean)) return [faint("None in the last 24 hours.")];
  return [bars(hourly, "Wakes an hour"), line(faint("a day ago"), faint("now"))];
}

/** The newest first. What several members decided alike at one time stands once. */
function decisions(members) {
  const all = [];
  for (const { name, decisions: its } of members) {
    for (const [seconds, what, why] of its.toReversed()) {
      const alike = (one) => one.what === what && one.why === why && !one.names.includes(name);
      const same = all.find((one) => alike(one) && Math.abs(one.seconds - seconds) < TOGETHER_S);
      if (same) same.names.push(name);
      else all.push({ seconds, what, why, names: [name] });
    }
  }
  return all.sort((a, b) => a.seconds - b.seconds);
}

const decision = ({ seconds, what, why, names }) =>
  h("li", {}, h("b", {}, what), faint(` · ${names.join(", ")} · ${ago(seconds)}`), h("p", {}, why));
