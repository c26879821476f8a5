// Shows what became of the statements that the SQL editor has sent.
import { RequestError } from "./api.js";
import { Preview } from "./changes.js";
import { downloadCsv } from "./csv.js";
import { Result } from "./grid.js";
import { counted, Empty, Icon, Notice, sentence } from "./ui.js";
import { html, useState } from "./vendor/core.js";

/**
 * @typedef {{columns?: string[], types?: string[], rows?: unknown[][],
 *   rows_affected?: {value: string}}} StatementResult
 * @typedef {StatementResult & {results?: StatementResult[], asleep?: boolean,
 *   repeated?: boolean}} Response
 */

/**
 * @param {{running?: boolean, error?: Error, dry?: boolean, preview?: object, response?: Response,
 *   sql: string, ms: number, file: string}} props
 */
export function Outcome({ running, error, dry, preview, response, ...rest }) {
  if (running) {
    return html`<p class="pending" role="status">Running…</p>`;
  }
  if (error) {
    return html`
      <div class="padded">
        <${Notice} tone="bad">${sentence(error.message)}<p>${consequenceOf(error, dry)}</p><//>
      </div>`;
  }
  if (preview) {
    return html`
      <div class="padded" id="preview">
        <${Notice}>This was a dry run, so nothing was changed.<//>
        <${Preview} ...${preview} />
      </div>`;
  }
  if (response) {
    return html`<${Results} response=${response} ...${rest} />`;
  }
  return html`
    <${Empty} icon="SquareTerminal" title="Run a statement">
      If text is selected, only that text runs. A read does not wake the database.
    <//>`;
}

/**
 * The error of a script says itself which of its statements are committed.
 * @param {Error} error
 * @param {boolean} [dry]
 */
function consequenceOf(error, dry) {
  if (dry) {
    return "This was a dry run, so nothing was changed.";
  }
  if (error instanceof RequestError && error.unknown) {
    return "A write may have taken effect. Run the same text again to find out: it happens only once.";
  }
  return "";
}

/** @param {StatementResult} result */
function changedBy(result) {
  return Number(result.rows_affected?.value ?? 0);
}

/** @param {StatementResult} result */
function described(result) {
  if (result.columns?.length) {
    return counted(result.rows?.length, "row");
  }
  return changedBy(result) ? `${counted(changedBy(result), "row")} changed` : "done";
}

/** @param {{response: Response, sql: string, ms: number, file: string}} props */
function Results({ response, sql, ms, file }) {
  const results = response.results ?? [response];
  const lastWithRows = results.findLastIndex((result) => result.columns?.length);
  const [chosen, setChosen] = useState(lastWithRows < 0 ? results.length - 1 : lastWithRows);
  const { columns: names = [], types = [], rows = [] } = results[chosen];
  const columns = names.map((name, index) => ({ name, type: types[index] }));

  const summary = [];
  if (columns.length) {
    summary.push(counted(rows.length, "row"));
  }
  if (results.some((result) => result.rows_affected)) {
    const changed = results.reduce((total, result) => total + changedBy(result), 0);
    // A statement reports its rows even if a later one rolls them back.
    const mayRollBack = changed > 0 && results.length > 1 && /\brollback\b/i.test(sql);
    const proviso = mayRollBack ? ", including any that a ROLLBACK has undone" : "";
    summary.push(`${counted(changed, "row")} changed${proviso}`);
  }
  summary.push(`${ms} ms`);
  if (response.asleep) {
    summary.push("read without waking");
  }
  if (response.repeated) {
    summary.push("the result of the earlier attempt");
  }

  /** @param {{target: HTMLSelectElement}} event */
  function statementChosen({ target }) {
    setChosen(target.selectedIndex);
  }

  return html`
    <${Result} key=${chosen} columns=${columns} rows=${rows} onDownload=${() => downloadCsv(file, names, rows)}>
      ${
        results.length > 1 &&
        html`
        <select aria-label="Statement" value=${chosen} onChange=${statementChosen}>
          ${results.map(
            (result, index) => html`
            <option value=${index}>Statement ${index + 1} of ${results.length}: ${described(result)}</option>`,
          )}
        </select>`
      }
      <span class="done" id="summary" role="status"><${Icon} name="Check" />${summary.join(" · ")}</span>
    <//>`;
}
