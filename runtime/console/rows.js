// The dialogs that add, edit and delete one row.
import { Form, modal, prompt } from "./dialogs.js";
import { kindsOf, ValueInput, warningsOf } from "./fields.js";
import { brief, visible } from "./grid.js";
import { Pending, useLoad } from "./loading.js";
import { Button, bytes, counted, toast } from "./ui.js";
import { affinityOf, InvalidEntry, kindOf, stored, usualKind, valueOf } from "./values.js";
import { html, useId, useState } from "./vendor/core.js";

/**
 * @import { Intent } from "./api.js"
 * @import { Row, Selection } from "./selection.js"
 * @import { Cell, Column, Entry, Kind } from "./values.js"
 * @typedef {(Cell | undefined)[]} Examples A value of each column that is not NULL.
 * @typedef {{from: Selection, examples: Examples, row?: Row, close: () => void}} FormProps
 */

const NAMED_COLUMNS = 8; // The dialog that deletes a row shows this many of its values.

/** @type {Record<string, string>} */
const TYPES = { integer: "an integer", real: "a real", text: "a text", blob: "a blob" };

/**
 * @param {Selection} from
 * @param {Examples} examples
 */
export function addRow(from, examples) {
  return modal(titleOf(from), "form row-form", (close) => {
    return html`<${RowForm} from=${from} examples=${examples} close=${close} />`;
  });
}

/**
 * @param {Selection} from
 * @param {Row} row
 * @param {Examples} examples
 */
export function editRow(from, row, examples) {
  return modal(titleOf(from, row), "form row-form", (close) => {
    return html`<${WholeRowForm} from=${from} examples=${examples} row=${row} close=${close} />`;
  });
}

/**
 * @param {Selection} from
 * @param {Row} row
 */
export function deleteRow(from, row) {
  const others = from.columns.length - NAMED_COLUMNS;
  return prompt({
    title: `Delete ${nameOf(from, row)}`,
    verb: "Delete",
    danger: true,
    body: html`
      <div class="code values">
        ${from.columns.slice(0, NAMED_COLUMNS).map(
          (column, index) => html`
          <span><i>${visible(column.name)}</i> <span class=${row.cells[index].type}>${brief(row.cells[index])}</span></span>`,
        )}
        ${others > 0 && html`<i>and ${counted(others, "further column")}</i>`}
      </div>
      <p>Foreign keys and triggers may delete other rows with it. <b>History</b> can revert all of that.</p>`,
    async submit(_values, intent) {
      await from.remove(row, intent.key);
      toast("The row was deleted.");
    },
  });
}

/**
 * Names a row by its key, as in "the row id = 7 of orders".
 * @param {Selection} from
 * @param {Row} row
 */
function nameOf(from, row) {
  const parts = from.primaryKey.map((column) => {
    const { text } = row.cells[from.columns.indexOf(column)];
    return `${column.name} = ${text.length > 40 ? `${text.slice(0, 40)}…` : text}`;
  });
  const key = parts.join(", ") || `rowid = ${row.rowid?.text}`;
  return visible(`the row ${key} of ${from.table.name}`);
}

/**
 * @param {Selection} from
 * @param {Row} [row]
 */
function titleOf(from, row) {
  return row ? `Edit ${nameOf(from, row)}` : `Add a row to ${visible(from.table.name)}`;
}

/**
 * The form of a row that the grid has, whose long values are fetched first.
 * @param {FormProps & {row: Row}} props
 */
function WholeRowForm({ from, examples, row, close }) {
  const whole = useLoad(async (signal) => {
    const now = await from.whole(row, signal);
    if (!now) {
      throw new Error("The row has changed meanwhile. Cancel, and open it again.");
    }
    return now;
  }, []);
  if (whole.data) {
    return html`<${RowForm} from=${from} examples=${examples} row=${whole.data} close=${close} />`;
  }
  return html`
    <section>
      <h2>${titleOf(from, row)}</h2>
      <${Pending} of=${whole} />
      <footer><${Button} onClick=${() => close()}>Cancel<//></footer>
    </section>`;
}

/**
 * A text area turns each line ending into a line feed. Returns the ending that has to be put back.
 * @param {Cell} [old]
 */
function lineEndingOf(old) {
  return old?.type === "text" && old.text.includes("\r\n") ? "\r\n" : "\n";
}

/**
 * Returns the entry with which a column's field begins.
 * @param {Column} column
 * @param {Kind} usual
 * @param {Cell} [old] The stored value, unless the row is new.
 * @returns {Entry}
 */
function firstEntry(column, usual, old) {
  if (!old) {
    if (column.fallback !== null || column.isRowid) {
      return { kind: "default", text: "" };
    }
    return { kind: column.required || column.key ? usual : "null", text: "" };
  }
  if (old.type === "null") {
    return { kind: "null", text: "" };
  }
  // Saving a value that the field cannot show exactly would corrupt it.
  const text = old.text.replace(/\r\n?/g, "\n");
  if (old.cut || old.garbled || text.replaceAll("\n", lineEndingOf(old)) !== old.text) {
    return { kind: "keep", text: "" };
  }
  return { kind: kindOf(old), text };
}

/** @param {FormProps} props */
function RowForm({ from, examples, row, close }) {
  const fields = from.columns.map((column, index) => {
    const old = row?.cells[index];
    const usual = usualKind(column, old && old.type !== "null" ? old : examples[index]);
    return { column, old, usual, first: firstEntry(column, usual, old) };
  });
  const [entries, setEntries] = useState(fields.map(({ first }) => first));

  /** @param {number} index */
  function isWritten(index) {
    const { column, first } = fields[index];
    const { kind, text } = entries[index];
    if (column.generated || kind === "default" || kind === "keep") {
      return false;
    }
    return !row || kind !== first.kind || (kind !== "null" && text !== first.text);
  }

  /**
   * @param {unknown} _values
   * @param {Intent} intent
   */
  async function submit(_values, intent) {
    const values = new Map();
    for (const [index, { column, old }] of fields.entries()) {
      if (isWritten(index)) {
        const { kind, text } = entries[index];
        const value = valueOf({ kind, text: text.replaceAll("\n", lineEndingOf(old)) });
        values.set(column, stored(value, column));
      }
    }
    if (!row) {
      await from.insert(values, intent.key);
      toast("The row was added.");
    } else if (values.size || intent.inDoubt) {
      await from.update(row, values, intent.key);
      toast("The row was saved.");
    } else {
      toast("You have changed nothing, so nothing was written.", "plain");
    }
  }

  const body = fields.map((field, index) => {
    /** @param {Entry} entry */
    function changed(entry) {
      setEntries((current) => current.with(index, entry));
    }
    return (
      !field.column.generated &&
      html`<${RowField} ...${field} entry=${entries[index]} written=${isWritten(index)} onChange=${changed} />`
    );
  });
  return html`<${Form} title=${titleOf(from, row)} verb=${row ? "Save" : "Add"} body=${body} submit=${submit} close=${close} />`;
}

/**
 * @param {{column: Column, old?: Cell, usual: Kind, first: Entry, entry: Entry, written: boolean,
 *   onChange: (entry: Entry) => void}} props
 */
function RowField({ column, old, usual, first, entry, written, onChange }) {
  const id = useId();
  const kinds = new Set([first.kind, ...kindsOf(column)]);
  if (!column.required && !column.key) {
    kinds.add("null");
  }

  /** @param {Cell} value */
  function remark(value) {
    if (entry.kind === "keep") {
      return { text: "This value cannot be edited here, but you can replace it.", warns: false };
    }
    if (!written || (value.type === "null" && !old)) {
      return { text: "", warns: false };
    }
    const result = stored(value, column);
    const needsInteger = column.isRowid || (column.strict && affinityOf(column) === "integer");
    if (needsInteger && result.type === "real") {
      throw new InvalidEntry("This column takes only integers.");
    }
    const warnings = [...typeWarnings(column, value, result, old), ...warningsOf(result)];
    if (first.kind === "keep") {
      warnings.push(`It replaces the whole value of ${bytes(old?.size)}.`);
    }
    const text = [`Will be stored as ${described(result)}.`, ...warnings].join(" ");
    return { text, warns: warnings.length > 0 };
  }

  const placeholder = visible(
    old?.text.slice(0, 40).concat("…") ?? column.fallback ?? "the next id",
  );
  const name = visible(column.name);
  return html`
    <div class="field">
      <label for=${id}>${name} <small>${visible(column.type)}${column.key > 0 && " primary key"}</small></label>
      <${ValueInput} id=${id} label=${name} entry=${entry} onChange=${onChange} kinds=${[...kinds]} usual=${usual}
        remark=${remark} placeholder=${placeholder} />
    </div>`;
}

/** @param {Cell} value */
function described({ type, text, size }) {
  switch (type) {
    case "null":
      return "NULL";
    case "text":
      return text ? "text" : "an empty text";
    case "blob":
      return `a blob of ${bytes(size)}`;
    default:
      return `the ${type} ${text}`;
  }
}

/**
 * Returns a warning if a value is stored with another type than the viewer may expect.
 * @param {Column} column
 * @param {Cell} typed
 * @param {Cell} result
 * @param {Cell} [old]
 */
function typeWarnings(column, typed, result, old) {
  if (result.type === "null") {
    return [];
  }
  if (kindOf(typed) !== kindOf(result)) {
    return ["This column converts a text that looks like a number."];
  }
  if (old && old.type !== "null" && old.type !== result.type) {
    return [`That changes its type: it was ${TYPES[old.type]}.`];
  }
  const affinity = affinityOf(column);
  if (affinity in TYPES && affinity !== result.type) {
    return [`This column is meant for ${TYPES[affinity]}.`];
  }
  return [];
}
