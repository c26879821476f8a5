// The list of dropped databases, and the dialog that brings one back.
import { admin, RequestError } from "./api.js";
import { prompt } from "./dialogs.js";
import { Checkbox, checkName, Field } from "./forms.js";
import { Pending, useLoad } from "./loading.js";
import { Button, bytes, List, moment, since, toast, usePage } from "./ui.js";
import { html } from "./vendor/core.js";

/**
 * @typedef {{app: string, name: string, incarnation: string, dropped: number, size: number,
 *   complete: boolean, back_as?: string}} DroppedDatabase
 */

/** @param {DroppedDatabase} database */
function bringBack({ app, name, incarnation, dropped, complete }) {
  return prompt({
    title: `Bring back ${app}/${name}`,
    verb: "Bring back",
    body: html`
      <p>It was dropped on ${moment(dropped)}.</p>
      <${Field} label="Under the name" name="into" initial=${name} check=${checkName} required />
      ${
        !complete &&
        html`
        <${Checkbox} name="force">Bring it back although most of its replicas are missing. <b>It may lack writes.</b><//>`
      }`,
    async submit({ into, force }, intent) {
      const body = { app, name, incarnation, into: into === name ? "" : into, force: !!force };
      try {
        const done = await admin.post("database/undrop", body, intent.key);
        toast(done.detail);
      } catch (error) {
        if (error instanceof RequestError && error.type === "not-empty") {
          throw new Error(`${app}/${into} exists. Use another name.`, { cause: error });
        }
        throw error;
      }
    },
  });
}

/** @param {{onChange: () => void}} props */
export function Dropped({ onChange }) {
  const listing = useLoad((signal) => admin.get("database/dropped", {}, signal), [], 3000);
  /** @type {DroppedDatabase[]} */
  const items = listing.data?.items ?? [];
  const absent = items.filter((database) => !database.back_as);
  const [rows, pager] = usePage(
    absent.sort((a, b) => b.dropped - a.dropped),
    10,
  );
  if (!absent.length && !listing.error) {
    return null;
  }

  /** @param {DroppedDatabase} database */
  async function clicked(database) {
    await bringBack(database);
    listing.reload();
    onChange();
  }

  /** @type {[string, (database: DroppedDatabase) => unknown, string][]} */
  const columns = [
    ["Database", ({ app, name }) => `${app}/${name}`, "fill"],
    ["Size", ({ size }) => (size ? bytes(size) : "not measured yet"), "number wide"],
    ["Dropped", ({ dropped }) => since(dropped), "number dim"],
    [
      "",
      (database) => html`<${Button} icon="Undo2" onClick=${() => clicked(database)}>Bring back<//>`,
      "number",
    ],
  ];
  return html`
    <section class="card" aria-label="Recently dropped">
      <div class="toolbar"><h2>Recently dropped</h2><span class="grow"></span>${absent.length > 0 && pager}</div>
      <${Pending} of=${listing} />
      ${absent.length > 0 && html`<${List} label="Dropped databases" rows=${rows} columns=${columns} />`}
    </section>`;
}
