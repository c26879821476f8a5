// The page "Migrations": shows how far the rollout of each migration set has come.
import { admin, useLoad } from "./api.js";
import { visible } from "./grid.js";
import { Badge, Button, count, counted, Empty, linkTo, List, Page, Pending, prompt, report, sentence, toast, usePage } from "./ui.js";
import { html } from "./vendor/core.js";

const LISTED = 100; // The maximum number of failures that a response lists.
const STATES = {
  rolling: ["Rolling out", "calm"],
  paused: ["Paused", "warn"],
  done: ["Done", "good"],
  undoing: ["Undoing", "warn"],
  undone: ["Undone", "plain"],
};

export function Migrations() {
  const sets = useLoad((signal) => admin.get("migration/list", {}, signal), [], 2000);
  return html`
    <${Page} title="Migrations" about="Each tenant's schema. A hibernating database migrates when it is next used.">
      <${Pending} of=${sets} />
      ${sets.data?.items.map((set) => html`<${Rollout} key=${`${set.app}/${set.match}`} set=${set} onChange=${sets.reload} />`)}
      ${sets.data?.items.length === 0 && html`
        <div class="card">
          <${Empty} icon="Layers" title="No migrations yet">Push a folder of them: <code>torpor migrate push DIR --match 'shop/t-*'</code><//>
        </div>`}
    <//>`;
}

function Rollout({ set, onChange }) {
  const { app, match, state, migrations, databases, current, failures } = set;
  const [verdict, tone] = state === "done" && failures.length ? ["Done, with failures", "warn"] : STATES[state];
  const title = `${app}/${match}`;
  const order = (verb) => report(admin.post(`migration/${verb}`, { app, match })).then(onChange);
  const undo = () => prompt({
    title: `Undo the last push to ${title}`,
    verb: "Undo",
    danger: true,
    type: title,
    body: html`<p>Each database that this push has migrated is restored to its state just before the migration, unless it has been written to since.</p>`,
    submit: () => admin.post("migration/undo", { app, match }),
  }).then((done) => done && (toast(done.detail), onChange()));
  const parts = [
    ["good", "up to date", current],
    ["bad", failures.length < LISTED ? "failed" : "or more failed", failures.length],
    ["plain", "remaining", databases - current - failures.length],
  ].filter(([, , n]) => n);
  const [failed, pager] = usePage(failures, 10);
  const having = (number) => set.schemas.reduce((total, one) => total + (one.number >= number ? one.databases : 0), 0);
  const newest = migrations.map((name, at) => [at + set.first, name]).reverse().slice(0, 10);
  return html`
    <section class="card rollout" aria-label=${title}>
      <div class="setting">
        <div><h2 class="row"><code>${title}</code><${Badge} tone=${tone}>${verdict}<//></h2><p>${sentence(set.detail)}</p></div>
        <div class="row">
          ${!state.startsWith("undo") && html`<${Button} icon="Undo2" onClick=${undo}>Undo<//>`}
          ${state === "rolling" && html`<${Button} icon="Pause" onClick=${() => order("pause")}>Pause<//>`}
          ${state === "paused" && html`<${Button} kind="primary" icon="Play" onClick=${() => order("resume")}>Resume<//>`}
        </div>
      </div>
      <div class="progress">
        <p><b>${count(current)}</b> of ${counted(databases, "database")}</p>
        <div role="progressbar" aria-label="Databases that are up to date" aria-valuemax=${databases} aria-valuenow=${current}>
          ${parts.map(([tone, , n]) => html`<i class=${tone} style=${{ flexGrow: n }}></i>`)}
        </div>
        <div class="row">
          ${parts.map(([tone, text, n]) => html`<${Badge} tone=${tone}>${count(n)} ${text}<//>`)}
          ${set.unknown > 0 && html`<small>${count(set.unknown)} could not be read just now</small>`}
        </div>
      </div>
      ${failures.length > 0 && html`
        <${List} label="Failures" rows=${failed} columns=${[
          ["Failed", ({ database }) => html`<a href=${linkTo({ app, name: database })}>${database}</a>`],
          ["Error", ({ error }) => html`<pre>${visible(error, true)}</pre>`, "fill"],
        ]} />`}
      ${failed.length < failures.length && html`<div class="toolbar"><span class="grow"></span>${pager}</div>`}
      <${List} label="Migrations" rows=${newest} columns=${[
        ["#", ([number]) => number, "dim"],
        [migrations.length > newest.length ? `The newest ${newest.length} migrations` : "Migration", ([, name]) => visible(name), "mono fill"],
        ["Applied to", ([number]) => `${count(having(number))} of ${count(databases)}`, "number"],
      ]} />
    </section>`;
}
