// The page "History": lists a database's writes and bookmarks, and lets the viewer browse, fork or
// restore the state at any of them.
import { Counts } from "./changes.js";
import { checkCount } from "./forms.js";
import { visible } from "./grid.js";
import { Pending, useLoad } from "./loading.js";
import {
  addBookmark,
  browse,
  deleteBookmark,
  fork,
  LastRestore,
  NOW,
  restore,
  travel,
} from "./points.js";
import { review } from "./revert.js";
import { Button, Empty, Icon, List, moment, Notice, Page, Search, since } from "./ui.js";
import { html, useEffect, useState } from "./vendor/core.js";

/**
 * @import { Database } from "./api.js"
 * @import { TableCounts } from "./changes.js"
 * @import { Point } from "./points.js"
 * @typedef {{request: string, key: string, statements: string[], tables: TableCounts | null,
 *   schema: boolean}} Write
 * @typedef {{position: string, time: number, statements: string[], writes: Write[]}} LogEntry
 * @typedef {{grep: string, table: string, min_rows: string}} LogFilter
 * @typedef {(dialog: Promise<unknown>) => Promise<void>} Act Reloads the page after a dialog.
 */

const PAGE = 50;
const TYPING_MS = 250;
const NO_FILTER = { grep: "", table: "", min_rows: "" };

/** @param {{db: Database}} props */
export function History({ db }) {
  const [round, setRound] = useState(0);

  function refresh() {
    setRound((number) => number + 1);
  }

  /** @type {Act} */
  async function act(dialog) {
    // Even a dialog that was cancelled may have changed something, if a response was lost.
    await dialog;
    refresh();
  }

  const actions = html`
    <${Button} icon="History" onClick=${() => act(travel(db))}>Go to a time<//>
    <${Button} icon="Bookmark" onClick=${() => act(addBookmark(db))}>Bookmark<//>
    <${Button} icon="GitBranch" kind="primary" onClick=${() => fork(db, NOW)}>Fork<//>`;
  return html`
    <${Page} title="History" about="Find the wrong write. Revert it alone, or go back to just before it." actions=${actions}>
      <${LastRestore} db=${db} onChange=${refresh} />
      <${Bookmarks} db=${db} round=${round} act=${act} />
      <${Writes} db=${db} round=${round} act=${act} />
    <//>`;
}

/** @param {{db: Database, point: Point, sql?: string, act: Act}} props */
function PointActions({ db, point, sql, act }) {
  return html`
    <${Button} kind="quiet" icon="Eye" label=${`Browse the state ${point.words}`} onClick=${() => browse(db, point)} />
    <${Button} kind="quiet" icon="GitBranch" label=${`Fork the state ${point.words}`} onClick=${() => fork(db, point)} />
    <${Button} label=${`Restore the state ${point.words}`} onClick=${() => act(restore(db, point, { sql }))}>Restore<//>`;
}

/** @param {{db: Database, round: number, act: Act}} props */
function Bookmarks({ db, round, act }) {
  const listing = useLoad((signal) => db.get("bookmarks", {}, { signal }), [round]);
  if (listing.error) {
    return html`<${Pending} of=${listing} />`;
  }
  const bookmarks = Object.entries(listing.data?.bookmarks ?? {});

  /** @param {[string, string]} bookmark */
  function buttons([name, at]) {
    return html`
      <div class="row end">
        <${Button} kind="quiet" icon="Trash2" label=${`Delete the bookmark ${name}`} onClick=${() => act(deleteBookmark(db, name, at))} />
        <${PointActions} db=${db} point=${{ at, words: `at the bookmark ${name} (${at})` }} act=${act} />
      </div>`;
  }

  /** @type {[string, (bookmark: [string, string]) => unknown, string?][]} */
  const columns = [
    [
      "Bookmark",
      ([name]) => html`<span class="named"><${Icon} name="Bookmark" />${name}</span>`,
      "fill",
    ],
    ["Position", ([, at]) => at, "mono dim wide"],
    ["", buttons],
  ];
  return (
    bookmarks.length > 0 &&
    html`<div class="card"><${List} label="Bookmarks" rows=${bookmarks} columns=${columns} /></div>`
  );
}

/**
 * Returns what is wrong with a filter, or "".
 * @param {LogFilter} filter
 */
function problemOf({ grep, table, min_rows: least }) {
  if (grep.length > 1000 || table.length > 256) {
    return "Search for at most 1,000 characters, and for a table's name of at most 256.";
  }
  const problem = least && checkCount(0)(least);
  return problem && `Min. rows: ${problem}`;
}

/** @param {{db: Database, round: number, act: Act}} props */
function Writes({ db, round, act }) {
  const [typed, setTyped] = useState(NO_FILTER);
  const [filter, setFilter] = useState(typed);
  const [cursors, setCursors] = useState(/** @type {string[]} */ ([]));
  const problem = problemOf(typed);

  useEffect(() => {
    if (problem || typed === filter) {
      return undefined;
    }
    const timer = setTimeout(() => {
      setFilter(typed);
      setCursors([]);
    }, TYPING_MS);
    return () => clearTimeout(timer);
  }, [typed]);

  const query = { ...filter, cursor: cursors.at(-1), limit: PAGE };
  const log = useLoad((signal) => db.get("history", query, { signal }), [query, round]);
  /** @type {{entries?: LogEntry[], gaps?: string[], next_cursor?: string}} */
  const { entries = [], gaps = [], next_cursor: nextCursor } = log.data ?? {};

  /** @param {{target: HTMLInputElement}} event */
  function entered({ target }) {
    setTyped({ ...typed, [target.name]: target.value.trim() });
  }

  let nothing = Object.values(filter).some(Boolean) ? "No write matches" : "No writes yet";
  if (nextCursor) {
    nothing = "No write matches so far. Select Older to search on.";
  }
  return html`
    <div class="card" aria-busy=${log.loading || typed !== filter}>
      <div class="toolbar">
        <${Search} label="Search statements" value=${typed.grep} onInput=${(/** @type {string} */ grep) => setTyped({ ...typed, grep })} />
        <input class="narrow" name="table" aria-label="Table" placeholder="Table" spellcheck=${false} onInput=${entered} />
        <input class="narrow" name="min_rows" aria-label="Least number of rows" placeholder="Min. rows" inputmode="numeric" onInput=${entered} />
        <span class="grow"></span>
        <${Button} icon="ChevronLeft" label="Newer" off=${!cursors.length} onClick=${() => setCursors(cursors.slice(0, -1))} />
        <${Button} icon="ChevronRight" label="Older" off=${log.loading || !nextCursor} onClick=${() => setCursors([...cursors, log.data.next_cursor])} />
        <${Button} icon="RefreshCw" label="Refresh" onClick=${log.reload} />
      </div>
      ${problem && html`<${Notice} tone="bad">${problem}<//>`}
      <${Pending} of=${log} />
      ${gaps.length > 0 && html`<${Notice} tone="warn">These parts could not be searched: ${gaps.join(", ")}<//>`}
      ${entries.length > 0 && html`<${Log} db=${db} entries=${entries} act=${act} />`}
      ${log.data && !entries.length && html`<${Empty} icon="History" title=${nothing} />`}
    </div>`;
}

/** @param {{db: Database, entries: LogEntry[], act: Act}} props */
function Log({ db, entries, act }) {
  /** @typedef {{entry: LogEntry, write: Write}} Line */
  // Requests that were committed together share a position, and each gets a line.
  const lines = entries.flatMap((entry) => entry.writes.map((write) => ({ entry, write })));

  /** @param {Line} line */
  function time({ entry, write }) {
    return html`
      <time title=${`${moment(entry.time)}, ${since(entry.time)}`}>${clock(entry.time)}</time>
      <small class="mono" title="The position, and the key that sent it">${entry.position} · ${write.key}</small>`;
  }

  /** @param {Line} line */
  function content({ write }) {
    return html`<pre>${sqlOf(write)}</pre><${Counts} tables=${write.tables} schema=${write.schema} />`;
  }

  /** @param {Line} line */
  function reviewButton({ entry: { position }, write }) {
    const { request, tables } = write;
    if (!tables || !Object.keys(tables).length) {
      return null;
    }
    const clicked = () => act(review(db, { position, request, tables, sql: sqlOf(write) }));
    return html`<${Button} onClick=${clicked}>Review<//>`;
  }

  /** @param {Line} line */
  function pointButtons({ entry }) {
    const point = { before: entry.position, words: `just before the write at ${entry.position}` };
    return html`<div class="row end"><${PointActions} db=${db} point=${point} sql=${sqlOf(entry)} act=${act} /></div>`;
  }

  const columns = [
    ["Time", time, "stacked"],
    ["Statements and rows", content, "fill"],
    ["", reviewButton, "rows"],
    ["Just before it", pointButtons, "number actions"],
  ];
  /** @param {Line} line */
  const id = ({ entry, write }) => entry.position + write.request;
  return html`<${List} label="Writes" rows=${lines} id=${id} columns=${columns} />`;
}

/** @param {number} unix */
function clock(unix) {
  return new Date(unix * 1000).toLocaleString([], {
    month: "short",
    day: "numeric",
    hour: "2-digit",
    minute: "2-digit",
    second: "2-digit",
    hourCycle: "h23",
  });
}

/** @param {{statements: string[]}} write */
function sqlOf({ statements }) {
  return statements.map((statement) => visible(statement.replace(/\s+/g, " "))).join("\n");
}
