// Shows the rows that a write has changed, or would change.
import { brief, visible } from "./grid.js";
import { cell, PREVIEW } from "./sql.js";
import { Below, count, counted, List, usePage } from "./ui.js";
import { html } from "./vendor/core.js";

/**
 * A change, as the HTTP API has it. One that a revert leaves out has a `cause`.
 * @typedef {Record<string, unknown>} Values
 * @typedef {{op: string, table?: string, key?: Values, old?: Values, row?: Values,
 *   cause?: string}} Change
 * @typedef {Record<string, Record<string, unknown>>} TableCounts
 */

const PAGE = 6;
const CONTEXT = 24; // This many equal characters are shown around a difference.
const SIGNS = [
  ["inserted", "+", "good"],
  ["updated", "~", "warn"],
  ["deleted", "−", "bad"],
];

/**
 * Shows how many rows a write has inserted, updated and deleted in each table.
 * @param {{tables: TableCounts | null, schema?: boolean}} props
 */
export function Counts({ tables, schema }) {
  const entries = Object.entries(tables ?? {});

  /** @param {Record<string, unknown>} counts */
  function signed(counts) {
    const present = SIGNS.filter(([what]) => Number(counts[what]) > 0);
    return present.map(([what, sign, tone]) => {
      return html` <b class=${tone} title=${what}>${sign}${count(counts[what])}</b>`;
    });
  }

  return html`
    <div class="counts">
      ${entries.map(([table, counts]) => html`<div><span title=${visible(table)}>${visible(table)}</span>${signed(counts)}</div>`)}
      ${schema && html`<i>schema</i>`}
      ${!schema && tables && !entries.length && html`<i>no rows</i>`}
    </div>`;
}

/**
 * Shows the `preview` of a dry run.
 * @param {{changes: Change[], tables: TableCounts, schema: boolean, altered: string[]}} props
 */
export function Preview({ changes, tables, schema, altered }) {
  return html`
    <${Counts} tables=${tables} schema=${schema} />
    ${altered.length > 0 && html`<p>These tables would be created, dropped or redefined: ${visible(altered.join(", "))}</p>`}
    <${Changes} label="Changed rows" changes=${changes} headings=${["Now", "Afterwards"]} />`;
}

/** @param {{label: string, changes: Change[], headings: [string, string]}} props */
export function Changes({ label, changes, headings: [before, after] }) {
  const listed = changes.filter(({ op }) => op !== "reload");
  const unlisted = changes.flatMap(({ op, table }) => (op === "reload" && table ? [table] : []));
  const [rows, pager] = usePage(listed, PAGE);

  /** @type {[string, (change: Change) => unknown, string?][]} */
  const columns = [
    [
      "Change",
      ({ op, table = "" }) => html`${op}<small class="mono">${visible(table)}</small>`,
      "stacked name",
    ],
    ["Key", ({ key }) => valuesOf(key), "values"],
    [before, ({ old, key, row }) => valuesOf(old, key, row), "values"],
    [
      after,
      ({ cause, row, key, old }) => (cause ? visible(cause) : valuesOf(row, key, old)),
      "values",
    ],
  ];
  return html`
    ${unlisted.length > 0 && html`<p>Not all changed rows of ${visible(unlisted.join(", "))} are listed.</p>`}
    ${
      listed.length > 0 &&
      html`
      <div class="card">
        <${List} label=${label} rows=${rows} columns=${columns} />
        ${listed.length > PAGE && html`<${Below}>${pager}<//>`}
      </div>`
    }`;
}

/**
 * Renders the column names and values of a row, except for the columns that `key` has.
 * @param {Values | null} [row]
 * @param {Values | null} [other] The same row on the other side of an update.
 */
function valuesOf(row, key = {}, other = null) {
  const entries = Object.entries(row ?? {}).filter(([name]) => !Object.hasOwn(key, name));
  return entries.map(([name, value]) => {
    const shown = cell(value, PREVIEW);
    const isUpdated = other && Object.hasOwn(other, name);
    const content = isUpdated ? compared(value, other[name]) : brief(shown);
    return html`<span><i>${visible(name)}</i> <span class=${shown.type}>${content}</span></span> `;
  });
}

/**
 * Renders a value so that its difference from another one shows.
 * @param {unknown} value
 * @param {unknown} otherValue
 */
function compared(value, otherValue) {
  const own = cell(value);
  const other = cell(otherValue);
  if (own.type !== other.type && own.type !== "null" && own.type !== "blob") {
    return html`${brief(own)} <small>(${own.type})</small>`;
  }
  if (own.type !== other.type || !["text", "blob"].includes(own.type) || !own.text) {
    return brief(own);
  }

  const letters = [...own.text];
  const { start, end } = differingPart(letters, [...other.text]);
  const cut = Math.min(end, start + PREVIEW);
  /** @type {(from: number, to: number) => string} */
  const part = (from, to) => visible(letters.slice(Math.max(0, from), to).join(""));
  return [
    start > CONTEXT && "…",
    part(start - CONTEXT, start),
    html`<mark>${part(start, cut)}</mark>`,
    cut < end && html`<small>… and ${counted(end - cut, "further character")} …</small>`,
    part(end, end + CONTEXT),
    end + CONTEXT < letters.length && "…",
  ];
}

/**
 * Returns the range of `own` that remains without the beginning and the end that both texts have.
 * @param {string[]} own
 * @param {string[]} other
 */
function differingPart(own, other) {
  const shorter = Math.min(own.length, other.length);
  let start = 0;
  while (start < shorter && own[start] === other[start]) {
    start += 1;
  }
  let tail = 0;
  while (start + tail < shorter && own.at(-1 - tail) === other.at(-1 - tail)) {
    tail += 1;
  }
  return { start, end: own.length - tail };
}
