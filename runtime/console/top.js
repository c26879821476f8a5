// @ts-nocheck
// The pages "Top" and "Statements": show which databases and statements take the most time, in the
// whole cluster or in one database.
import { admin, viewer } from "./api.js";
import { Pending, useLoad } from "./loading.js";
import { count, Empty, Icon, linkTo, List, Notice, Page, Stats } from "./ui.js";
import { html, useState } from "./vendor/core.js";

const LIMIT = 25;
const duration = (seconds) => (seconds < 1 ? `${(seconds * 1000).toFixed(1)} ms` : `${count(seconds.toFixed(1))} s`);

// Each figure is [heading, field of a row, format function, CSS class].
const FIGURES = [
  ["Requests", "requests", count, "wide"],
  ["Errors", "errors", count, "wide"],
  ["Total time", "seconds", duration, ""],
  ["Mean", "mean_seconds", duration, "wide"],
  ["Longest", "max_seconds", duration, "wide"],
];

export function Top({ db }) {
  const [sort, setSort] = useState("seconds");
  const top = useLoad((signal) => admin.get("top", { app: db?.app, name: db?.name, sort, limit: LIMIT }, signal), [sort], 3000);
  const { databases = [], statements = [], missing = [] } = top.data ?? {};

  const figures = FIGURES.map(([heading, member, format, kind]) => [
    html`<button class="sort" aria-pressed=${sort === member} onClick=${() => setSort(member)}>${heading}<${Icon} name="ArrowDown" /></button>`,
    (row) => format(row[member]),
    `number ${kind}`,
  ]);
  const name = (row) => html`
    <a class="named" href=${linkTo(row, "statements")}><${Icon} name="Database" /><span>${viewer.operator && html`<i>${row.app}/</i>`}${row.name}</span></a>`;
  const statement = (row) => html`<pre title=${row.statement}>${row.statement}</pre><small class="dim mono">${!db && `${row.app}/${row.name} · `}${row.id}</small>`;
  return html`
    <${Page} title=${db ? "Statements" : "Top"} about="The first ${LIMIT} by the chosen column, since each node has started. Times include waiting. Values are never shown.">
      <${Pending} of=${top} />
      ${missing.length > 0 && html`<${Notice} tone="warn">The requests to these nodes are missing, because they did not respond: ${missing.join(", ")}.<//>`}
      ${top.data && !databases.length && html`<div class="card"><${Empty} icon="Activity" title="No requests yet" /></div>`}
      ${databases.length > 0 && (db
        ? html`<${Stats} of=${FIGURES.slice(0, 4).map(([heading, member, format]) => [heading, format(databases[0][member])])} />`
        : html`<div class="card"><${List} label="Databases" rows=${databases} columns=${[["Database", name, "fill"], ...figures]} /></div>`)}
      ${statements.length > 0 && html`
        <div class="card"><${List} label="Statements" rows=${statements} columns=${[["Statement", statement, "fill"], ...figures]} /></div>`}
    <//>`;
}
