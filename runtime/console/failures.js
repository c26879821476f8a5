// The list of the databases on which a query or a migration has failed.
import { visible } from "./grid.js";
import { linkTo, List } from "./ui.js";
import { html } from "./vendor/core.js";

/** @typedef {{database: string, error: string}} DatabaseError */

/** @param {{app: string, rows: DatabaseError[]}} props */
export function FailureList({ app, rows }) {
  /** @param {DatabaseError} failure */
  function name({ database }) {
    return html`<a href=${linkTo({ app, name: database })}>${database}</a>`;
  }

  /** @param {DatabaseError} failure */
  function reason({ error }) {
    return html`<pre>${visible(error, true)}</pre>`;
  }

  const columns = [
    ["Failed", name, "name"],
    ["Error", reason, "fill"],
  ];
  return html`<${List} label="Failures" rows=${rows} columns=${columns} />`;
}
