// The dialog that reviews one write, and reverts it.
import { RequestError } from "./api.js";
import { Changes, Counts, Preview } from "./changes.js";
import { Form, modal } from "./dialogs.js";
import { Pending, useLoad } from "./loading.js";
import { count, counted, Notice, sentence, toast } from "./ui.js";
import { html } from "./vendor/core.js";

/**
 * @import { Database, Intent } from "./api.js"
 * @import { TableCounts } from "./changes.js"
 * @typedef {{position: string, request: string, sql: string, tables: TableCounts}} Write
 */

/**
 * @param {Database} db
 * @param {Write} write
 */
export function review(db, write) {
  const title = `The write at ${write.position}`;
  return modal(title, "form large", (close) => {
    return html`<${Review} db=${db} write=${write} title=${title} close=${close} />`;
  });
}

/**
 * Resolves to {trial}, which is the response of a dry run of the revert. If the write cannot be
 * reverted, it resolves to {obstacle, changes} instead.
 * @param {Database} db
 * @param {Write} write
 * @param {AbortSignal} signal
 */
async function examine(db, { position, request }, signal) {
  const options = { exact: true, signal };
  const { changes, irreversible } = await db.get("history-rows", { position, request }, options);
  if (irreversible) {
    const advice = "To undo it with all later writes, restore the database to just before it.";
    return {
      changes,
      obstacle: `This write cannot be reverted, because ${irreversible}. ${advice}`,
    };
  }
  try {
    const body = { position, request, dry_run: true, skip_conflicts: true };
    const trial = await db.post("revert", body, options);
    if (!trial.preview) {
      return { changes, obstacle: "To revert a write here, finish the cluster's upgrade first." };
    }
    return { trial };
  } catch (error) {
    if (error instanceof RequestError && !error.temporary) {
      return { changes, obstacle: sentence(error.message) };
    }
    throw error;
  }
}

/** @param {{db: Database, write: Write, title: string, close: () => void}} props */
function Review({ db, write, title, close }) {
  const examined = useLoad((signal) => examine(db, write, signal), []);
  const { trial, obstacle, changes } = examined.data ?? {};
  const rows = Number(trial?.rows ?? 0);
  const skipped = Number(trial?.skipped_rows ?? 0);

  /**
   * @param {unknown} _values
   * @param {Intent} intent
   */
  async function submit(_values, intent) {
    const { position, request } = write;
    const body = { position, request, rows, skip_conflicts: skipped > 0 };
    try {
      const done = await db.post("revert", body, { once: intent.key });
      const leftOut = done.skipped_rows ? `, and left out ${count(done.skipped_rows)}` : "";
      toast(`Reverted ${counted(done.rows, "row")}${leftOut}`);
    } catch (error) {
      if (error instanceof RequestError && error.type === "conflict") {
        examined.reload();
      }
      throw error;
    }
  }

  const body = html`
    <div class="code"><pre>${write.sql}</pre></div>
    ${!trial && html`<${Counts} tables=${write.tables} />`}
    ${examined.loading ? html`<${Progress} db=${db} />` : html`<${Pending} of=${examined} />`}
    ${
      obstacle &&
      html`
      <${Changes} label="Changed rows" changes=${changes} headings=${["Before", "After"]} />
      <${Notice} tone="warn">${obstacle}<//>`
    }
    ${
      rows > 0 &&
      html`
      <p>A revert makes these changes, and <b>keeps all later writes</b>. It is a write itself, so you can revert it too.</p>
      <${Preview} ...${trial.preview} />`
    }
    ${trial && !rows && html`<p>A revert would change no row.</p>`}
    ${
      skipped > 0 &&
      html`
      <${Notice} tone="warn">
        Later writes are in the way of ${counted(skipped, "row")}, which a revert leaves out.
        ${trial.skipped.length < skipped && ` Only ${count(trial.skipped.length)} of them are listed.`}
      <//>
      <${Changes} label="Rows that are left out" changes=${trial.skipped} headings=${["Before the write", "Left out because it"]} />`
    }`;
  const verb = rows ? `Revert ${counted(rows, "row")}` : "Revert";
  return html`<${Form} title=${title} verb=${verb} off=${examined.loading || !rows} body=${body} submit=${submit} close=${close} />`;
}

/**
 * Shows the current step of a dry run, which takes about as long as the revert of a large write.
 * @param {{db: Database}} props
 */
function Progress({ db }) {
  const { data } = useLoad((signal) => db.get("revert-progress", {}, { signal }), [], 1000);
  return html`<p class="pending" role="status">${sentence(data?.doing || "finding the rows")}…</p>`;
}
