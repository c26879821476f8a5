// The page "Query all": runs one query on many databases of an application, without waking them.
import { admin, useLoad, viewer } from "./api.js";
import { Result, visible } from "./grid.js";
import { combined } from "./sql.js";
import { Button, count, counted, Empty, Failure, Field, Icon, Notice, Page } from "./ui.js";
import { html, useState } from "./vendor/core.js";

// The limit protects the memory of the browser tab. The command line has no such limit.
const MOST_ROWS = 100_000;
const NAMED = 20; // The maximum number of failed databases that the page lists.

/**
 * Runs a query on all matching databases, fetching every page of results. Resolves to {columns,
 * rows, failures, total}. After each page it calls `progress` with {read, total}, which count
 * databases.
 */
async function queryAll(given, signal, progress) {
  const results = [];
  let total = 0;
  let rowCount = 0;
  for (let cursor = ""; cursor !== null; ) {
    const page = await admin.queryAll({ ...given, cursor }, signal);
    total = results.length + Number(page.total.value);
    results.push(...page.items);
    for (const { rows, error } of page.items) rowCount += error ? 0 : rows.length;
    if (rowCount > MOST_ROWS) throw new Error(`The result has over ${count(MOST_ROWS)} rows. Aggregate them, or use torpor sql --match.`);
    cursor = page.next_cursor;
    progress({ read: results.length, total });
  }
  return { ...combined(results), total };
}

export function Across() {
  const [given, setGiven] = useState();
  function submit(event) {
    event.preventDefault();
    setGiven({ query: Object.fromEntries(new FormData(event.currentTarget)), round: (given?.round ?? 0) + 1 });
  }
  const pressed = (event) => event.key === "Enter" && (event.ctrlKey || event.metaKey) && event.target.form.requestSubmit();
  return html`
    <${Page} title="Query all" about="Run one SELECT on many databases. None of them wakes, and pending migrations count as applied.">
      <form class="card padded" onSubmit=${submit}>
        <textarea name="sql" aria-label="SQL" rows="4" placeholder="SELECT count(*) AS users FROM users" required spellcheck=${false} onKeyDown=${pressed} />
        <div class="row fields">
          ${viewer.operator && html`<${Field} label="Application" name="app" required />`}
          <${Field} label="Databases" name="match" defaultValue="*" required />
          <${Button} type="submit" kind="primary" icon="Play">Run<//>
        </div>
      </form>
      ${given && html`<${Outcome} key=${given.round} query=${given.query} />`}
    <//>`;
}

function Outcome({ query }) {
  const { data, error, loading } = useLoad((signal, progress) => queryAll(query, signal, progress), []);
  if (error) return html`<${Failure} error=${error} />`;
  if (loading) return html`<p class="pending" role="status">${data ? `${count(data.read)} of ${counted(data.total, "database")}…` : "Running…"}</p>`;
  if (!data.total) return html`<${Empty} icon="Search" title="No database matches" />`;
  const { columns, rows, failures, total } = data;
  return html`
    ${failures.length > 0 && html`
      <${Notice} tone="bad">
        <b>The result lacks ${count(failures.length)} of ${counted(total, "database")}.</b>
        <pre>${failures.slice(0, NAMED).map((one) => visible(one)).join("\n")}${failures.length > NAMED && "\n…"}</pre>
      <//>`}
    ${columns && html`
      <div class="card">
        <${Result} columns=${["database", ...columns].map((name) => ({ name, type: "" }))} rows=${rows} file="databases">
          <span class="done" id="summary" role="status">
            <${Icon} name="Check" />${counted(rows.length, "row")} from ${counted(total - failures.length, "database")}
          </span>
        <//>
      </div>`}`;
}
