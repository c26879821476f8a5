// The page "History": lists a database's writes and bookmarks, and lets the viewer browse, fork or
// restore the state at any of them.
import { useLoad } from "./api.js";
import { visible } from "./grid.js";
import { Counts, inspect } from "./revert.js";
import { Button, counted, Empty, Field, go, Icon, linkTo, List, moment, Notice, Page, Pending, prompt, Search, since, toast } from "./ui.js";
import { html, useEffect, useState } from "./vendor/core.js";

const PAGE = 50;

/**
 * Describes a point in history in words. A point is either {at}, or {before}, which means just
 * before the write at that position.
 */
const described = ({ at, before }) => (before ? `just before the write at ${before}` : at === "now" ? "now" : `at ${at}`);
const resolved = async (db, point) => (await db.get("resolve", point)).position;

export async function fork(db, point = { at: "now" }) {
  const made = await prompt({
    title: `Fork ${db.title}`,
    verb: "Create fork",
    body: html`
      <p>A fork is a new database with the contents ${point.at === "now" ? "that this one has" : "that this one had"} ${described(point)}. This one does not change.</p>
      <${Field} label="Name" name="name" defaultValue=${`${db.name}-fork`} required />
      <${Field} label="Drop it after" name="ttl" options=${[["", "Never"], ["1h", "1 hour"], ["1d", "1 day"], ["7d", "7 days"]]} />`,
    submit: async ({ name, ttl }) => db.post("fork", { name, ttl: ttl || null, at: point.at ?? (await resolved(db, point)) }),
  });
  if (made) go(linkTo({ app: db.app, name: made.database }, "history"));
  if (made) toast(`${db.app}/${made.database} was created`);
}

export function History({ db, id }) {
  const [typed, setTyped] = useState({});
  const [{ filter, cursors }, setView] = useState({ filter: typed, cursors: [] });
  const type = (name) => (value) => setTyped({ ...typed, [name]: value });
  useEffect(() => {
    const timer = setTimeout(() => typed !== filter && setView({ filter: typed, cursors: [] }), 250);
    return () => clearTimeout(timer);
  }, [typed]);
  const log = useLoad((signal) => db.get("history", { ...filter, cursor: cursors.at(-1), limit: PAGE }, signal), [filter, cursors]);
  const marks = useLoad((signal) => db.get("bookmarks", {}, signal), []);
  // The last restore is kept in sessionStorage, so that the viewer can check the tables on another
  // page and still undo the restore afterwards.
  const stored = `torpor.restored.${id}`;
  const [restored, setRestored] = useState(() => JSON.parse(sessionStorage.getItem(stored)));

  async function restore(point, entry, undoes) {
    const done = await prompt({
      title: undoes ? "Undo the restore" : `Restore ${db.title}`,
      verb: undoes ? "Undo" : "Restore",
      danger: true,
      body: html`
        <p>The database goes back to its state ${described(point)}. <b>All later writes are undone too</b>, including those of other clients. They stay in history, so you can undo this.</p>
        ${entry && html`<div class="code"><pre>${statements(entry)}</pre></div>`}`,
      submit: () => db.post("restore", point),
    });
    if (!done) return;
    sessionStorage.setItem(stored, JSON.stringify(done));
    setRestored(done);
    setView({ filter, cursors: [] });
    log.reload();
  }
  const open = (entry, write) => inspect(db, { position: entry.position, request: write.request }, statements(write)).then((done) => {
    if (!done) return;
    toast(`Reverted ${counted(done.rows, "row")}${done.skipped ? `, and left out ${done.skipped}` : ""}`);
    setView({ filter, cursors: [] });
    log.reload();
  }, (error) => toast(error.message, "bad"));
  const browse = (point) => resolved(db, point).then((at) => go(linkTo(db, "tables", { at })), (error) => toast(error.message, "bad"));
  const bookmark = () => prompt({
    title: "Add a bookmark",
    verb: "Add",
    body: html`<p>A bookmark keeps the present state until you delete it, even after older history has expired. An existing bookmark of the same name is moved.</p>
      <${Field} label="Name" name="name" placeholder="before-deploy" required />`,
    submit: ({ name }) => db.post("bookmark", { name }),
  }).then(marks.reload);
  const unmark = (name) => prompt({
    title: `Delete the bookmark ${name}`,
    verb: "Delete",
    danger: true,
    body: html`<p>If the bookmarked state is older than the history that is kept, that state is lost.</p>`,
    submit: () => db.post("delete-bookmark", { name }),
  }).then(marks.reload);
  const travel = () => prompt({
    title: "Go to a time",
    verb: "Continue",
    body: html`
      <${Field} label="Time, in your time zone" name="time" type="datetime-local" step="1" required />
      <${Field} label="Then" name="then" options=${[["browse", "Browse its tables"], ["fork", "Fork it"], ["restore", "Restore it"]]} />`,
    submit: async ({ time, then }) => [then, await resolved(db, { at: new Date(time).toISOString() })],
  }).then((chosen) => chosen && { browse, restore, fork: (point) => fork(db, point) }[chosen[0]]({ at: chosen[1] }));

  const actions = (point, entry) => html`
    <${Button} kind="quiet" icon="Eye" label=${`Browse the state ${described(point)}`} onClick=${() => browse(point)} />
    <${Button} kind="quiet" icon="GitBranch" label=${`Fork the state ${described(point)}`} onClick=${() => fork(db, point)} />
    <${Button} icon="Undo2" label=${`Restore the state ${described(point)}`} onClick=${() => restore(point, entry)}>Restore<//>`;
  const bookmarks = Object.entries(marks.data?.bookmarks ?? {});
  // Requests that were committed together share a position, and each gets a line.
  const entries = (log.data?.entries ?? []).flatMap((entry) => entry.writes.map((write) => ({ ...entry, write })));
  return html`
    <${Page} title="History" about="Find the wrong write. Revert it alone, or go back to just before it." actions=${html`
      <${Button} icon="History" onClick=${travel}>Go to a time<//>
      <${Button} icon="Bookmark" onClick=${bookmark}>Bookmark<//>
      <${Button} icon="GitBranch" kind="primary" onClick=${() => fork(db)}>Fork<//>`}>
      ${restored && html`
        <${Notice} tone="good" action=${html`<${Button} icon="Undo2" onClick=${() => restore({ at: restored.undo }, null, true)}>Undo<//>`}>
          Restored to <b>${restored.position}</b>. The state before the restore is at <b>${restored.undo}</b>.
        <//>`}
      ${bookmarks.length > 0 && html`
        <div class="card">
          <${List} label="Bookmarks" rows=${bookmarks} columns=${[
            ["Bookmark", ([name]) => html`<span class="named"><${Icon} name="Bookmark" />${name}</span>`, "fill"],
            ["Position", ([, position]) => position, "mono dim wide"],
            ["", ([name]) => html`<div class="row end">
              <${Button} kind="quiet" icon="Trash2" label=${`Delete the bookmark ${name}`} onClick=${() => unmark(name)} />${actions({ at: name })}</div>`],
          ]} />
        </div>`}
      <div class="card" aria-busy=${log.loading || typed !== filter}>
        <div class="toolbar">
          <${Search} label="Search statements" value=${typed.grep ?? ""} onInput=${type("grep")} />
          <input class="narrow" aria-label="Table" placeholder="Table" spellcheck=${false} onInput=${(event) => type("table")(event.target.value)} />
          <input class="narrow" aria-label="Least number of rows" placeholder="Min. rows" type="number" min="0" onInput=${(event) => type("min_rows")(event.target.value)} />
          <span class="grow"></span>
          <${Button} icon="ChevronLeft" label="Newer" off=${!cursors.length} onClick=${() => setView({ filter, cursors: cursors.slice(0, -1) })} />
          <${Button} icon="ChevronRight" label="Older" off=${log.loading || !log.data?.next_cursor} onClick=${() => setView({ filter, cursors: [...cursors, log.data.next_cursor] })} />
          <${Button} icon="RefreshCw" label="Refresh" onClick=${log.reload} />
        </div>
        <${Pending} of=${log} />
        ${log.data?.gaps.length > 0 && html`<${Notice} tone="warn">These parts could not be searched: ${log.data.gaps.join(", ")}<//>`}
        ${entries.length > 0 && html`
          <${List} label="Writes" rows=${entries} id=${(one) => one.position + one.write.request} columns=${[
            ["Time", (one) => html`<time title=${moment(one.time)}>${clock(one.time)}</time><small>${since(one.time)}</small>`, "stacked"],
            ["Statements", (one) => html`<pre>${statements(one.write)}</pre>`, "fill"],
            ["Rows", (one) => html`
              <div class="row between">
                <${Counts} write=${one.write} />
                ${Object.keys(one.write.tables ?? {}).length > 0 && html`<${Button} onClick=${() => open(one, one.write)}>Review<//>`}
              </div>`, "rows"],
            ["Position", (one) => html`<span>${one.position}</span><small title="The key that sent it">${one.write.key}</small>`, "mono dim stacked wide"],
            ["Just before it", (one) => html`<div class="row end">${actions({ before: one.position }, one)}</div>`, "number actions"],
          ]} />`}
        ${log.data && !entries.length && html`<${Empty} icon="History" title=${Object.values(filter).some(Boolean) ? "No write matches" : "No writes yet"} />`}
      </div>
    <//>`;
}

const clock = (unix) => new Date(unix * 1000).toLocaleString([], { month: "short", day: "numeric", hour: "2-digit", minute: "2-digit", second: "2-digit", hourCycle: "h23" });
const statements = (entry) => entry.statements.map((one) => visible(one.replace(/\s+/g, " "))).join("\n");
