// The page "Migrations": shows how far the rollout of each migration set has come.
import { admin } from "./api.js";
import { prompt } from "./dialogs.js";
import { FailureList } from "./failures.js";
import { Checkbox } from "./forms.js";
import { visible } from "./grid.js";
import { Pending, useLoad } from "./loading.js";
import {
  Badge,
  Below,
  Button,
  count,
  counted,
  Empty,
  List,
  Page,
  Pager,
  report,
  sentence,
  toast,
  usePage,
} from "./ui.js";
import { html, useState } from "./vendor/core.js";

/** @import { DatabaseError } from "./failures.js" */

/**
 * An item of `migration/list`, which the HTTP API describes.
 * @typedef {{app: string, match: string, push: string, state: keyof typeof STATES, detail: string,
 *   migrations: string[], first: number, previous: number, databases: number, current: number,
 *   unknown: number, failed: number, failures: DatabaseError[], withdrawn: string[],
 *   ahead: number, ahead_names: string[], failed_behind?: number,
 *   schemas: {number: number, databases: number}[]}} MigrationSet
 * @typedef {{set: MigrationSet, onChange: () => void}} SetProps
 */

const POLL_MS = 2000;
const PAGE = 10;
const STATES = {
  rolling: ["Rolling out", "calm"],
  paused: ["Paused", "warn"],
  done: ["Done", "good"],
  undoing: ["Undoing", "warn"],
  undone: ["Undone", "plain"],
};

export function Migrations() {
  const listing = useLoad((signal) => admin.get("migration/list", {}, signal), [], POLL_MS);
  /** @type {MigrationSet[] | undefined} */
  const sets = listing.data?.items;
  return html`
    <${Page} title="Migrations" about="Each tenant's schema. A hibernating database migrates when it is next used.">
      <${Pending} of=${listing} />
      ${sets?.map((set) => html`<${Rollout} key=${titleOf(set)} set=${set} onChange=${listing.reload} />`)}
      ${
        sets?.length === 0 &&
        html`
        <div class="card">
          <${Empty} icon="Layers" title="No migrations yet">Push a folder of them with <code>torpor migrate push</code>.<//>
        </div>`
      }
    <//>`;
}

/** @param {MigrationSet} set */
function titleOf({ app, match }) {
  return `${app}/${match}`;
}

/** @param {SetProps} props */
function Rollout({ set, onChange }) {
  let [verdict, tone] = STATES[set.state];
  if (set.failed && (set.state === "done" || set.state === "undone")) {
    verdict += ", with failures";
    tone = "warn";
  }
  return html`
    <section class="card rollout" aria-label=${titleOf(set)}>
      <div class="setting">
        <div>
          <h2 class="row"><code>${titleOf(set)}</code><${Badge} tone=${tone}>${verdict}<//></h2>
          <p>${sentence(set.detail)}</p>
        </div>
        <${Actions} set=${set} onChange=${onChange} />
      </div>
      <${Progress} set=${set} />
      ${set.ahead > 0 && html`<${Ahead} set=${set} />`}
      ${set.failed > 0 && html`<${Failures} key=${set.push + set.state} set=${set} />`}
      <${Applied} set=${set} />
    </section>`;
}

/**
 * Returns the migrations that the last push has added. A squash adds none, and cannot be undone.
 * @param {MigrationSet} set
 */
function pushedOf({ migrations, previous, first }) {
  return migrations.slice(Math.max(0, previous + 1 - first));
}

/**
 * Returns on how many databases an undo has failed. On the others, an older migration has.
 * @param {MigrationSet} set
 */
function unrestoredOf({ failed, failed_behind: behind = 0 }) {
  return failed - behind;
}

/**
 * Opens the dialog that undoes the push that `set` shows. The gateway rejects the request if another
 * push has landed meanwhile.
 * @param {MigrationSet} set
 */
function undo(set) {
  const { app, match, push } = set;
  const isRepeated = set.state === "undone";
  const names = isRepeated ? set.withdrawn : pushedOf(set);
  const effect = isRepeated
    ? `This push is withdrawn, but is still applied to ${counted(unrestoredOf(set) + set.ahead, "database")}. This tries again to restore those.`
    : `This withdraws ${counted(names.length, "migration")}, and restores each migrated database to its state just before, unless it was written to since.`;
  return prompt({
    title: `Undo the push to ${titleOf(set)}`,
    verb: "Undo",
    danger: true,
    type: titleOf(set),
    body: html`
      <p>${effect}</p>
      <div class="code"><pre>${visible(names.join("\n"), true)}</pre></div>
      <${Checkbox} name="force">Also restore the databases that were written to since. <b>That discards those writes.</b><//>`,
    async submit({ force }, intent) {
      const body = { app, match, push, force: !!force };
      const done = await admin.post("migration/undo", body, intent.key);
      toast(done.detail);
    },
  });
}

/** @param {SetProps} props */
function Actions({ set, onChange }) {
  const { app, match, push, state, failed, ahead } = set;

  /** @param {string} verb */
  async function order(verb, more = {}) {
    await report(admin.post(`migration/${verb}`, { app, match, push, ...more }));
    onChange();
  }

  async function undoClicked() {
    await undo(set);
    onChange();
  }

  const canUndo = !state.startsWith("undo") && pushedOf(set).length > 0;
  const unrestored = unrestoredOf(set);
  const canResume =
    state === "paused" ||
    (state === "done" && failed > 0) ||
    (state === "undone" && failed > unrestored);
  return html`
    <div class="row">
      ${canUndo && html`<${Button} icon="Undo2" onClick=${undoClicked}>Undo<//>`}
      ${state === "undone" && unrestored > 0 && html`<${Button} kind="primary" icon="Undo2" onClick=${undoClicked}>Finish the undo<//>`}
      ${state === "undone" && !unrestored && ahead > 0 && html`<${Button} icon="Undo2" onClick=${undoClicked}>Undo again<//>`}
      ${state === "rolling" && html`<${Button} icon="Pause" onClick=${() => order("pause")}>Pause<//>`}
      ${state === "paused" && failed > 0 && html`<${Button} onClick=${() => order("resume", { force: true })}>Resume past failures<//>`}
      ${canResume && html`<${Button} kind="primary" icon="Play" onClick=${() => order("resume")}>Resume<//>`}
    </div>`;
}

/** @param {{set: MigrationSet}} props */
function Progress({ set: { databases, current, ahead, failed, unknown } }) {
  const parts = [
    { tone: "good", text: "up to date", number: current },
    { tone: "calm", text: "ahead", number: ahead },
    { tone: "bad", text: "failed", number: failed },
    { tone: "plain", text: "remaining", number: databases - current - ahead - failed },
  ].filter(({ number }) => number > 0);
  return html`
    <div class="progress">
      <p><b>${count(current)}</b> of ${counted(databases, "database")}</p>
      <div role="progressbar" aria-label="Databases that are up to date" aria-valuemax=${databases} aria-valuenow=${current}>
        ${parts.map(({ tone, number }) => html`<i class=${tone} style=${{ flexGrow: number }}></i>`)}
      </div>
      <div class="row">
        ${parts.map(({ tone, text, number }) => html`<${Badge} tone=${tone}>${count(number)} ${text}<//>`)}
        ${unknown > 0 && html`<small>${count(unknown)} could not be read just now</small>`}
      </div>
    </div>`;
}

/** @param {{set: MigrationSet}} props */
function Ahead({ set: { ahead, ahead_names: names } }) {
  const more = ahead > PAGE ? ` and ${count(ahead - PAGE)} more` : "";
  return html`<div class="setting"><p>Ahead: ${names.slice(0, PAGE).join(", ")}${more}</p></div>`;
}

/** @param {{set: MigrationSet}} props */
function Failures({ set }) {
  const { app, match } = set;
  // Each page after the first begins after the last database of the page before it.
  const [cursors, setCursors] = useState(/** @type {string[]} */ ([]));
  const cursor = cursors.at(-1);
  const later = useLoad(
    async (signal) => (cursor ? admin.get("migration/list", { app, match, cursor }, signal) : {}),
    [cursor],
    POLL_MS,
  );
  /** @type {DatabaseError[]} */
  const failures = cursor ? (later.data?.items?.[0]?.failures ?? []) : set.failures;
  const rows = failures.slice(0, PAGE);
  const offset = PAGE * cursors.length;

  /** @param {number} next */
  function turn(next) {
    setCursors(next > offset ? [...cursors, rows[PAGE - 1].database] : cursors.slice(0, -1));
  }

  return html`
    ${cursor && html`<${Pending} of=${later} />`}
    <${FailureList} app=${app} rows=${rows} />
    ${
      (set.failed > PAGE || cursor) &&
      html`
      <${Below}>
        <${Pager} offset=${offset} shown=${rows.length} size=${PAGE} total=${count(set.failed)}
          more=${!later.loading && failures.length > PAGE} onPage=${turn} />
      <//>`
    }`;
}

/**
 * Lists the migrations of a set, newest first.
 * @param {{set: MigrationSet}} props
 */
function Applied({ set }) {
  const numbered = set.migrations.map((name, index) => ({ name, number: set.first + index }));
  const [rows, pager] = usePage(numbered.reverse(), PAGE);

  /** @param {{number: number}} migration */
  function appliedTo({ number }) {
    const schemas = set.schemas.filter((schema) => schema.number >= number);
    const having = schemas.reduce((total, schema) => total + schema.databases, set.ahead);
    return `${count(having)} of ${count(set.databases)}`;
  }

  /** @type {[string, (migration: {name: string, number: number}) => unknown, string][]} */
  const columns = [
    ["#", ({ number }) => number, "dim"],
    ["Migration", ({ name }) => visible(name), "mono fill"],
    ["Applied to", appliedTo, "number"],
  ];
  return html`
    <${List} label="Migrations" rows=${rows} columns=${columns} />
    ${numbered.length > PAGE && html`<${Below}>${pager}<//>`}`;
}
