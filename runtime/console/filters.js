// The filters of a table: their form, their chips, and their SQL.
import { kindsOf, ValueInput, warningsOf } from "./fields.js";
import { brief, visible } from "./grid.js";
import { Button } from "./ui.js";
import { argument, usualKind, valueOf } from "./values.js";
import { html, useEffect, useRef, useState } from "./vendor/core.js";

/**
 * @import { Cell, Column, Entry, Kind } from "./values.js"
 * @typedef {[column: string, operator: string, kind: Kind, text: string]} Filter
 */

/** The SQL of each operator. IS compares like =, but also finds NULL. */
const OPERATORS = new Map([
  ["=", "IS"],
  ["is not", "IS NOT"],
  ["<", "<"],
  ["<=", "<="],
  [">", ">"],
  [">=", ">="],
  ["contains", "GLOB"],
  ["like", "LIKE"],
]);

/**
 * Converts the member `where` of an address to filters.
 * @param {unknown} given
 * @returns {Filter[]}
 */
export function filtersOf(given) {
  if (!Array.isArray(given)) {
    return [];
  }
  return given.map((parts) => {
    const texts = [0, 1, 2, 3].map((index) => String(parts?.[index] ?? ""));
    return /** @type {Filter} */ (texts);
  });
}

/**
 * Returns a filter's column, the SQL of its operator, and its argument. Throws if the filter does
 * not fit the table.
 * @param {Filter} filter
 * @param {Column[]} columns
 */
export function conditionOf([name, operator, kind, text], columns) {
  // A foreign key may spell a column in another case than its table does.
  const column =
    columns.find((candidate) => candidate.name === name) ??
    columns.find((candidate) => candidate.name.toLowerCase() === name.toLowerCase());
  const sql = OPERATORS.get(operator);
  if (!column || !sql || !["text", "number", "blob", "null"].includes(kind)) {
    throw new Error(`The filter on ${visible(name)} does not fit this table. Remove it.`);
  }
  const value = operator === "contains" ? containing(text) : argument(valueOf({ kind, text }));
  return { column, sql, value };
}

/**
 * Returns a GLOB pattern that finds a text in any case. LIKE knows only the cases of ASCII letters.
 * @param {string} text
 */
function containing(text) {
  const classes = [...text].map((letter) => {
    const cases = new Set([letter, letter.toLowerCase(), letter.toUpperCase()]);
    const single = [...cases].filter((variant) => [...variant].length === 1);
    return single.length > 1 || "*?[".includes(letter) ? `[${single.join("")}]` : letter;
  });
  return `*${classes.join("")}*`;
}

/** @param {{filter: Filter, onRemove: () => void}} props */
export function Chip({ filter: [name, operator, kind, text], onRemove }) {
  let value = brief({ type: kind, text, size: text.length / 2 });
  if (kind === "null") {
    value = html`<span class="null">NULL</span>`;
  } else if (kind === "text") {
    value = `“${visible(text)}”`;
  }
  return html`
    <span class="chip">
      <span><b>${visible(name)}</b> ${operator} <b>${value}</b></span>
      <${Button} kind="quiet" icon="X" label="Remove the filter" onClick=${onRemove} />
    </span>`;
}

/**
 * @param {Column} column
 * @param {string} operator
 * @returns {Kind[]}
 */
function kindsFor(column, operator) {
  if (operator === "contains" || operator === "like") {
    return ["text"];
  }
  const findsNull = operator === "=" || operator === "is not";
  return findsNull ? [...kindsOf(column), "null"] : kindsOf(column);
}

/** @param {Cell} value */
function remark(value) {
  return { text: warningsOf(value).join(" "), warns: true };
}

/**
 * @param {{columns: Column[], examples: (Cell | undefined)[], onAdd: (filter: Filter) => void}} props
 *   `examples` has a value of each column.
 */
export function NewFilter({ columns, examples, onAdd }) {
  const [index, setIndex] = useState(0);
  const [operator, setOperator] = useState("=");
  const [text, setText] = useState("");
  const [chosenKind, setKind] = useState(/** @type {Kind | null} */ (null));
  const first = useRef(/** @type {HTMLSelectElement | null} */ (null));
  useEffect(() => first.current?.focus(), []);

  const column = columns[index];
  const kinds = kindsFor(column, operator);
  const preferred = usualKind(column, examples[index]);
  const usual = kinds.includes(preferred) ? preferred : kinds[0];
  const kind = chosenKind && kinds.includes(chosenKind) ? chosenKind : usual;

  /** @param {{target: HTMLSelectElement}} event */
  function columnChosen({ target }) {
    setIndex(target.selectedIndex);
    setKind(null);
  }

  /** @param {{target: HTMLSelectElement}} event */
  function operatorChosen({ target }) {
    setOperator(target.value);
  }

  /** @param {Entry} entry */
  function entered(entry) {
    setText(entry.text);
    if (entry.kind !== kind) {
      setKind(entry.kind);
    }
  }

  /** @param {SubmitEvent} event */
  function submit(event) {
    event.preventDefault();
    onAdd([column.name, operator, kind, kind === "null" ? "" : text]);
  }

  return html`
    <form class="toolbar filter" onSubmit=${submit}>
      <select aria-label="Column" ref=${first} onChange=${columnChosen}>
        ${columns.map(({ name }) => html`<option>${visible(name)}</option>`)}
      </select>
      <select aria-label="Operator" onChange=${operatorChosen}>
        ${[...OPERATORS.keys()].map((name) => html`<option>${name}</option>`)}
      </select>
      <${ValueInput} label="Value" entry=${{ kind, text }} onChange=${entered} kinds=${kinds} usual=${usual} remark=${remark} />
      <${Button} type="submit" kind="primary">Apply<//>
    </form>`;
}
