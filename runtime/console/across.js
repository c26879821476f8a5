// The page "Query all": runs one query on many databases of an application, without waking them.
import { admin, viewer } from "./api.js";
import { combined, isNumeric, totalled } from "./combine.js";
import { downloadCsv } from "./csv.js";
import { FailureList } from "./failures.js";
import { AppField, Checkbox, checkLength, Choice, Field, valuesOf } from "./forms.js";
import { Result, visible } from "./grid.js";
import { Pending, useLoad } from "./loading.js";
import { Below, Button, count, counted, Empty, Icon, Notice, Page, usePage } from "./ui.js";
import { html, useMemo, useState } from "./vendor/core.js";

/**
 * @import { DatabaseRows, Rows } from "./combine.js"
 * @import { DatabaseError } from "./failures.js"
 * @typedef {{sql: string, app: string, match: string}} Query
 */

// The limit protects the memory of the browser tab. The command line has no such limit.
const MOST_ROWS = 100_000;
const LONGEST_SQL = 64 << 10;
const DRAFT = "torpor.draft.all";
const ROLES = [
  ["omit", "Leave out"],
  ["group", "Group by"],
  ["sum", "Sum"],
  ["min", "Minimum"],
  ["max", "Maximum"],
];

/**
 * Runs a query on all matching databases, and fetches every page of results.
 * @param {Query} query
 * @param {AbortSignal} signal
 * @param {(part: {results: DatabaseRows[], total: number}) => void} progress
 */
async function queryAll(query, signal, progress) {
  if (query.sql.length > LONGEST_SQL) {
    throw new Error(`The query has more than ${count(LONGEST_SQL)} characters.`);
  }
  /** @type {DatabaseRows[]} */
  const results = [];
  let rowCount = 0;
  let cursor = "";
  while (cursor !== null) {
    const page = await admin.queryAll({ ...query, cursor }, signal);
    const total = results.length + Number(page.total);
    for (const item of page.items) {
      results.push(item);
      rowCount += item.error ? 0 : item.rows.length;
    }
    if (rowCount > MOST_ROWS) {
      throw new Error(`The result has over ${count(MOST_ROWS)} rows. Aggregate them in the query.`);
    }
    cursor = page.next_cursor;
    progress({ results, total });
  }
  return { results, total: results.length };
}

/** @param {string} text A pattern, or APP/PATTERN. */
function checkPattern(text) {
  return text.split("/", 2).map(checkLength).find(Boolean) ?? "";
}

/** @param {{currentTarget: HTMLFormElement}} event */
function saveDraft({ currentTarget }) {
  sessionStorage.setItem(DRAFT, JSON.stringify(valuesOf(currentTarget)));
}

/** @param {KeyboardEvent & {currentTarget: HTMLFormElement}} event */
function submitOnControlEnter(event) {
  if (event.key === "Enter" && (event.ctrlKey || event.metaKey)) {
    event.preventDefault();
    event.currentTarget.requestSubmit();
  }
}

export function Across() {
  const [draft] = useState(() => JSON.parse(sessionStorage.getItem(DRAFT) ?? "{}"));
  const [run, setRun] = useState(/** @type {{query: Query, round: number} | null} */ (null));

  /** @param {SubmitEvent & {currentTarget: HTMLFormElement}} event */
  function submit(event) {
    event.preventDefault();
    const { sql, match, app = viewer.app } = valuesOf(event.currentTarget);
    // The other pages and the command line write a pattern as APP/PATTERN.
    const [, ownApp, pattern] = /^(?:([^/]*)\/)?(.*)$/.exec(match.trim()) ?? [];
    setRun({ query: { sql, app: ownApp || app, match: pattern }, round: (run?.round ?? 0) + 1 });
  }

  return html`
    <${Page} title="Query all" about="Run one SELECT on many databases. None of them wakes, and pending migrations count as applied.">
      <form class="card padded" onSubmit=${submit} onInput=${saveDraft} onKeyDown=${submitOnControlEnter}>
        <textarea name="sql" aria-label="SQL" rows="4" placeholder="SELECT count(*) AS users FROM users"
          defaultValue=${draft.sql} required spellcheck=${false} />
        <div class="row fields">
          ${viewer.operator && html`<${AppField} initial=${draft.app} />`}
          <${Field} label="Databases" name="match" initial=${draft.match ?? "*"} check=${checkPattern} required />
          <${Button} type="submit" kind="primary" icon="Play">Run<//>
        </div>
      </form>
      ${run && html`<${Run} key=${run.round} query=${run.query} />`}
    <//>`;
}

/** @param {{query: Query}} props */
function Run({ query }) {
  const load = useLoad((signal, progress) => queryAll(query, signal, progress), []);
  /** @type {{results: DatabaseRows[], total: number} | undefined} */
  const data = /** @type {any} */ (load.data);
  if (!data) {
    return html`<${Pending} of=${load} />`;
  }
  if (load.loading) {
    return html`<p class="pending" role="status">${count(data.results.length)} of ${counted(data.total, "database")}…</p>`;
  }
  if (!data.total) {
    return html`<${Empty} icon="Search" title=${`No database matches ${query.app}/${query.match}`} />`;
  }
  return html`<${Combined} app=${query.app} results=${data.results} />`;
}

/** @param {{app: string, results: DatabaseRows[]}} props */
function Combined({ app, results }) {
  const all = useMemo(() => combined(results), [results]);
  const numeric = useMemo(() => all.columns.map((_, index) => isNumeric(all.rows, index)), [all]);
  const [roles, setRoles] = useState(/** @type {string[] | null} */ (null));
  const shown = useMemo(() => (roles ? totalled(all, roles) : all), [all, roles]);
  const { failures } = all;
  const succeeded = results.length - failures.length;

  function toggleTotal() {
    const usual = numeric.slice(1).map((isNumber) => (isNumber ? "sum" : "group"));
    setRoles(roles ? null : ["omit", ...usual]);
  }

  /** @type {(index: number, role: string) => void} */
  const setRole = (index, role) => setRoles(roles && roles.with(index, role));
  const share = failures.length
    ? `only ${count(succeeded)} of ${count(results.length)} databases`
    : counted(succeeded, "database");
  return html`
    ${failures.length > 0 && html`<${Failures} app=${app} failures=${failures} total=${results.length} />`}
    ${
      succeeded > 0 &&
      html`
      <div class="card">
        ${roles && html`<${Roles} columns=${all.columns} numeric=${numeric} roles=${roles} onChange=${setRole} />`}
        <${Result} key=${String(roles)} columns=${shown.columns.map((name) => ({ name, type: "" }))} rows=${shown.rows}
          onDownload=${() => download(shown, failures)}>
          <span class="done" id="summary" role="status">
            <${Icon} name=${failures.length ? "TriangleAlert" : "Check"} />${counted(shown.rows.length, "row")} from ${share}
          </span>
          <${Checkbox} checked=${!!roles} onChange=${toggleTotal}>${failures.length ? "Partial total" : "Total"}<//>
        <//>
      </div>`
    }`;
}

/**
 * Saves a result. A partial one says so in its name, and has a row for each database that it lacks.
 * @param {Rows} result
 * @param {DatabaseError[]} failures
 */
function download({ columns, rows }, failures) {
  if (!failures.length) {
    downloadCsv("databases", columns, rows);
    return;
  }
  const blank = columns.map(() => null);
  const present = rows.map((row) => [...row, null]);
  const missing = failures.map(({ database, error }) => [...blank, `${database}: ${error}`]);
  downloadCsv("databases-partial", [...columns, "missing database"], [...present, ...missing]);
}

/**
 * @param {{columns: string[], numeric: boolean[], roles: string[],
 *   onChange: (index: number, role: string) => void}} props
 */
function Roles({ columns, numeric, roles, onChange }) {
  const choices = columns.map((name, index) => {
    /** @param {{target: HTMLSelectElement}} event */
    function chosen({ target }) {
      onChange(index, target.value);
    }
    const options = numeric[index] ? ROLES : ROLES.slice(0, 2);
    return html`<${Choice} label=${visible(name)} options=${options} value=${roles[index]} onChange=${chosen} />`;
  });
  return html`<div class="toolbar">${choices}</div>`;
}

/** @param {{app: string, failures: DatabaseError[], total: number}} props */
function Failures({ app, failures, total }) {
  const [rows, pager] = usePage(failures, 5);
  return html`
    <${Notice} tone="bad"><b>The result lacks ${count(failures.length)} of ${counted(total, "database")}.</b><//>
    <div class="card">
      <${FailureList} app=${app} rows=${rows} />
      ${rows.length < failures.length && html`<${Below}>${pager}<//>`}
    </div>`;
}
