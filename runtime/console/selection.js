// Reads and writes the rows of one table.
import { conditionOf } from "./filters.js";
import { bounded, boundedCell, cell as cellOf, PREVIEW, quoted, WHOLE } from "./sql.js";
import { argument } from "./values.js";

/**
 * @import { Database } from "./api.js"
 * @import { Filter } from "./filters.js"
 * @import { Cell, Column } from "./values.js"
 * @typedef {{name: string, type: string, rowid: boolean, replaces: boolean}} Table
 * @typedef {{cells: Cell[], rowid?: Cell}} Row
 * @typedef {{sql: string, args: unknown[]}} Clause
 */

const CHANGED =
  "The row has changed meanwhile, or a trigger has changed it instead of your request. Cancel, and look at it again.";
const IGNORED = "a conflict clause or a trigger of the table has ignored it.";

/**
 * Column names are qualified, because SQLite would take an unknown "name" by itself for a string.
 * @param {string} name
 */
function qualified(name) {
  return `t.${quoted(name)}`;
}

/** @param {Cell} cell */
function isExact({ cut, garbled }) {
  return !cut && !garbled;
}

/** The rows of a table that pass some filters, in some order. */
export class Selection {
  /**
   * @param {Database} db
   * @param {Table} table
   * @param {Column[]} columns
   * @param {{filters: Filter[], sort?: string, descending: boolean}} view
   */
  constructor(db, table, columns, { filters, sort, descending }) {
    this.db = db;
    this.table = table;
    this.columns = columns;
    // With ON CONFLICT REPLACE, a duplicate value would delete another row without a word.
    this.onConflict = table.replaces ? " OR ABORT" : "";
    this.target = `main.${quoted(table.name)} AS t`;

    const names = new Set(columns.map(({ name }) => name.toLowerCase()));
    const aliases = table.rowid ? ["rowid", "_rowid_", "oid"] : [];
    /** The name under which the rowid can be read, if any. */
    this.rowid = aliases.find((alias) => !names.has(alias));
    this.primaryKey = columns.filter(({ key }) => key).sort((a, b) => a.key - b.key);
    /** Whether each row has a rowid or primary key that identifies it. Editing needs that. */
    this.keyed = table.type === "table" && (!table.rowid || this.rowid !== undefined);

    const conditions = filters.map((filter) => conditionOf(filter, columns));
    const terms = conditions.map(({ column, sql }) => `${qualified(column.name)} ${sql} ?`);
    /** @type {Clause} */
    this.where = {
      sql: terms.length ? `WHERE ${terms.join(" AND ")}` : "",
      args: conditions.map(({ value }) => value),
    };

    // Equal values are ordered by the key, so that no row is on two pages.
    const key = this.rowid ? [this.rowid] : this.primaryKey.map(({ name }) => name);
    const sorted = sort === undefined ? key : [sort, ...key];
    const order = sorted.map((name) => qualified(name) + (descending ? " DESC" : ""));
    this.order = order.length ? `ORDER BY ${order.join(", ")}` : "";
  }

  /**
   * @param {Clause} clause What follows the table's name.
   * @param {(column: Column) => number} most How many bytes of a column's values are fetched.
   * @param {AbortSignal} [signal]
   * @returns {Promise<Row[]>}
   */
  async #select(clause, most, signal) {
    const selected = this.columns.map((column) => {
      return bounded(qualified(column.name), column, most(column));
    });
    if (this.rowid) {
      selected.push(qualified(this.rowid));
    }
    const sql = `SELECT ${selected.join(", ")} FROM ${this.target} ${clause.sql}`;
    /** @type {{rows: unknown[][]}} */
    const { rows } = await this.db.read(sql, clause.args, signal);
    return rows.map((values) => ({
      cells: this.columns.map((column, index) => boundedCell(values[index], column, most(column))),
      rowid: this.rowid ? cellOf(values.at(-1)) : undefined,
    }));
  }

  /**
   * Resolves to a page of rows. Their values are cut, except those of a key that identifies them.
   * @param {number} offset
   * @param {number} limit
   * @param {AbortSignal} [signal]
   * @param {Column} [whole] A further column whose values are not cut.
   */
  page(offset, limit, signal, whole) {
    const clause = {
      sql: `${this.where.sql} ${this.order} LIMIT ? OFFSET ?`,
      args: [...this.where.args, limit, offset],
    };
    /** @param {Column} column */
    const most = (column) => (column === whole || (column.key && !this.rowid) ? WHOLE : PREVIEW);
    return this.#select(clause, most, signal);
  }

  /**
   * @param {number} most Counting stops here, unless this is negative.
   * @param {AbortSignal} signal
   */
  async count(most, signal) {
    const sql = `SELECT count(*) FROM (SELECT 1 FROM ${this.target} ${this.where.sql} LIMIT ?)`;
    const { rows } = await this.db.read(sql, [...this.where.args, most], signal);
    return Number(rows[0][0].value);
  }

  /**
   * Fetches more of one value of `row`. A view has no key, so the row is fetched by its offset, and
   * then compared with `row` to check that it is the same one.
   * @param {number} offset
   * @param {Row} row
   * @param {number} index The index of the value's column.
   */
  async value(offset, row, index) {
    const [now] = await this.page(offset, 1, undefined, this.columns[index]);
    const isSame = now?.cells.every((cell, column) => {
      const seen = row.cells[column];
      const matches = seen.cut ? cell.text.startsWith(seen.text) : cell.text === seen.text;
      return matches && cell.type === seen.type && cell.size === seen.size;
    });
    if (!isSame) {
      throw new Error("The table has changed. Refresh it, and open the row again.");
    }
    return now.cells[index];
  }

  /**
   * Returns a WHERE clause that matches `row` as long as it has the values that the viewer has seen.
   * History shows this SQL, so it is kept plain.
   * @param {Row} row
   * @returns {Clause}
   */
  #matching(row) {
    /** @type {[string, Cell][]} */
    const key =
      this.rowid && row.rowid
        ? [[this.rowid, row.rowid]]
        : this.primaryKey.map((column) => [column.name, row.cells[this.columns.indexOf(column)]]);
    if (!key.every(([, cell]) => isExact(cell))) {
      throw new Error("This row's key is too long, or not UTF-8. Change it in the SQL editor.");
    }
    const terms = key.map(([name]) => `${qualified(name)} = ?`);
    /** @type {unknown[]} */
    const args = key.map(([, cell]) => argument(cell));

    const stored = [];
    const seen = [];
    for (const [index, cell] of row.cells.entries()) {
      const name = qualified(this.columns[index].name);
      if (isExact(cell)) {
        stored.push(name);
        seen.push(cell.type === "text" ? "? COLLATE BINARY" : "?");
        args.push(argument(cell));
      } else {
        const hex = cell.hex ?? "";
        stored.push(`octet_length(${name})`, `substr(CAST(${name} AS BLOB), 1, ${hex.length / 2})`);
        seen.push("?", "?");
        args.push(cell.size, argument({ type: "blob", text: hex }));
      }
    }
    terms.push(`(${stored.join(", ")}) IS (${seen.join(", ")})`);
    return { sql: `WHERE ${terms.join(" AND ")}`, args };
  }

  /**
   * Resolves to `row` with its long values, or to undefined if it has changed.
   * @param {Row} row
   * @param {AbortSignal} [signal]
   * @returns {Promise<Row | undefined>}
   */
  async whole(row, signal) {
    const [now] = await this.#select(this.#matching(row), () => WHOLE, signal);
    return now;
  }

  /**
   * Inserts a row. The columns that `values` lacks get their defaults.
   * @param {Map<Column, Cell>} values
   * @param {string} once An idempotency key, as in the following methods.
   */
  async insert(values, once) {
    const names = [...values.keys()].map(({ name }) => quoted(name));
    const placeholders = names.map(() => "?");
    const source = values.size
      ? `(${names.join(", ")}) VALUES (${placeholders.join(", ")})`
      : "DEFAULT VALUES";
    const sql = `INSERT${this.onConflict} INTO main.${quoted(this.table.name)} ${source}`;
    const done = await this.db.run(sql, [...values.values()].map(argument), once);
    if (done.rows_affected.value === "0") {
      throw new Error(`No row was added: ${IGNORED}`);
    }
  }

  /**
   * @param {Row} row
   * @param {Map<Column, Cell>} values
   * @param {string} once
   */
  update(row, values, once) {
    const assignments = [...values.keys()].map(({ name }) => `${quoted(name)} = ?`);
    const sql = `UPDATE${this.onConflict} ${this.target} SET ${assignments.join(", ")}`;
    return this.#change(row, { sql, args: [...values.values()].map(argument) }, once);
  }

  /**
   * @param {Row} row
   * @param {string} once
   */
  remove(row, once) {
    return this.#change(row, { sql: `DELETE FROM ${this.target}`, args: [] }, once);
  }

  /**
   * Runs an UPDATE or a DELETE on one row. Throws if it has not changed that row.
   * @param {Row} row
   * @param {Clause} statement
   * @param {string} once
   */
  async #change(row, statement, once) {
    const where = this.#matching(row);
    const sql = `${statement.sql} ${where.sql}`;
    const done = await this.db.run(sql, [...statement.args, ...where.args], once);
    if (done.rows_affected.value === "0") {
      throw new Error((await this.whole(row)) ? `The row is as it was: ${IGNORED}` : CHANGED);
    }
  }
}
