// @ts-nocheck
// Reads a database's schema, and converts the values in responses. To prevent SQL injection, a name
// gets into a statement only through `quoted`, and a value only as an argument.
import { TRAILER, VECTOR_TYPE, vectorCell } from "./vectors.js";
import { LosslessNumber } from "./vendor/core.js";

export const PREVIEW = 256; // A page of a table fetches at most this many bytes of each value.
export const WHOLE = 1 << 18; // A dialog shows or edits at most this many bytes of one value.
// Counting a table's rows stops at this number, so that a large table opens at once.
export const COUNTED = 100_000;
const MOST_JSONB = 1 << 20; // A larger blob is shown in hex, because its text might exhaust the sandbox's memory.

export const quoted = (name) => `"${name.replaceAll('"', '""')}"`;

// Values. values.js declares the type Cell. A blob in a table that is JSONB or a vector also has
// `readable`, a cell with its text form. That is only for display: editing and filters use the blob.

const { fromHex, fromBase64 } = Uint8Array;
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
  return { type: "blob", text: bytes.toHex(), size, cut: bytes.length < size };
}

/**
 * Returns an SQL expression that selects at most `most` bytes of a column's value. A text or a blob
 * becomes "type size hex hex", because one text that is not UTF-8 would otherwise fail the whole
 * query. The last part is the trailer of what may be a vector, or else the text of JSONB, with one
 * more byte to show whether it goes on.
 */
export function bounded(value, column, most) {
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
export function boundedCell(value, column, most) {
  if (typeof value !== "string") return cell(value);
  const [type, size, hex, last] = value.split(" ");
  const cut = hex.length / 2 < size;
  if (type === "text") {
    const text = decoded(fromHex(hex), { stream: cut });
    const garbled = !cut && new TextEncoder().encode(text).toHex() !== hex.toLowerCase();
    return { type, size: +size, cut, garbled, hex, text };
  }
  const blob = { type, size: +size, cut, hex, text: hex.toLowerCase() };
  if (VECTOR_TYPE.test(column.type)) return { ...blob, readable: vectorCell(column.type, +size, fromHex(hex), fromHex(last)) };
  const goesOn = last.length / 2 > most;
  return last ? { ...blob, readable: { type: "jsonb", cut: goesOn, text: decoded(fromHex(last), { stream: goesOn }) } } : blob;
}

// The schema. Names are read as blobs, because one name that is not UTF-8 would fail the whole
// query.

const text = (value) => (value === null ? null : decoded(fromBase64(value.base64)));
const OWN = String.raw`name NOT LIKE 'sqlite\_%' ESCAPE '\'`;

/**
 * Resolves to the database's tables and views, each as {name, type, rowid, replaces}. `rowid` is true
 * for an ordinary table that has rowids, and `replaces` if it may have an ON CONFLICT REPLACE.
 */
export async function tablesOf(db, signal) {
  const { rows } = await db.read(
    `SELECT CAST(name AS BLOB), type, wr, name IN (SELECT name FROM sqlite_schema WHERE sql LIKE '%conflict%replace%')
     FROM pragma_table_list
     WHERE schema = 'main' AND type != 'shadow' AND ${OWN} ORDER BY name COLLATE NOCASE`, null, signal);
  return rows.map(([name, type, wr, replaces]) => ({
    name: text(name),
    type,
    rowid: type === "table" && wr.value === "0",
    replaces: replaces.value === "1",
  }));
}

/**
 * Resolves to the columns of one table. `required` means NOT NULL, `fallback` is the SQL of the
 * default value, `key` is the position in the primary key or 0, and `isRowid` marks an INTEGER PRIMARY
 * KEY. `refers` lists the foreign keys that the column is part of.
 */
export async function columnsOf(db, table, signal) {
  const sql = `
    SELECT CAST(c.name AS BLOB), CAST(c.type AS BLOB), c."notnull", CAST(c.dflt_value AS BLOB), c.pk, c.hidden, t.strict,
      c.pk AND NOT EXISTS (SELECT 1 FROM pragma_index_list(?1) WHERE origin = 'pk')
    FROM pragma_table_xinfo(?1) AS c, pragma_table_list(?1) AS t
    WHERE c.hidden != 1 AND t.schema = 'main' ORDER BY c.cid`;
  const [{ rows }, foreignKeys] = await Promise.all([db.read(sql, [table], signal), foreignKeysOf(db, table, signal)]);
  return rows.map(([name, type, required, fallback, key, hidden, strict, isRowid]) => ({
    name: text(name),
    type: text(type).toLowerCase(),
    strict: strict.value === "1",
    required: required.value === "1",
    fallback: text(fallback),
    key: +key.value,
    isRowid: isRowid.value === "1",
    refers: foreignKeys.filter(({ from }) => from.includes(text(name))),
    generated: hidden.value !== "0",
  }));
}

/** Resolves to the foreign keys of a table, each as {table, from, to} with arrays of columns. */
async function foreignKeysOf(db, table, signal) {
  const { rows } = await db.read(
    `SELECT f.id, CAST(f."table" AS BLOB), CAST(f."from" AS BLOB),
       CAST(coalesce(f."to", (SELECT name FROM pragma_table_info(f."table") WHERE pk = f.seq + 1)) AS BLOB)
     FROM pragma_foreign_key_list(?) AS f ORDER BY f.id, f.seq`, [table], signal);
  const groups = Map.groupBy(rows, ([id]) => id.value);
  const keys = [...groups.values()].map((parts) => ({
    table: text(parts[0][1]),
    from: parts.map((part) => text(part[2])),
    to: parts.map((part) => text(part[3])),
  }));
  return keys.filter(({ to }) => !to.includes(null));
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
