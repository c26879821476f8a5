// The page "Tables", which browses the tables of a database. The chosen table, its sort order, its
// filters and the offset are kept in the URL.
import { useLoad, viewer } from "./api.js";
import { Grid, pageSize, visible } from "./grid.js";
import { addRow, deleteRow, editRow } from "./rows.js";
import { columnsOf, COUNTED, definitionsOf, OPERATORS, selection, tablesOf, takesValue } from "./sql.js";
import { Badge, Button, Code, count, Empty, go, Icon, linkTo, List, Pager, Pending, Search } from "./ui.js";
import { html, useState } from "./vendor/core.js";

const LISTED = 500;

export function Tables({ db, query }) {
  const tables = useLoad((signal) => tablesOf(db, signal), []);
  const [search, setSearch] = useState("");
  if (!tables.data) return html`<div class="page"><${Pending} of=${tables} /></div>`;
  if (!tables.data.length) {
    return html`<${Empty} icon="Table2" title="No tables yet">Create one in the <a href=${linkTo(db, "sql")}>SQL editor</a>.<//>`;
  }
  // The URL has the table's name as JSON, so that an empty name differs from no name.
  const wanted = parsed(query.table);
  const named = (same) => tables.data.find((one) => same(one.name) === same(String(wanted)));
  const table = wanted === undefined ? tables.data.find((one) => !one.name.startsWith("_")) ?? tables.data[0] : named(String) ?? named((name) => name.toLowerCase());
  const address = (name, more) => linkTo(db, "tables", { at: db.at, table: JSON.stringify(name), ...more });
  const found = tables.data.filter((one) => one.name.toLowerCase().includes(search.toLowerCase()));
  return html`
    <div class="workspace">
      <nav class="pane" aria-label="Tables">
        <h1>Tables</h1>
        <${Search} label="Search tables" value=${search} onInput=${setSearch} />
        <div class="entries">
          ${found.slice(0, LISTED).map((one) => html`
            <a key=${one.name} href=${address(one.name)} aria-current=${one === table ? "true" : undefined}>
              <${Icon} name=${one.type === "view" ? "Eye" : "Table2"} /><span>${visible(one.name) || '""'}</span>
            </a>`)}
          ${found.length > LISTED && html`<small>Search for the other ${count(found.length - LISTED)}.</small>`}
        </div>
      </nav>
      ${table
        ? html`<${Table} key=${table.name} db=${db} table=${table} query=${query} address=${address} onRefresh=${tables.reload} />`
        : html`<${Empty} icon="Table2" title="No such table" />`}
    </div>`;
}

function parsed(json) {
  try {
    return JSON.parse(json);
  } catch {
    return undefined;
  }
}

function Table({ db, table, query, address, onRefresh }) {
  const [round, setRound] = useState(0);
  const [draft, setDraft] = useState(false);
  const columns = useLoad((signal) => columnsOf(db, table.name, signal), [round]);
  const given = parsed(query.where);
  const filters = Array.isArray(given) ? given.map((one) => [0, 1, 2].map((at) => String(one?.[at] ?? ""))) : [];
  const here = (changes) => address(table.name, { ...query, table: JSON.stringify(table.name), ...changes });
  const filter = (next) => (setDraft(false), go(here({ where: next.length && JSON.stringify(next), offset: 0 })));
  const structure = query.view === "structure";
  const tools = (pager) => html`
    <div class="toolbar">
      <div class="tabs">
        <a href=${here({ view: "" })} aria-current=${!structure}>Data</a>
        <a href=${here({ view: "structure" })} aria-current=${structure}>Structure</a>
      </div>
      ${!structure && columns.data && html`
        <${Button} id="filter" icon="ListFilter" aria-expanded=${draft} onClick=${() => setDraft(!draft)}>Filter<//>
        ${filters.map((one) => html`
          <span class="chip">
            <span><b>${visible(one[0])}</b> ${one[1]} ${takesValue(one[1]) && html`<b>${visible(one[2])}</b>`}</span>
            <${Button} kind="quiet" icon="X" label="Remove the filter" onClick=${() => (refocus(), filter(filters.filter((other) => other !== one)))} />
          </span>`)}`}
      <span class="grow"></span>
      ${pager}
      <${Button} icon="RefreshCw" label="Refresh" onClick=${() => (onRefresh(), setRound(round + 1))} />
    </div>
    ${draft && !structure && html`<${NewFilter} columns=${columns.data} onAdd=${(one) => (refocus(), filter([...filters, one]))} />`}`;
  return html`
    <section class="work">
      ${!columns.data
        ? html`${tools()}<div class="padded"><${Pending} of=${columns} /></div>`
        : html`<${Rows} ...${{ db, table, columns: columns.data, filters, query, here, address, tools, round, structure }} />`}
    </section>`;
}

const refocus = () => document.getElementById("filter").focus();

function NewFilter({ columns, onAdd }) {
  const [operator, setOperator] = useState("=");
  function submit(event) {
    event.preventDefault();
    const { column, value } = event.target.elements;
    onAdd([columns[column.selectedIndex].name, operator, value?.value ?? ""]);
  }
  return html`
    <form class="toolbar filter" onSubmit=${submit}>
      <small>where</small>
      <select name="column" aria-label="Column" ref=${focusOnce}>${columns.map((one) => html`<option>${visible(one.name)}</option>`)}</select>
      <select aria-label="Operator" onChange=${(event) => setOperator(event.target.value)}>
        ${[...OPERATORS.keys()].map((one) => html`<option>${one}</option>`)}
      </select>
      ${takesValue(operator) && html`<input name="value" aria-label="Value" placeholder="42, text, '42' or x'00ff'" autocomplete="off" spellcheck=${false} />`}
      <${Button} type="submit" kind="primary">Apply<//>
    </form>`;
}

const focusOnce = (element) => void (element && queueMicrotask(() => element.focus()));

function Rows({ db, table, columns, filters, query, here, address, tools, round, structure }) {
  const size = pageSize(columns);
  const offset = /^\d{1,15}$/.test(query.offset) ? +query.offset : 0;
  const sort = columns.find((one) => one.name === parsed(query.sort))?.name;
  const descending = sort !== undefined && !!query.desc;
  const select = () => selection(db, table, columns, filters, sort, descending);
  const [exact, setExact] = useState();
  const page = useLoad(async (signal) => {
    const from = select();
    return { from, columns, offset, rows: await from.rows(offset, size + 1, signal) };
  }, [columns, filters, sort, descending, offset, round]);
  const all = exact === JSON.stringify(filters);
  const total = useLoad(async (signal) => select().count(all ? -1 : COUNTED + 1, signal), [filters, all, round]);

  const { data } = page;
  const known = !total.loading && total.data !== undefined;
  const bound = known && !all && total.data > COUNTED;
  const editable = data?.from.keyed && !db.at && viewer.scope !== "read";
  const changed = (done) => done && (page.reload(), total.reload());
  const actions = (row, close) => html`
    <${Button} icon="Trash2" onClick=${() => (close(), deleteRow(data.from, data.rows[row]).then(changed))}>Delete<//>
    <${Button} kind="primary" onClick=${() => (close(), editRow(data.from, data.columns, data.rows[row]).then(changed))}>Edit<//>`;
  const pager = data && !structure && html`
    ${editable && html`<${Button} icon="Plus" onClick=${() => addRow(db, table, columns).then(changed)}>Add row<//>`}
    ${bound && html`<${Button} kind="quiet" onClick=${() => setExact(JSON.stringify(filters))}>Count all<//>`}
    <${Pager} offset=${data.offset} size=${size} shown=${Math.min(size, data.rows.length)} more=${data.rows.length > size}
      total=${!known ? undefined : bound ? `${count(COUNTED)}+` : count(total.data)} onPage=${(next) => go(here({ offset: next }))} />`;
  const onSort = (name) => go(here({ sort: !(name === sort && descending) && JSON.stringify(name), desc: name === sort && !descending && 1, offset: 0 }));
  const follow = ({ refers }, value) => address(refers.table, { where: JSON.stringify([[refers.column, "=", value]]) });
  return html`
    ${tools(pager)}
    ${structure
      ? html`<${Structure} key=${round} db=${db} table=${table} columns=${columns} address=${address} />`
      : data
        ? html`<${Grid} label=${table.name} columns=${data.columns} rows=${data.rows.slice(0, size)} offset=${data.offset} busy=${page.loading}
            sort=${sort} descending=${descending} onSort=${onSort} follow=${follow} actions=${editable && actions}
            more=${(row, column, most) => data.from.value(data.offset + row, data.rows[row], column, most)} />`
        : html`<div class="padded"><${Pending} of=${page} /></div>`}`;
}

function Structure({ db, table, columns, address }) {
  const definitions = useLoad((signal) => definitionsOf(db, table.name, signal), []);
  const constraints = ({ key, required, refers }) => html`
    <div class="row">
      ${key > 0 && html`<${Badge}>primary key<//>`}${required && html`<${Badge}>not null<//>`}
      ${refers && html`<a href=${address(refers.table, { view: "structure" })}>→ ${visible(`${refers.table}.${refers.column}`)}</a>`}
    </div>`;
  return html`
    <div class="padded">
      <div class="card">
        <${List} label="Columns" rows=${columns} columns=${[
          ["Column", (one) => visible(one.name), "mono"],
          ["Type", (one) => visible(one.type), "mono dim"],
          ["Default", (one) => visible(one.fallback ?? ""), "mono dim"],
          ["Constraints", constraints],
        ]} />
      </div>
      <${Pending} of=${definitions} />
      ${definitions.data && html`<${Code} text=${visible(definitions.data, true)} />`}
    </div>`;
}
