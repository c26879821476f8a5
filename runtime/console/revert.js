// Shows the rows that a write has changed or a dry run would change, and the dialog that reverts a
// write.
import { useLoad } from "./api.js";
import { brief, visible } from "./grid.js";
import { cell, PREVIEW } from "./sql.js";
import { count, counted, List, Notice, prompt, sentence, usePage } from "./ui.js";
import { html, useRef } from "./vendor/core.js";

const SIGNS = [["inserted", "+", "good"], ["updated", "~", "warn"], ["deleted", "−", "bad"]];

/** Shows how many rows a write has inserted, updated and deleted in each table. */
export const Counts = ({ write }) => html`
  <div class="counts">
    ${Object.entries(write.tables ?? {}).map(([table, counts]) => html`
      <span>${visible(table)}${SIGNS.map(([what, sign, tone]) => counts[what] > 0 && html` <b class=${tone} title=${what}>${sign}${count(counts[what])}</b>`)}</span>`)}
    ${write.schema ? html`<i>schema</i>` : write.tables && !Object.keys(write.tables).length && html`<i>none</i>`}
  </div>`;

/**
 * Converts a number from a response that `parse` has decoded, where it is an object, to a plain
 * number.
 */
const number = (parsed) => +parsed.value;

/**
 * Opens a dialog with the rows that a write has changed, and offers to revert it. `which` is
 * {position, request}, and `sql` is the text of the write's statements. Resolves to the counts
 * {rows, skipped} if the viewer has reverted the write.
 */
export async function inspect(db, which, sql) {
  const { changes, irreversible } = await db.writtenRows(which);
  const unlisted = changes.some((one) => one.op === "reload");
  // For a large write, a dry run would take about as long as the revert. So it is skipped, and only
  // the revert itself reports the conflicts.
  const trial = irreversible || unlisted ? {} : await db.revert({ ...which, dry_run: true, skip_conflicts: true }).catch((error) => ({ error }));
  const obstacle = irreversible
    ? `This write cannot be reverted, because ${irreversible}. To undo it with all later writes, restore the database to just before it.`
    : trial.error && sentence(trial.error.message);
  const skipped = trial.skipped ?? [];
  return prompt({
    title: `The write at ${which.position}`,
    verb: trial.rows ? `Revert ${counted(number(trial.rows), "row")}` : "Revert",
    large: true,
    off: !!obstacle || (skipped.length > 0 && !number(trial.rows)),
    body: html`
      <div class="code"><pre>${sql}</pre></div>
      ${!skipped.length && html`<${Changes} changes=${changes} />`}
      ${obstacle
        ? html`<${Notice} tone="warn">${obstacle}<//>`
        : html`<p>A revert puts the rows back, and <b>keeps all later writes</b>. It is a write itself, so you can revert it too.</p>`}
      ${skipped.length > 0 && html`
        <${Notice} tone="warn">Later writes are in the way of ${counted(number(trial.skipped_rows), "row")}, which a revert leaves out.<//>
        <${Changes} changes=${skipped} />`}
      ${unlisted && !obstacle && html`
        <label class="row"><input type="checkbox" name="skip" /><span>Leave out the rows that later writes are in the way of</span></label>
        <${Progress} db=${db} />`}`,
    submit: ({ skip }) => db.revert({ ...which, skip_conflicts: !!skip || skipped.length > 0 }).then(async (done) => {
      if (skip && done.skipped.length) {
        await prompt({ title: `${counted(number(done.skipped_rows), "row")} left out`, verb: "Done", large: true, body: html`<${Changes} changes=${done.skipped} />`, submit() {} });
      }
      return { rows: number(done.rows), skipped: number(done.skipped_rows) };
    }),
  });
}

/**
 * Shows the current step of a revert, which it polls while the surrounding form is being submitted.
 */
function Progress({ db }) {
  const place = useRef();
  const { data } = useLoad((signal) => (place.current?.closest("form").ariaBusy === "true" ? db.get("revert-progress", {}, signal) : {}), [], 1000);
  return html`<p ref=${place} role="status">${data?.doing && sentence(data.doing)}</p>`;
}

/** Shows the rows that a dry run would have changed, and their counts by table. */
export function Preview({ changes, tables, schema }) {
  const counts = Object.entries(tables).map(([table, rows]) => [table, Object.fromEntries(SIGNS.map(([what]) => [what, number(rows[what])]))]);
  return html`
    <div class="padded" id="preview">
      <${Notice}>This was a dry run, so nothing was changed.<//>
      <${Counts} write=${{ tables: Object.fromEntries(counts), schema }} />
      <${Changes} changes=${changes} />
    </div>`;
}

function Changes({ changes }) {
  const listed = changes.filter((one) => one.op !== "reload");
  const unlisted = changes.filter((one) => one.op === "reload" && one.table).map((one) => visible(one.table));
  const [rows, pager] = usePage(listed, 6);
  const last = listed[0]?.cause ? ["Left out because it", (one) => visible(one.cause)] : ["After", (one) => values(one.row, one.key), "values"];
  return html`
    ${unlisted.length > 0 && html`<p>The rows of ${unlisted.join(", ")} are too many, or cannot be listed.</p>`}
    ${listed.length > 0 && html`<div class="card">
      <${List} label="Changed rows" rows=${rows} columns=${[
        ["Change", (one) => one.op],
        ["Table", (one) => visible(one.table), "mono"],
        ["Key", (one) => values(one.key), "values"],
        ["Before", (one) => values(one.old, one.key), "values"],
        last,
      ]} />
      ${listed.length > rows.length && html`<div class="toolbar below"><span class="grow"></span>${pager}</div>`}
    </div>`}`;
}

/** Renders the column names and values of a row, except for the columns that `key` has. */
const values = (row, key = {}) => Object.entries(row ?? {}).filter(([name]) => !Object.hasOwn(key, name)).map(([name, value]) => {
  const one = cell(value, PREVIEW);
  return html`<span><i>${visible(name)}</i> <span class=${one.type}>${brief(one)}</span></span> `;
});
