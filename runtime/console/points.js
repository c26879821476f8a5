// The dialogs that act on a point in a database's history: fork, restore, and bookmarks.
import { prompt } from "./dialogs.js";
import { checkLength, checkName, Choice, Field } from "./forms.js";
import { Button, go, linkTo, moment, Notice, toast } from "./ui.js";
import { html } from "./vendor/core.js";

/**
 * A point is either `at` a position, or just `before` the write at one. `words` describes it, as in
 * "at the bookmark before-deploy". A bookmark is sent as the position that the viewer has seen,
 * because it may be moved meanwhile.
 * @typedef {{at?: string, before?: string, words: string}} Point
 *
 * The last restore of a database in this tab. `undo` is the position that undoes it, if it is not
 * an undo itself.
 * @typedef {{position: string, undo?: string}} Restored
 *
 * @import { Database } from "./api.js"
 */

/** @type {Point} */
export const NOW = { at: "now", words: "now" };
const LIFETIMES = [
  ["", "Never"],
  ["1h", "1 hour"],
  ["1d", "1 day"],
  ["7d", "7 days"],
];

/**
 * @param {Database} db
 * @param {Point} point
 * @returns {Promise<string>}
 */
async function positionOf(db, { at, before }) {
  const { position } = await db.get("resolve", { at, before });
  return position;
}

/**
 * @param {Database} db
 * @param {Point} point
 */
export async function browse(db, point) {
  try {
    go(linkTo(db, "tables", { at: await positionOf(db, point) }));
  } catch (error) {
    toast(/** @type {Error} */ (error).message, "bad");
  }
}

/**
 * @param {Database} db
 * @param {Point} point
 */
export async function fork(db, point) {
  const created = await prompt({
    title: `Fork ${db.title}`,
    verb: "Create fork",
    body: html`
      <p>A fork is a new database with the contents of this one ${point.words}. This one does not change.</p>
      <${Field} label="Name" name="name" initial=${`${db.name}-fork`} check=${checkName} required />
      <${Choice} label="Drop it after" name="ttl" options=${LIFETIMES} />`,
    async submit({ name, ttl }, intent) {
      const at = point.at ?? (await positionOf(db, point));
      return db.post("fork", { name, ttl: ttl || null, at }, { once: intent.key });
    },
  });
  if (created) {
    const expiry = created.expires_at
      ? `, and will be dropped on ${moment(created.expires_at)}`
      : "";
    go(linkTo({ app: db.app, name: created.database }, "history"));
    toast(`${db.app}/${created.database} was created${expiry}`);
  }
}

/**
 * The last restore is kept in sessionStorage, so that the viewer can check the tables on another
 * page and still undo the restore afterwards.
 * @param {Database} db
 */
function storageKey(db) {
  return `torpor.restored.${db.id}`;
}

/**
 * @param {Database} db
 * @param {Point} point
 * @param {{sql?: string, undoes?: boolean}} options `sql` is that of the write after the point.
 */
export function restore(db, { at, before, words }, { sql, undoes } = {}) {
  return prompt({
    title: undoes ? `Undo the restore of ${db.title}` : `Restore ${db.title}`,
    verb: undoes ? "Undo" : "Restore",
    danger: true,
    body: html`
      <p>
        The database goes back to its state ${words}. <b>All later writes are undone too</b>,
        including those of other clients. They stay in history.
      </p>
      ${sql && html`<div class="code"><pre>${sql}</pre></div>`}`,
    async submit(_values, intent) {
      const { position, undo } = await db.post("restore", { at, before }, { once: intent.key });
      /** @type {Restored} */
      const restored = undoes ? { position } : { position, undo };
      sessionStorage.setItem(storageKey(db), JSON.stringify(restored));
    },
  });
}

/**
 * Shows the last restore of a database, with a button that undoes it.
 * @param {{db: Database, onChange: () => void}} props
 */
export function LastRestore({ db, onChange }) {
  /** @type {Restored | null} */
  const restored = JSON.parse(sessionStorage.getItem(storageKey(db)) ?? "null");
  if (!restored) {
    return null;
  }
  const { position, undo } = restored;

  async function undoClicked() {
    await restore(db, { at: undo, words: `before the restore, at ${undo}` }, { undoes: true });
    onChange();
  }

  function dismiss() {
    sessionStorage.removeItem(storageKey(db));
    onChange();
  }

  const buttons = html`
    ${undo && html`<${Button} icon="Undo2" onClick=${undoClicked}>Undo<//>`}
    <${Button} kind="quiet" icon="X" label="Dismiss" onClick=${dismiss} />`;
  const text = undo
    ? html`Restored to <b>${position}</b>. The state before the restore is at <b>${undo}</b>.`
    : html`The restore was undone: the database went back to <b>${position}</b>.`;
  return html`<${Notice} tone="good" action=${buttons}>${text}<//>`;
}

/**
 * Lets the viewer choose a time, and then browse, fork or restore the state at that time.
 * @param {Database} db
 */
export async function travel(db) {
  /** @type {Record<string, (db: Database, point: Point) => Promise<unknown>>} */
  const actions = { browse, fork, restore };
  const options = [
    ["browse", "Browse its tables"],
    ["fork", "Fork it"],
    ["restore", "Restore it"],
  ];
  const chosen = await prompt({
    title: "Go to a time",
    verb: "Continue",
    body: html`
      <div class="field">
        <label for="time">Time, in your time zone</label>
        <input id="time" name="time" type="datetime-local" step="1" min="1970-01-02T00:00" max="9999-01-01T00:00" required />
      </div>
      <${Choice} label="Then" name="action" options=${options} />`,
    async submit({ time, action }) {
      const date = new Date(time);
      const at = await positionOf(db, { at: date.toISOString(), words: "" });
      return { action, point: { at, words: `on ${moment(date.getTime() / 1000)}, at ${at}` } };
    },
  });
  if (chosen) {
    await actions[chosen.action](db, chosen.point);
  }
}

/** @param {Database} db */
export function addBookmark(db) {
  return prompt({
    title: `Add a bookmark to ${db.title}`,
    verb: "Add",
    body: html`
      <p>
        A bookmark keeps the present state until you delete it, even after older history has
        expired. An existing bookmark of the same name is moved.
      </p>
      <${Field} label="Name" name="name" placeholder="before-deploy" check=${checkLength} required />`,
    async submit({ name }, intent) {
      const { position } = await db.post("bookmark", { name }, { once: intent.key });
      toast(`The bookmark ${name} is at ${position}.`);
    },
  });
}

/**
 * @param {Database} db
 * @param {string} name
 * @param {string} position
 */
export function deleteBookmark(db, name, position) {
  return prompt({
    title: `Delete the bookmark ${name}`,
    verb: "Delete",
    danger: true,
    body: html`<p>If the state at ${position} is older than the history that is kept, that state is lost.</p>`,
    async submit(_values, intent) {
      await db.post("delete-bookmark", { name, position }, { once: intent.key });
      toast(`The bookmark ${name} was deleted.`);
    },
  });
}
