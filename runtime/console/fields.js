// The input for one SQL value, which the forms of rows and the filters share.
import { useValidity } from "./forms.js";
import { affinityOf, InvalidEntry, usualKind, valueOf } from "./values.js";
import { html, useId } from "./vendor/core.js";

/** @import { Cell, Column, Entry, Kind } from "./values.js" */

const NAMES = {
  keep: "Unchanged",
  text: "Text",
  number: "Number",
  blob: "Blob, in hex",
  null: "NULL",
  default: "Default",
};

/**
 * Returns the kinds of values, other than NULL, that a column can store.
 * @param {Column} column
 * @returns {Kind[]}
 */
export function kindsOf(column) {
  if (column.isRowid || (column.strict && column.type !== "any")) {
    return [usualKind(column)];
  }
  return affinityOf(column) === "text" ? ["text", "blob"] : ["text", "number", "blob"];
}

/**
 * Returns warnings of what the viewer may not have meant by a text.
 * @param {Cell} value
 */
export function warningsOf({ type, text }) {
  if (type !== "text") {
    return [];
  }
  const warnings = [];
  if (/^null$/i.test(text.trim())) {
    warnings.push("This is a text of four letters. For NULL, choose the type NULL.");
  }
  if (/^'.*'$/s.test(text.trim())) {
    warnings.push("The quotes are part of the text.");
  }
  if (text !== text.trim()) {
    warnings.push("It begins or ends with white space.");
  }
  return warnings;
}

/**
 * @typedef {object} ValueProps
 * @property {string} label The accessible name of the input.
 * @property {Entry} entry
 * @property {(entry: Entry) => void} onChange
 * @property {Kind[]} kinds The choices.
 * @property {Kind} usual The kind that is chosen when the viewer types into a field without a value.
 * @property {(value: Cell) => {text: string, warns: boolean}} remark What is shown below the input.
 * @property {string} [placeholder] What stands for the kinds "default" and "keep".
 * @property {string} [id]
 */

/**
 * An input with a choice of the value's kind. Its form cannot be submitted while it is invalid.
 * @param {ValueProps} props
 */
export function ValueInput({ label, entry, onChange, kinds, usual, remark, placeholder, id }) {
  const remarkId = useId();
  const hasText = ["text", "number", "blob"].includes(entry.kind);
  let problem = "";
  let shown = { text: "", warns: false };
  try {
    shown = remark(valueOf(entry));
  } catch (error) {
    if (!(error instanceof InvalidEntry)) {
      throw error;
    }
    problem = error.message;
  }
  const input = useValidity(problem);

  /** @param {{target: HTMLTextAreaElement}} event */
  function typed({ target }) {
    onChange({ kind: hasText ? entry.kind : usual, text: target.value });
  }

  /** @param {{target: HTMLSelectElement}} event */
  function chosen({ target }) {
    onChange({ kind: /** @type {Kind} */ (target.value), text: entry.text });
  }

  let absent = placeholder;
  if (entry.kind === "null") {
    absent = "NULL";
  } else if (hasText) {
    absent = entry.kind === "number" ? "" : "empty";
  }
  // A field that is still empty blocks its form too, but the viewer has made no mistake.
  const isWrong = problem !== "" && entry.text !== "";
  const tone = isWrong ? "bad" : shown.warns && "warn";
  return html`
    <div class="value">
      <textarea id=${id} ref=${input} aria-label=${label} aria-describedby=${remarkId} aria-invalid=${isWrong}
        rows="1" value=${hasText ? entry.text : ""} placeholder=${absent} onInput=${typed} onKeyDown=${submitOnEnter}
        autocomplete="off" autocapitalize="off" spellcheck=${false} />
      <select aria-label=${`Type of ${label}`} value=${entry.kind} onChange=${chosen} disabled=${kinds.length < 2}>
        ${kinds.map((kind) => html`<option value=${kind}>${NAMES[kind]}</option>`)}
      </select>
      <small id=${remarkId} class=${tone || ""}>${problem || shown.text}</small>
    </div>`;
}

/**
 * Enter submits the form, as in an input. With Shift, or in a text of several lines, it begins a line.
 * @param {KeyboardEvent & {target: HTMLTextAreaElement}} event
 */
function submitOnEnter(event) {
  const beginsLine = event.shiftKey || event.target.value.includes("\n");
  if (event.key === "Enter" && !beginsLine && !event.isComposing) {
    event.preventDefault();
    event.target.form?.requestSubmit();
  }
}
