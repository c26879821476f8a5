// The dialogs that add, edit and delete one row. Each resolves to a truthy value if it has written
// to the database.
import { visible } from "./grid.js";
import { insert, literal } from "./sql.js";
import { Field, prompt } from "./ui.js";
import { html } from "./vendor/core.js";

const FORMS = html`<p>Write a value as <code>42</code>, <code>text</code>, <code>'42'</code>, <code>x'00ff'</code> or <code>NULL</code>.</p>`;

/**
 * Returns [column, text] for each form field that the viewer has changed. `typed` has the submitted
 * texts and `shown` the initial ones, both by column index.
 */
const changed = (columns, typed, shown) => columns.flatMap((column, at) => (at in typed && typed[at] !== shown[at] ? [[column, typed[at]]] : []));

export const addRow = (db, table, columns) => prompt({
  title: `Add a row to ${visible(table.name)}`,
  verb: "Add",
  body: html`${FORMS}${columns.map((one, at) => !one.generated && html`
    <${Field} label=${visible(one.name)} name=${at} placeholder=${visible(one.fallback ?? one.type)} />`)}`,
  submit: (typed) => insert(db, table, changed(columns, typed, columns.map(() => ""))),
});

/**
 * Opens the dialog that edits a row. `from` is the `selection` (see sql.js) that has returned the
 * row.
 */
export function editRow(from, columns, row) {
  // A value that an input field cannot show exactly is not editable, because saving it would
  // corrupt it.
  const fixed = row.map(({ cut, text, type }) => cut || visible(text) !== text || text.includes("\ufffd") || (type === "real" && /Inf/.test(text)));
  const shown = row.map((one, at) => (fixed[at] ? visible(one.text) : literal(one)));
  return prompt({
    title: "Edit the row",
    verb: "Save",
    body: html`${FORMS}${columns.map((one, at) => !one.generated && html`
      <${Field} label=${visible(one.name)} name=${at} defaultValue=${shown[at]} disabled=${fixed[at]}
        hint=${fixed[at] && "Change this value in the SQL editor."} />`)}`,
    submit(typed) {
      const values = changed(columns, typed, shown);
      return values.length ? from.update(row, values) : false;
    },
  });
}

export const deleteRow = (from, row) => prompt({
  title: "Delete the row",
  verb: "Delete",
  danger: true,
  body: html`<p>Foreign keys and triggers may delete other rows with it. <b>History</b> can revert all of that.</p>`,
  submit: () => from.remove(row),
});
