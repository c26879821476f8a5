// Draws the rows that page.py has embedded in the page. Recordings are untrusted, so their texts
// only ever become text nodes, never markup.

// The number of rows that are added to the page at one time.
const AT_ONCE = 250;
// A pause of at least this many µs between two rows gets a row of its own.
const PAUSE = 2e6;
// The overview has a horizontal track for each node, which marks events at this many positions.
const TICKS = 600;

const part = (id) => document.getElementById(id);
const page = JSON.parse(part("data").textContent);
const peers = Object.keys(page.lanes);
const first = page.dated ? (page.rows[0]?.at ?? 0) : 0;
const span = Math.max(1, (page.rows.at(-1)?.at ?? 0) - first);
const databases = [...new Set(page.rows.map((row) => row.database))].filter(Boolean).sort();
// The rows that match the filters.
let chosen = [];
// The indexes in `chosen` of the first row on the page, and of the row after the last.
let [from, until] = [0, 0];

function element(tag, className, ...children) {
  const made = Object.assign(document.createElement(tag), { className });
  made.append(...children.filter(Boolean).flatMap((child) => [" ", child]).slice(1));
  return made;
}

/** Returns a shape whose position and width are fractions of its parent's width. */
function shape(className, left, width) {
  const made = element("i", className);
  made.style.left = `${100 * left}%`;
  if (width !== undefined) made.style.width = `${100 * width}%`;
  return made;
}

const named = (text) => peers.reduce((all, peer) => all.split(peer).join(page.lanes[peer]), text);
const date = (at) => new Date(at / 1000).toJSON() ?? "";
const clock = (at) => (page.dated ? date(at).slice(11, 23) : (at / 1e6).toFixed(3));
const middle = (peer) => (peers.indexOf(peer) + 0.5) / peers.length;

function duration(time) {
  const [unit, size] = [["h", 36e8], ["min", 6e7], ["s", 1e6]].find(([, size]) => time >= size) ??
    ["ms", 1e3];
  return `${(time / size).toFixed(1)} ${unit}`;
}

/**
 * Stores in each row the state of every node's lane before and after that event: "runs" if the
 * node runs an rqlited, "up" if only the node itself runs, and "" otherwise.
 */
function followLanes(rows) {
  const running = new Map();
  const laneState = (peer) => (running.get(peer)?.size ? "runs" : running.has(peer) ? "up" : "");
  let lanes = peers.map(laneState);
  for (const row of rows) {
    if (row.kind === "boot") running.set(row.node, new Set());
    if (row.kind === "end") running.delete(row.node);
    if (row.kind === "start") running.get(row.node)?.add(row.database);
    if (row.kind === "exit") running.get(row.node)?.delete(row.database);
    row.before = lanes;
    row.after = lanes = peers.map(laneState);
  }
}

function track(rows, peer, lane) {
  const made = element("div", "track");
  const place = (at) => (at - first) / span;
  const changes = rows.filter((row) => row.before[lane] !== row.after[lane]);
  changes.forEach((row, number) => {
    const width = place(changes[number + 1]?.at ?? first + span) - place(row.at);
    if (row.after[lane]) made.append(shape(row.after[lane], place(row.at), width));
  });
  for (const kind of ["decision", "client", "fault"]) {
    const own = chosen.filter((row) => row.kind === kind && [peer, ""].includes(row.node));
    for (const [tick, at] of new Map(own.map(({ at }) => [Math.round(place(at) * TICKS), at]))) {
      made.append(Object.assign(shape(kind, tick / TICKS), { at }));
    }
  }
  made.onclick = (click) => {
    const box = made.getBoundingClientRect();
    // A mark can be wider than the gap between two events. So a click on a mark goes to the time
    // of that mark's event, and not to the time under the pointer.
    goTo(click.target.at ?? first + (span * (click.clientX - box.left)) / box.width);
  };
  return made;
}

function drawOverview(rows) {
  const label = (at) => (page.dated ? clock(at).slice(0, 8) : `${(at / 1e6).toFixed(1)} s`);
  const times = [0, 1, 2, 3, 4].map((n) => element("time", "", label(first + (span * n) / 4)));
  part("overview").replaceChildren(
    ...peers.flatMap((peer, lane) => [element("b", "", named(peer)), track(rows, peer, lane)]),
    element("span", ""),
    element("div", "axis", ...times),
  );
}

/** Returns the texts of a row, each as [tag, class, text]. The search matches the same texts. */
function words(row) {
  const outcomes = Object.entries(row.to).map(([peer, outcome]) =>
    outcome === "lost"
      ? ["small", "lost", `never reached ${peer}`]
      : ["small", "", `→ ${peer}${outcome === "unknown" ? "" : ` in ${duration(outcome)}`}`],
  );
  const fields = Object.entries(row.fields).map(([name, value]) => `${name} ${value}`);
  return [
    ["b", "", row.event],
    ["small", "tag", databases.length > 1 && !part("database").value ? row.database : ""],
    ["span", "", row.because && `— ${row.because}`],
    ["small", "tag", row.invariant],
    ...outcomes,
    ["small", "", fields.length ? `(${fields.join(", ")})` : ""],
  ].filter(([, , text]) => text);
}

function line(kind, time, states, ...texts) {
  const lanes = element("div", "lanes", ...states.map((state) => element("i", `lane ${state}`)));
  return element("li", `row ${kind}`, element("time", "", time), lanes, element("p", "", ...texts));
}

function drawRow(row, before) {
  const texts = words(row).map(([tag, className, text]) => element(tag, className, named(text)));
  const states = ["exit", "end"].includes(row.kind) ? row.before : row.after;
  const made = (row.element = line(row.kind, clock(row.at), states, ...texts));
  made.tabIndex = -1;
  const lanes = made.querySelector(".lanes");
  Object.assign(lanes, { role: "img", ariaLabel: named(row.node) || "all nodes" });
  for (const [peer, outcome] of Object.entries(row.to)) {
    const [tail, head] = [middle(row.node), middle(peer)];
    const className = `arrow ${head < tail ? "left" : ""} ${outcome === "lost" ? "lost" : ""}`;
    lanes.append(shape(className, Math.min(tail, head), Math.abs(head - tail)));
  }
  if (peers.includes(row.node)) lanes.append(shape("dot", middle(row.node)));
  if (!before || row.at - before.at < PAUSE) return [made];
  const day = date(row.at).slice(0, 10);
  const news = page.dated && !date(before.at).startsWith(day) ? `, on ${day}` : "";
  return [line("pause", "", row.before, `${duration(row.at - before.at)} later${news}`), made];
}

function show(begin, end) {
  [from, until] = [Math.max(0, begin), Math.min(chosen.length, end)];
  const rows = chosen.slice(from, until);
  part("rows").replaceChildren(...rows.flatMap((row, n) => drawRow(row, chosen[from + n - 1])));
  part("earlier").hidden = from === 0;
  part("later").hidden = until === chosen.length;
}

/** Shows the rows around the chosen row with this index, and scrolls that row to the top. */
function turnTo(number) {
  show(number - AT_ONCE, number + AT_ONCE);
  chosen[number]?.element.scrollIntoView();
  chosen[number]?.element.focus({ preventScroll: true });
}

function goTo(at) {
  const away = (number) => Math.abs(chosen[number].at - at);
  turnTo(chosen.reduce((best, _, number) => (away(number) < away(best) ? number : best), 0));
}

function choose() {
  const database = part("database").value;
  const search = part("search").value.trim().toLowerCase();
  const text = (row) => named(words(row).map((word) => word[2]).join(" ")).toLowerCase();
  const concerns = (row) =>
    row.database ? row.database === database : !["message", "decision"].includes(row.kind);
  const rows = database ? page.rows.filter(concerns) : page.rows;
  followLanes(rows);
  chosen = rows
    .filter((row) => part("messages").checked || row.kind !== "message")
    .filter((row) => !search || text(row).includes(search));
  const [some, all] = [chosen, page.rows].map((list) => list.length.toLocaleString("en"));
  part("count").value = `${some} of ${all} events`;
  drawOverview(rows);
  show(0, AT_ONCE);
}

document.title = part("title").textContent = page.title;
document.body.style.setProperty("--lanes", peers.length);
const day = page.dated ? `${date(first).slice(0, 10)} · ` : "";
part("when").textContent = `Torpor · ${day}${duration(span)}`;
part("unit").textContent = page.dated ? "UTC" : "seconds";
part("text").textContent = page.text;
part("notes").append(...page.notes.map((note) => element("li", "", named(note))));
part("heads").append(...peers.map((peer) => element("b", "", named(peer))));
part("database").append(...databases.map((name) => new Option(name)));
part("controls").oninput = choose;
part("earlier").onclick = () => turnTo(from - 1);
part("later").onclick = () => turnTo(until);
choose();
