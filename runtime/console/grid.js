// @ts-nocheck
// The grid that shows the rows of a table or of a statement's result, and the dialog that shows one
// row in full.
import { modal } from "./dialogs.js";
import { cell, PREVIEW, WHOLE } from "./sql.js";
import { Button, bytes, Copy, count, Failure, Icon, usePage } from "./ui.js";
import { html, useLayoutEffect, useRef, useState } from "./vendor/core.js";

/**
 * Returns the number of rows on a page. A very wide table gets fewer rows, because too many cells
 * would stall the browser.
 */
export const pageSize = (columns) => Math.max(5, Math.min(50, Math.floor(5000 / columns.length)));

/**
 * Returns the text with visible symbols in place of control characters, invisible characters, and
 * characters that reorder their neighbours. With `lines`, line feeds and tabs are kept.
 */
export function visible(text, lines = false) {
  return text.replace(/[\0-\x1f\x7f-\x9f\u061c\u200b\u200e\u200f\u2028-\u202e\u2066-\u2069\ufeff]/g, (char) => {
    const code = char.charCodeAt(0);
    if (lines && "\n\t".includes(char)) return char;
    return char === "\n" ? "↵" : code < 32 ? String.fromCharCode(0x2400 + code) : `‹U+${code.toString(16).toUpperCase().padStart(4, "0")}›`;
  });
}

/**
 * Returns the shortened form in which a grid shows a cell.
 * @param {import("./values.js").Cell & {readable?: any}} cell
 * @returns {unknown}
 */
export function brief({ type, text, size, cut, readable }) {
  if (readable) return html`<small>${readable.type}</small> ${brief(readable)}`;
  if (type === "blob") return html`<small>${bytes(size)}</small> ${text.slice(0, 24)}${text.length > 24 && "…"}`;
  if (text === "") return html`<small>empty</small>`;
  return visible(text.slice(0, PREVIEW)) + (cut || text.length > PREVIEW ? "…" : "");
}

/**
 * A grid of rows, which is a single stop for the Tab key. The arrow keys move between cells, and
 * Enter sorts by a heading or opens a row.
 * `columns` are {name, type, key}, and `rows` are arrays of cells (see values.js).
 * `follow(row, column)` returns a {table, href} for each row that a value refers to.
 * `more(row, column, bytes)` resolves to a longer version of a truncated cell.
 * `actions(row, close)` returns the buttons for the dialog of an open row.
 */
export function Grid({ label, columns, rows, offset, busy, sort, descending, onSort, follow, more, actions }) {
  const table = useRef();
  const stop = () => table.current.querySelector('[tabindex="0"]');
  useLayoutEffect(() => void (stop() || (table.current.rows[0].cells[1].tabIndex = 0)));
  useLayoutEffect(() => void (table.current.parentNode.scrollTop = 0), [offset]);

  function focused({ target }) {
    if (stop()) stop().tabIndex = -1;
    target.tabIndex = 0;
  }
  function activate(target) {
    const [row, column] = [target.parentNode.rowIndex - 1, target.cellIndex - 1];
    if (row < 0) return column >= 0 && onSort?.(columns[column].name);
    const title = `Row ${count(offset + row + 1)}`;
    modal(title, "sheet", (close) => html`
      <section>
        <header><h2>${title}</h2><${Button} kind="quiet" icon="X" label="Close" onClick=${() => close()} /></header>
        <dl>${columns.map((one, at) => html`
          <${Value} column=${one} first=${rows[row][at]} chosen=${at === column} links=${follow?.(row, at) ?? []} more=${(most) => more(row, at, most)} />`)}
        </dl>
        ${actions && html`<footer>${actions(row, close)}</footer>`}
      </section>`);
  }
  function pressed(event) {
    const { target, key } = event;
    const [row, column] = [target.parentNode.rowIndex, target.cellIndex];
    const to = {
      ArrowUp: [row - 1, column], ArrowDown: [row + 1, column], ArrowLeft: [row, column - 1], ArrowRight: [row, column + 1],
      PageUp: [Math.max(0, row - 10), column], PageDown: [Math.min(rows.length, row + 10), column],
      Home: [row, 1], End: [row, columns.length],
    }[key];
    if (event.altKey || !(to || key === "Enter" || key === " ")) return;
    event.preventDefault();
    if (to) table.current.rows[to[0]]?.cells[Math.max(1, to[1])]?.focus();
    else activate(target);
  }
  function clicked(event) {
    const target = event.target.closest("th, td");
    if (target && (target.tagName === "TH" || event.detail === 2 || event.pointerType === "touch")) activate(target);
  }

  return html`
    <div class="grid" aria-busy=${!!busy}>
      <table ref=${table} role="grid" aria-label=${label} aria-readonly="true" onKeyDown=${pressed} onClick=${clicked} onFocusIn=${focused}>
        <thead><tr>
          <th aria-label="Row"></th>
          ${columns.map((one, at) => html`
            <th tabindex="-1" scope="col" class=${onSort && "sorts"}
              aria-sort=${one.name === sort ? (descending ? "descending" : "ascending") : undefined}>
              <div>
                ${one.key > 0 && html`<${Icon} name="KeyRound" />`}<b>${visible(one.name)}</b><small>${visible(one.type)}</small>
                ${onSort && html`<${Icon} name=${one.name !== sort ? "ChevronsUpDown" : descending ? "ArrowDown" : "ArrowUp"} />`}
              </div>
            </th>`)}
        </tr></thead>
        <tbody>
          ${rows.map((row, at) => html`
            <tr>
              <th scope="row" title="Open this row">${offset + at + 1}</th>
              ${row.map((one) => html`<td tabindex="-1" class=${one.type}>${brief(one)}</td>`)}
            </tr>`)}
        </tbody>
      </table>
      ${!rows.length && html`<p class="pending">No rows.</p>`}
    </div>`;
}

/**
 * Shows the rows of a response page by page, below a toolbar that begins with `children`.
 */
export function Result({ columns, rows: all, onDownload, children }) {
  const [rows, pager, offset] = usePage(all, pageSize(columns));
  return html`
    <div class="toolbar">
      ${children}
      <span class="grow"></span>
      ${all.length > pageSize(columns) && pager}
      ${columns.length > 0 && html`
        <${Button} icon="Download" label="Download as CSV" onClick=${onDownload} />`}
    </div>
    ${columns.length > 0 && html`
      <${Grid} label="Result" columns=${columns} offset=${offset} rows=${rows.map((row) => row.map((value) => cell(value, PREVIEW)))}
        more=${async (row, column, most) => cell(rows[row][column], most)} />`}`;
}

function Value({ column, first, chosen, links, more }) {
  const [{ cell, error, loaded }, set] = useState({ cell: first });
  const shown = cell.readable ?? cell;
  const load = () => more(WHOLE).then((cell) => set({ cell, loaded: true }), (error) => set({ cell, error }));
  const element = useRef();
  useLayoutEffect(() => {
    if (chosen) queueMicrotask(() => element.current.scrollIntoView({ block: "nearest" }));
    if (chosen && shown.cut) load();
  }, []);
  const text = shown.type === "blob" ? shown.text : visible(shown.text.slice(0, WHOLE), true);
  const partial = shown.cut || (shown.type !== "blob" && shown.text.length > WHOLE);
  return html`
    <div ref=${element} class=${chosen ? "chosen" : ""}>
      <dt>
        <b>${visible(column.name)}</b><small>${shown.type}${cell.size !== undefined && ` · ${bytes(cell.size)}`}</small>
        ${links.map(({ table, href }) => html`<${Button} kind="quiet" icon="ArrowRight" href=${href}>${visible(table)}<//>`)}
        ${shown.cut && !loaded && html`<${Button} kind="quiet" onClick=${load}>Show more<//>`}
        ${!shown.cut && cell.type !== "null" && html`<${Copy} text=${shown.text} label="Copy the value" />`}
      </dt>
      <dd>
        <pre class=${cell.type}>${text}${partial && "…"}</pre>
        ${partial && html`<small>Only the beginning of this value is shown.</small>`}
        <${Failure} error=${error} />
      </dd>
    </div>`;
}
