// Converts what the viewer has typed to the value that SQLite will store. The rules are those of
// https://sqlite.org/datatype3.html#type_affinity.
import { LosslessNumber } from "./vendor/core.js";

/**
 * An SQL value. The `text` of a number has its digits, and that of a blob is in hex. If the value
 * comes from a table, it may also have its `size` in bytes and its first bytes in `hex`. `cut` is
 * true if `text` is only its beginning, and `garbled` if it is a text that is not UTF-8.
 * @typedef {{type: string, text: string, size?: number, hex?: string, cut?: boolean,
 *   garbled?: boolean}} Cell
 *
 * What the viewer has chosen and typed in a field. The kind "keep" leaves a stored value as it is.
 * @typedef {"text" | "number" | "blob" | "null" | "default" | "keep"} Kind
 * @typedef {{kind: Kind, text: string}} Entry
 *
 * A column of a table. See `columnsOf` in sql.js.
 * @typedef {{name: string, type: string, strict: boolean, required: boolean,
 *   fallback: string | null, key: number, isRowid: boolean, generated: boolean}} Column
 */

const INTEGER = /^[+-]?\d+$/;
const NUMBER = /^[+-]?(\d+\.?\d*|\.\d+)(e[+-]?\d+)?$/i;
const INFINITY = /^([+-]?)inf$/i;
const SPACE_AROUND = /^[ \t\n\v\f\r]+|[ \t\n\v\f\r]+$/g;

/** The error for an entry that is no value of its kind. Its message is for the viewer. */
export class InvalidEntry extends Error {}

/** @param {Column} column */
export function affinityOf({ type, strict }) {
  if (type.includes("int")) {
    return "integer";
  }
  if (/char|clob|text/.test(type)) {
    return "text";
  }
  if (type === "" || type.includes("blob") || (strict && type === "any")) {
    return "none";
  }
  return /real|floa|doub/.test(type) ? "real" : "numeric";
}

/**
 * @param {Cell} cell
 * @returns {Kind}
 */
export function kindOf({ type }) {
  return type === "integer" || type === "real" ? "number" : /** @type {Kind} */ (type);
}

/**
 * Returns the kind of value that a column usually holds.
 * @param {Column} column
 * @param {Cell} [example] One of the column's values that is not NULL.
 * @returns {Kind}
 */
export function usualKind(column, example) {
  const affinity = affinityOf(column);
  if (affinity === "text") {
    return "text";
  }
  if (affinity === "integer" || affinity === "real") {
    return "number";
  }
  // Types such as DATETIME and JSON say little: programs store texts or numbers in them.
  if (example) {
    return kindOf(example);
  }
  if (column.type.includes("blob")) {
    return "blob";
  }
  return /num|dec|bool/.test(column.type) ? "number" : "text";
}

/**
 * Returns the value that an entry stands for. Throws `InvalidEntry`.
 * @param {Entry} entry
 * @returns {Cell}
 */
export function valueOf({ kind, text }) {
  switch (kind) {
    case "text":
      if (!text.isWellFormed()) {
        throw new InvalidEntry("This text has half of a character, which cannot be stored.");
      }
      return { type: "text", text };
    case "number":
      return typedNumber(text.trim());
    case "blob":
      return typedBlob(text.replace(/\s/g, ""));
    default:
      return { type: "null", text: "NULL" };
  }
}

/** @param {string} text */
function typedNumber(text) {
  const infinity = INFINITY.exec(text);
  if (infinity) {
    return real(infinity[1] === "-" ? -Infinity : Infinity);
  }
  if (text === "") {
    throw new InvalidEntry("Enter a number, or choose another type.");
  }
  if (!NUMBER.test(text)) {
    throw new InvalidEntry("This is not a number such as 42 or 1.5. Or choose another type.");
  }
  const value = number(text);
  if (INTEGER.test(text) && value.type === "real") {
    throw new InvalidEntry("This does not fit into 64 bits. Add .0 to store it rounded.");
  }
  if (!Number.isFinite(Number(text))) {
    throw new InvalidEntry("This number is too large. Write Inf for infinity.");
  }
  return value;
}

/** @param {string} hex */
function typedBlob(hex) {
  if (/[^0-9a-f]/i.test(hex) || hex.length % 2) {
    throw new InvalidEntry("Write each byte as two hex digits, such as 00ff.");
  }
  return { type: "blob", text: hex.toLowerCase(), size: hex.length / 2 };
}

/** @param {string} text It matches NUMBER. */
function number(text) {
  if (INTEGER.test(text) && BigInt.asIntN(64, BigInt(text)) === BigInt(text)) {
    return { type: "integer", text: String(BigInt(text)) };
  }
  return real(Number(text));
}

/** @param {number} value */
function real(value) {
  const text = String(value).replace("Infinity", "Inf");
  return { type: "real", text: INTEGER.test(text) ? `${text}.0` : text };
}

/**
 * Returns what a column makes of a value when it stores it.
 * @param {Cell} value It is no number if the column's affinity is text.
 * @param {Column} column
 * @returns {Cell}
 */
export function stored(value, column) {
  const affinity = affinityOf(column);
  const digits = value.text.replace(SPACE_AROUND, "");
  if (affinity === "text" || affinity === "none" || value.type === "blob" || !NUMBER.test(digits)) {
    return value;
  }
  const approximate = Number(digits);
  if (affinity === "real") {
    return real(approximate);
  }
  const converted = number(digits);
  const isWhole = Number.isInteger(approximate) && Math.abs(approximate) < 2 ** 63;
  if (converted.type === "real" && isWhole) {
    return { type: "integer", text: String(BigInt(approximate)) };
  }
  return converted;
}

/**
 * Returns a value in the form of a statement's argument.
 * @param {Cell} value
 */
export function argument({ type, text }) {
  switch (type) {
    case "null":
      return null;
    case "text":
      return text;
    case "blob":
      return { base64: Uint8Array.fromHex(text).toBase64() };
    default:
      return INFINITY.test(text) ? { real: `${text}inity` } : new LosslessNumber(text);
  }
}
