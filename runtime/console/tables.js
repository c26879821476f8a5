// @ts-nocheck
// The page "Tables", which browses the tables of a database. The chosen table, its sort order, its
// filters and the offset are kept in the URL.
import { viewer } from "./api.js";
import { Chip, filtersOf, NewFilter } from "./filters.js";
import { Grid, pageSize, visible } from "./grid.js";
import { Pending, useLoad } from "./loading.js";
import { addRow, deleteRow, editRow } from "./rows.js";
import { Selection } from "./selection.js";
import { columnsOf, COUNTED, definitionsOf, tablesOf } from "./sql.js";
import { Badge, Button, Code, count, Empty, go, Icon, linkTo, List, Pager, Search } from "./ui.js";
import { kindOf } from "./values.js";
import { html, useEffect, useState } from "./vendor/core.js";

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
            <a key=${one.name} href=${address(one.name)} title=${visible(one.name)} aria-current=${one === table ? "true" : undefined}>
              <${Icon} name=${one.type === "view" ? "Eye" : "Table2"} /><span>${visible(one.name) || '""'}</span>
            </a>`)}
          ${found.length > LISTED && html`<small>Search for the other ${count(found.length - LISTED)}.</small>`}
        </div>
      </nav>
      ${table
        ? html`<${Table} key=${table.name} db=${db} table=${table} query=${query} address=${address} onRefresh=${tables.reload} />`
        : html`<${Empty} icon="Table2" title="No such table" action=${html`<${Button} onClick=${tables.reload}>Refresh<//>`} />`}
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
  const filters = filtersOf(parsed(query.where));
  const here = (changes) => address(table.name, { ...query, table: JSON.stringify(table.name), ...changes });
  function filter(next) {
    document.getElementById("filter").focus();
    setDraft(false);
    go(here({ where: next.length && JSON.stringify(next), offset: 0 }));
  }
  const structure = query.view === "structure";
  const tools = (pager, examples) => html`
    <div class="toolbar">
      <div class="tabs">
        <a href=${here({ view: "" })} aria-current=${!structure}>Data</a>
        <a href=${here({ view: "structure" })} aria-current=${structure}>Structure</a>
      </div>
      ${!structure && columns.data && html`
        <${Button} id="filter" icon="ListFilter" aria-expanded=${draft} onClick=${() => setDraft(!draft)}>Filter<//>
        ${filters.map((shown) => html`<${Chip} filter=${shown} onRemove=${() => filter(filters.filter((other) => other !== shown))} />`)}`}
      <span class="grow"></span>
      ${pager}
      <${Button} icon="RefreshCw" label="Refresh" onClick=${() => (onRefresh(), setRound(round + 1))} />
    </div>
    ${draft && !structure && examples && html`<${NewFilter} columns=${columns.data} examples=${examples} onAdd=${(added) => filter([...filters, added])} />`}`;
  return html`
    <section class="work">
      ${!columns.data
        ? html`${tools()}<div class="padded"><${Pending} of=${columns} /></div>`
        : html`<${Rows} ...${{ db, table, columns: columns.data, filters, query, here, address, tools, round, structure }} />`}
    </section>`;
}

/** Returns a {table, href} for each row that the foreign keys of one column of `row` refer to. */
function linksOf(row, column, columns, address) {
  return column.refers.flatMap(({ table, from, to }) => {
    const cells = from.map((name) => row.cells[columns.findIndex((other) => other.name === name)]);
    if (cells.some(({ type, cut, garbled }) => type === "null" || cut || garbled)) {
      return [];
    }
    const filters = cells.map((cell, index) => [to[index], "=", kindOf(cell), cell.text]);
    return [{ table, href: address(table, { where: JSON.stringify(filters) }) }];
  });
}

function Rows({ db, table, columns, filters, query, here, address, tools, round, structure }) {
  const size = pageSize(columns);
  const offset = /^\d{1,15}$/.test(query.offset) ? +query.offset : 0;
  const sort = columns.find((one) => one.name === parsed(query.sort))?.name;
  const descending = sort !== undefined && !!query.desc;
  const select = () => new Selection(db, table, columns, { filters, sort, descending });
  const [exact, setExact] = useState();
  const page = useLoad(async (signal) => {
    const from = select();
    return { from, columns, offset, rows: await from.page(offset, size + 1, signal) };
  }, [columns, filters, sort, descending, offset, round]);
  const all = exact === JSON.stringify(filters);
  const total = useLoad(async (signal) => select().count(all ? -1 : COUNTED + 1, signal), [filters, all, round]);

  const { data } = page;
  const known = !total.loading && total.data !== undefined;
  const bound = known && !all && total.data > COUNTED;
  const editable = data?.from.keyed && !db.at && viewer.scope !== "read";
  const examples = columns.map((_, index) => {
    return data?.rows.map((row) => row.cells[index]).find((cell) => cell && cell.type !== "null");
  });

  // The rows of this page may have been deleted, or the address may be old.
  const isPastEnd = data && !page.loading && !data.rows.length && known && !bound && offset > 0 && offset >= total.data;
  useEffect(() => {
    if (isPastEnd) {
      const lastPage = Math.max(0, Math.ceil(total.data / size) - 1);
      location.replace(here({ offset: lastPage * size }));
    }
  }, [isPastEnd]);

  async function act(dialog) {
    // Even a dialog that was cancelled may have changed something, if a response was lost.
    await dialog;
    page.reload();
    total.reload();
  }
  function actions(index, close) {
    function open(dialog) {
      close();
      act(dialog(data.from, data.rows[index], examples));
    }
    return html`
      <${Button} icon="Trash2" onClick=${() => open(deleteRow)}>Delete<//>
      <${Button} kind="primary" onClick=${() => open(editRow)}>Edit<//>`;
  }
  const pager = data && !structure && html`
    ${editable && html`<${Button} icon="Plus" onClick=${() => act(addRow(data.from, examples))}>Add row<//>`}
    ${bound && html`<${Button} kind="quiet" onClick=${() => setExact(JSON.stringify(filters))}>Count all<//>`}
    <${Pager} offset=${data.offset} size=${size} shown=${Math.min(size, data.rows.length)} more=${data.rows.length > size}
      total=${!known ? undefined : bound ? `${count(COUNTED)}+` : count(total.data)} onPage=${(next) => go(here({ offset: next }))} />`;
  const onSort = (name) => go(here({ sort: !(name === sort && descending) && JSON.stringify(name), desc: name === sort && !descending && 1, offset: 0 }));
  const follow = (row, column) => linksOf(data.rows[row], data.columns[column], data.columns, address);
  return html`
    ${tools(pager, examples)}
    ${structure
      ? html`<${Structure} key=${round} db=${db} table=${table} columns=${columns} address=${address} />`
      : data
        ? html`<${Grid} label=${table.name} columns=${data.columns} rows=${data.rows.slice(0, size).map((row) => row.cells)} offset=${data.offset} busy=${page.loading}
            sort=${sort} descending=${descending} onSort=${onSort} follow=${follow} actions=${editable && actions}
            more=${(row, column) => data.from.value(data.offset + row, data.rows[row], column)} />`
        : html`<div class="padded"><${Pending} of=${page} /></div>`}`;
}

function Structure({ db, table, columns, address }) {
  const definitions = useLoad((signal) => definitionsOf(db, table.name, signal), []);
  const constraints = ({ key, required, refers }) => html`
    <div class="row">
      ${key > 0 && html`<${Badge}>primary key<//>`}${required && html`<${Badge}>not null<//>`}
      ${refers.map(({ table, to }) => html`<a href=${address(table, { view: "structure" })}>→ ${visible(`${table} (${to.join(", ")})`)}</a>`)}
    </div>`;
  return html`
    <div class="padded">
      <div class="card">
        <${List} label="Columns" rows=${columns} columns=${[
          ["Column", (one) => visible(one.name), "mono fill"],
          ["Type", (one) => visible(one.type), "mono dim name"],
          ["Default", (one) => visible(one.fallback ?? ""), "mono dim name"],
          ["Constraints", constraints, "name"],
        ]} />
      </div>
      <${Pending} of=${definitions} />
      ${definitions.data && html`<${Code} text=${visible(definitions.data, true)} />`}
    </div>`;
}
