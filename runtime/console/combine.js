// Combines the results that many databases have given to one query.
import { cell } from "./sql.js";
import { LosslessNumber } from "./vendor/core.js";

/**
 * @import { DatabaseError } from "./failures.js"
 * @typedef {{database: string, columns: string[], rows: unknown[][], error?: string}} DatabaseRows
 * @typedef {{columns: string[], rows: unknown[][]}} Rows
 */

/**
 * Returns the rows of all databases, each with its database's name first. The most common list of
 * columns is used, and a database with other columns counts as failed. So one tenant cannot exclude
 * the others by renaming a column. In a tie, the first list wins.
 * @param {DatabaseRows[]} results
 * @returns {Rows & {failures: DatabaseError[]}}
 */
export function combined(results) {
  const successes = results.filter(({ error }) => !error);
  const groups = Map.groupBy(successes, ({ columns }) => JSON.stringify(columns));
  const [common = []] = [...groups.values()].sort((a, b) => b.length - a.length);
  const included = new Set(common);
  const differs = "its columns differ from those of the result";
  return {
    columns: ["database", ...(common[0]?.columns ?? [])],
    rows: common.flatMap(({ database, rows }) => rows.map((row) => [database, ...row])),
    failures: results
      .filter((result) => !included.has(result))
      .map(({ database, error }) => ({ database, error: error || differs })),
  };
}

/**
 * Returns whether a column has nothing but numbers and NULL.
 * @param {unknown[][]} rows
 * @param {number} index
 */
export function isNumeric(rows, index) {
  return rows.every((row) => row[index] === null || row[index] instanceof LosslessNumber);
}

/**
 * Groups rows as GROUP BY does, and returns a row for each group.
 * @param {Rows} result
 * @param {string[]} roles What becomes of each column: "group", "sum", "min", "max" or "omit".
 * @returns {Rows}
 */
export function totalled({ columns, rows }, roles) {
  const kept = [...columns.keys()].filter((index) => roles[index] !== "omit");
  const grouping = kept.filter((index) => roles[index] === "group");
  const groups = Map.groupBy(rows, (row) => {
    return JSON.stringify(grouping.map((index) => comparable(row[index])));
  });

  /** @param {unknown[][]} group */
  function total(group) {
    const values = kept.map((index) => {
      const column = group.map((row) => row[index]);
      return roles[index] === "group" ? column[0] : aggregate(roles[index], column);
    });
    return [...values, new LosslessNumber(String(group.length))];
  }

  const names = kept.map((index) => {
    return roles[index] === "group" ? columns[index] : `${roles[index]}(${columns[index]})`;
  });
  return { columns: [...names, "count(*)"], rows: [...groups.values()].map(total) };
}

/**
 * Returns a text that is equal for equal values. In SQL, 1 equals 1.0, but not '1'.
 * @param {unknown} value
 */
function comparable(value) {
  const { type, text } = cell(value);
  return value instanceof LosslessNumber ? text.replace(/\.0$/, "") : `${type} ${text}`;
}

/**
 * Returns the sum, the minimum or the maximum of numbers. NULL is ignored, and integers stay exact.
 * @param {string} role
 * @param {unknown[]} column
 */
function aggregate(role, column) {
  const values = column.filter((value) => value instanceof LosslessNumber);
  if (!values.length) {
    return null;
  }
  if (role === "min") {
    return values.reduce((least, value) => (exact(value) < exact(least) ? value : least));
  }
  if (role === "max") {
    return values.reduce((most, value) => (exact(value) > exact(most) ? value : most));
  }
  const numbers = values.map(exact);
  if (numbers.every((number) => typeof number === "bigint")) {
    return new LosslessNumber(String(numbers.reduce((sum, number) => sum + number)));
  }
  const sum = numbers.map(Number).reduce((total, number) => total + number);
  if (Number.isNaN(sum)) {
    return null;
  }
  // Each addition rounds, so only the digits that SQLite prints are kept.
  const text = String(Number(sum.toPrecision(15))).replace("Infinity", "9e999");
  return new LosslessNumber(/^-?\d+$/.test(text) ? `${text}.0` : text);
}

/** @param {LosslessNumber} number */
function exact({ value }) {
  return /^-?\d+$/.test(value) ? BigInt(value) : Number(value);
}
