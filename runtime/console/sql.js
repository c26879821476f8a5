// Builds the SQL that the console sends, and converts the values in the responses. To prevent SQL
// injection, a name gets into a statement only through `quoted`, and a value only as an argument.
import { TRAILER, VECTOR_TYPE, vectorCell } from "./vectors.js";
import { LosslessNumber } from "./vendor/core.js";

export const PREVIEW = 256; // A page of a table fetches at most this many bytes of each value.
// Counting a table's rows stops at this number, so that a large table opens at once.
export const COUNTED = 100_000;
const MOST_JSONB = 1 << 20; // A larger blob is shown in hex, because its text might exhaust the sandbox's memory.

export const quoted = (name) => `"${name.replaceAll('"', '""')}"`;

// Values. A cell is a value prepared for display: {type, text}. A text or a blob may also have
// `size` in bytes, and `cut`, which is true if `text` is only the beginning of the value.
// A blob in a table that is JSONB or a vector also has `readable`, a cell with its text form. That is
// only for display: editing and filters use the blob.

const fromHex = (hex) => Uint8Array.from(hex.match(/../g) ?? [], (pair) => parseInt(pair, 16));
const fromBase64 = (text) => Uint8Array.from(atob(text), (char) => char.charCodeAt(0));
const toHex = (bytes) => Array.from(bytes, (byte) => byte.toString(16).padStart(2, "0")).join("");
const decoded = (bytes, options) => new TextDecoder("utf-8", { ignoreBOM: true }).decode(bytes, options);

/**
 * Converts a value of a response to a cell. Of a blob, only about the first `most` bytes are
 * decoded.
 */
export function cell(value, most = Infinity) {
  if (value === null) return { type: "null", text: "NULL" };
  if (typeof value === "string") return { type: "text", text: value };
  if (value instanceof LosslessNumber) {
    return { type: /^-?\d+$/.test(value.value) ? "integer" : "real", text: value.value.replace(/^(-?)9e999$/, "$1Inf") };
  }
  if (value.real) return { type: "real", text: value.real.replace("inity", "") };
  const { base64 } = value;
  const size = (base64.length / 4) * 3 - (base64.slice(-2).split("=").length - 1);
  const bytes = fromBase64(base64.slice(0, 4 * Math.ceil(most / 3)));
  return { type: "blob", text: toHex(bytes), size, cut: bytes.length < size };
}

// Matches the places in a text at which a spreadsheet would begin a formula. A spreadsheet whose
// separator is the semicolon ignores our quotes, so a cell may also begin within a text.
const FORMULA = /^(?=[\t\r])|(?<=^|[;\t\r\n])(?=(?:"|[^\S\t\r\n])*[=+\-@＝＋－＠])/g;

/**
 * Returns the rows of a response as CSV for a spreadsheet. NULL is an empty field, an empty text is "", and a blob is in hex.
 * A text or a name that would be a formula gets an apostrophe first, because the formula could send other tenants' rows away.
 */
export function csv(columns, rows) {
  function field({ type, text }) {
    if (type === "null") return "";
    const inert = type === "text" ? text.replace(FORMULA, "'") : text;
    return /^$|[",;\t\r\n]/.test(inert) ? `"${inert.replaceAll('"', '""')}"` : inert;
  }
  return [columns, ...rows].map((row) => `${row.map((value) => field(cell(value))).join(",")}\r\n`).join("");
}

/**
 * Combines the results of many databases, each {database, columns, rows} or {database, error}, into
 * {columns, rows, failures}. The most common list of columns is used, and a database with other
 * columns counts as failed. So one tenant cannot exclude the others by renaming a column. In a tie,
 * the first list wins.
 */
export function combined(results) {
  const counts = new Map();
  for (const { columns, error } of results) {
    const key = JSON.stringify(columns);
    if (!error) counts.set(key, (counts.get(key) ?? 0) + 1);
  }
  const [common] = [...counts.keys()].sort((a, b) => counts.get(b) - counts.get(a));
  const all = { columns: common ? JSON.parse(common) : null, rows: [], failures: [] };
  for (const { database, columns, rows, error } of results) {
    if (error) all.failures.push(`${database}: ${error}`);
    else if (JSON.stringify(columns) !== common) all.failures.push(`${database}: its columns differ from those of the result`);
    else for (const row of rows) all.rows.push([database, ...row]);
  }
  return all;
}

/**
 * Returns an SQL expression that selects at most `most` bytes of a column's value. A text or a blob
 * becomes "type size hex hex", because one text that is not UTF-8 would otherwise fail the whole
 * query. The last part is the trailer of what may be a vector, or else the text of JSONB, with one
 * more byte to show whether it goes on.
 */
function bounded(value, column, most) {
  // Many short blobs happen to be a JSONB number or string. So only arrays and objects count, whose
  // first byte ends in B or C, and SQLite checks all their bytes.
  const isJsonb = `typeof(${value}) = 'blob' AND length(${value}) <= ${MOST_JSONB} AND hex(substr(${value}, 1, 1)) GLOB '?[BC]' AND json_valid(${value}, 8)`;
  const last = VECTOR_TYPE.test(column.type)
    ? `substr(CAST(${value} AS BLOB), -${TRAILER})`
    : `iif(${isJsonb}, substr(CAST(json(${value}) AS BLOB), 1, ${most + 1}), NULL)`;
  return `iif(typeof(${value}) IN ('text','blob'), printf('%s %d %s %s', typeof(${value}), octet_length(${value}), ` +
    `hex(substr(CAST(${value} AS BLOB), 1, ${most})), hex(${last})), ${value})`;
}

/** Converts a value that was selected with `bounded` to a cell. */
function boundedCell(value, column, most) {
  if (typeof value !== "string") return cell(value);
  const [type, size, hex, last] = value.split(" ");
  const cut = hex.length / 2 < size;
  if (type === "text") return { type, size: +size, cut, text: decoded(fromHex(hex), { stream: cut }) };
  const blob = { type, size: +size, cut, text: hex.toLowerCase() };
  if (VECTOR_TYPE.test(column.type)) return { ...blob, readable: vectorCell(column.type, +size, fromHex(hex), fromHex(last)) };
  const goesOn = last.length / 2 > most;
  return last ? { ...blob, readable: { type: "jsonb", cut: goesOn, text: decoded(fromHex(last), { stream: goesOn }) } } : blob;
}

// The schema. Names are read as blobs, because one name that is not UTF-8 would fail the whole
// query.

const text = (value) => (value === null ? null : decoded(fromBase64(value.base64)));
const OWN = String.raw`name NOT LIKE 'sqlite\_%' ESCAPE '\'`;

/**
 * Resolves to the database's tables and views, each as {name, type, rowid}. `rowid` is true for an
 * ordinary table that has rowids.
 */
export async function tablesOf(db, signal) {
  const { rows } = await db.read(
    `SELECT CAST(name AS BLOB), type, wr FROM pragma_table_list
     WHERE schema = 'main' AND type != 'shadow' AND ${OWN} ORDER BY name COLLATE NOCASE`, null, signal);
  return rows.map(([name, type, wr]) => ({ name: text(name), type, rowid: type === "table" && wr.value === "0" }));
}

/**
 * Resolves to the columns of one table, each as {name, type, required, fallback, key, refers,
 * generated}. `required` means NOT NULL, `fallback` is the SQL of the default value, `key` is the
 * position in the primary key or 0, and `refers` is the {table, column} of a foreign key.
 */
export async function columnsOf(db, table, signal) {
  const { rows } = await db.read(
    `SELECT CAST(c.name AS BLOB), CAST(c.type AS BLOB), c."notnull", CAST(c.dflt_value AS BLOB), c.pk, CAST(f."table" AS BLOB),
       CAST(coalesce(f."to", (SELECT name FROM pragma_table_info(f."table") WHERE pk = 1)) AS BLOB), c.hidden
     FROM pragma_table_xinfo(?1) AS c
     LEFT JOIN (SELECT * FROM pragma_foreign_key_list(?1) GROUP BY id HAVING count(*) = 1) AS f ON f."from" = c.name
     WHERE c.hidden != 1 GROUP BY c.cid ORDER BY c.cid`, [table], signal);
  return rows.map(([name, type, required, fallback, key, parent, to, hidden]) => ({
    name: text(name),
    type: text(type).toLowerCase(),
    required: required.value === "1",
    fallback: text(fallback),
    key: +key.value,
    refers: to && { table: text(parent), column: text(to) },
    generated: hidden.value !== "0",
  }));
}

/** Resolves to the CREATE statements of a table and of its indexes and triggers, as one text. */
export async function definitionsOf(db, table, signal) {
  const { rows } = await db.read(
    "SELECT CAST(sql AS BLOB) FROM sqlite_schema WHERE tbl_name = ? COLLATE NOCASE AND sql NOT NULL ORDER BY type IN ('index', 'trigger'), name",
    [table], signal);
  return rows.map(([sql]) => `${text(sql)};`).join("\n\n");
}

/**
 * Resolves to a Map from each table or view to its [column, type] pairs. Views that SQLite cannot
 * resolve are left out, because they would fail the query.
 */
export async function namesOf(db, signal) {
  const { rows } = await db.read(
    `SELECT CAST(t.name AS BLOB), CAST((SELECT json_group_array(json_array(name, lower(type))) FROM pragma_table_info(t.name)) AS BLOB)
     FROM (SELECT name FROM pragma_table_list WHERE schema = 'main' AND type != 'shadow' AND ncol > 0 AND ${OWN}) AS t
     ORDER BY t.name COLLATE NOCASE`, null, signal);
  return new Map(rows.map(([table, columns]) => [text(table), JSON.parse(text(columns))]));
}

// Pages of a table.

export const OPERATORS = new Map([
  ...["=", "<", "<=", ">", ">="].map((sign) => [sign, (column) => `${column} ${sign} ?`]),
  ["is not", (column) => `${column} IS NOT ?`],
  ["contains", (column) => `instr(lower(${column}), lower(?))`],
  ["like", (column) => `${column} LIKE ?`],
  ["is null", (column) => `${column} IS NULL`],
  ["is not null", (column) => `${column} IS NOT NULL`],
]);
export const takesValue = (operator) => !operator.endsWith("null");

/**
 * Converts what the viewer has typed to a statement's argument. 'abc' in quotes is a text, and
 * x'00' is a blob. A number is a number, unless the column has text affinity. Anything else is a
 * text.
 */
function argument(typed, column) {
  if (/^'.*'$/s.test(typed)) return typed.slice(1, -1).replaceAll("''", "'");
  if (/^x'([0-9a-f]{2})*'$/i.test(typed)) return { base64: btoa(String.fromCharCode(...fromHex(typed.slice(2, -1)))) };
  if (/char|clob|text/.test(column.type) && !column.type.includes("int")) return typed;
  if (/^-?(0|[1-9]\d*)$/.test(typed)) return new LosslessNumber(BigInt.asIntN(64, BigInt(typed)) === BigInt(typed) ? typed : `${typed}.0`);
  if (/^-?(0|[1-9]\d*)(\.\d+)?(e[+-]?\d+)?$/i.test(typed) && isFinite(typed)) return new LosslessNumber(typed);
  return typed;
}

/** Returns a cell's value as an SQL literal, which `argument` converts back. */
export const literal = ({ type, text }) => (type === "text" ? `'${text.replaceAll("'", "''")}'` : type === "blob" ? `x'${text}'` : text);

/** Converts typed input to a value to store. This is like `argument`, but also accepts NULL. */
const stored = (typed, column) => (typed === "NULL" ? null : argument(typed, column));

/**
 * Inserts a row. `values` has [column, typed text] pairs, and the other columns get their defaults.
 */
export function insert(db, table, values) {
  const names = values.map(([column]) => quoted(column.name)).join(", ");
  const what = values.length ? `(${names}) VALUES (${values.map(() => "?").join(", ")})` : "DEFAULT VALUES";
  return db.run(`INSERT INTO main.${quoted(table.name)} ${what}`, values.map(([column, typed]) => stored(typed, column)));
}

/**
 * Returns an object that reads, counts, updates and deletes the rows of `table` that pass
 * `filters`. Each filter is [column, operator, value]. The rows are ordered by the column `sort`.
 */
export function selection(db, table, columns, filters, sort, descending) {
  // Column names are qualified, because SQLite would take an unknown "name" by itself for a string.
  const of = (name) => `t.${quoted(name)}`;
  const args = [];
  const conditions = filters.map(([name, operator, typed]) => {
    const column = columns.find((one) => one.name === name);
    if (!column || !OPERATORS.has(operator)) throw new Error(`The filter on ${name} does not fit this table.`);
    if (takesValue(operator)) args.push(["contains", "like"].includes(operator) ? typed : argument(typed, column));
    return OPERATORS.get(operator)(of(name));
  });
  const source = `FROM main.${quoted(table.name)} AS t ${conditions.length ? `WHERE ${conditions.join(" AND ")}` : ""}`;

  // Equal values are ordered by the key, so that no row is on two pages.
  const rowid = table.rowid && ["rowid", "_rowid_", "oid"].find((name) => !columns.some((one) => one.name.toLowerCase() === name));
  const key = rowid ? [rowid] : columns.filter((one) => one.key).sort((a, b) => a.key - b.key).map((one) => one.name);
  const terms = [...(sort === undefined ? [] : [sort]), ...key].map((name) => `${of(name)}${descending ? " DESC" : ""}`);
  const order = terms.length ? `ORDER BY ${terms.join(", ")}` : "";

  async function rows(offset, limit, signal, most = () => PREVIEW) {
    const values = columns.map((one, at) => bounded(of(one.name), one, most(at)));
    const selected = [...values, ...(rowid ? [of(rowid)] : [])].join(", ");
    const found = await db.read(`SELECT ${selected} ${source} ${order} LIMIT ? OFFSET ?`, [...args, limit, offset], signal);
    return found.rows.map((raw) => Object.assign(columns.map((one, at) => boundedCell(raw[at], one, most(at))), { raw }));
  }

  /**
   * Runs an UPDATE or a DELETE on one row that `rows` has returned. Throws, and writes nothing, if
   * the row no longer has the values that the viewer has seen.
   */
  async function change(row, statement, values) {
    const exact = (value) => (/^-?9e999$/.test(value?.value) ? { real: value.value.replace("9e999", "Infinity") } : value);
    const keyed = key.map((name) => columns.findIndex((one) => one.name === name));
    const keys = rowid ? [row.raw.at(-1)] : keyed.map((at) => argument(literal(row[at]), { type: "" }));
    const terms = [...key.map(of), ...columns.map((one) => bounded(of(one.name), one, PREVIEW))];
    const seen = [...keys, ...row.raw.slice(0, columns.length).map(exact)];
    const done = await db.run(`${statement} WHERE (${terms.join(", ")}) IS (${seen.map(() => "?").join(", ")})`, [...values, ...seen]);
    if (done.rows_affected.value === "0") throw new Error("The row has changed meanwhile, so nothing was written. Refresh the table.");
  }
  const target = `main.${quoted(table.name)} AS t`;
  return {
    rows,
    /** Whether each row has a rowid or primary key that identifies it. Editing needs that. */
    keyed: table.type === "table" && key.length > 0 && (rowid || !table.rowid),
    /** Updates a row. `values` has a [column, typed text] pair for each column to change. */
    update: (row, values) =>
      change(row, `UPDATE ${target} SET ${values.map(([{ name }]) => `${quoted(name)} = ?`).join(", ")}`, values.map(([column, typed]) => stored(typed, column))),
    remove: (row) => change(row, `DELETE FROM ${target}`, []),
    async count(most, signal) {
      const found = await db.read(`SELECT count(*) FROM (SELECT 1 ${source} LIMIT ?)`, [...args, most], signal);
      return +found.rows[0][0].value;
    },
    /**
     * Fetches up to `most` bytes of one value of `row`. A view has no key, so the row is fetched by
     * its offset, and then compared with `row` to check that it is the same one.
     */
    async value(offset, row, column, most) {
      const [now] = await rows(offset, 1, undefined, (at) => (at === column ? most : PREVIEW));
      if (!now?.every((one, at) => one.type === row[at].type && one.size === row[at].size && (row[at].cut ? one.text.startsWith(row[at].text) : one.text === row[at].text))) {
        throw new Error("The table has changed. Refresh it, and open the row again.");
      }
      return now[column];
    },
  };
}
