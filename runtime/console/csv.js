// Saves a result as a CSV file for a spreadsheet.
import { cell } from "./sql.js";
import { counted, toast } from "./ui.js";

// Matches the places in a text at which a spreadsheet would begin a formula. A spreadsheet whose
// separator is the semicolon ignores our quotes, so a cell may also begin within a text.
const FORMULA = /^(?=[\t\r])|(?<=^|[;\t\r\n])(?=(?:"|[^\S\t\r\n])*[=+\-@＝＋－＠])/g;
const BYTE_ORDER_MARK = "\ufeff"; // Without it, Excel does not read the file as UTF-8.

/**
 * Returns the `text` of a CSV file with the rows of a response. NULL is an empty field, an empty
 * text is "", and a blob is in hex. A text or a name that would be a formula gets an apostrophe
 * first, because the formula could send other tenants' rows away. `escaped` counts those texts.
 * @param {string[]} names
 * @param {unknown[][]} rows
 */
export function csv(names, rows) {
  let escaped = 0;

  /** @param {unknown} value */
  function field(value) {
    const { type, text } = cell(value);
    if (type === "null") {
      return "";
    }
    const inert = type === "text" ? text.replace(FORMULA, "'") : text;
    if (inert !== text) {
      escaped += 1;
    }
    return /^$|[",;\t\r\n]/.test(inert) ? `"${inert.replaceAll('"', '""')}"` : inert;
  }

  // A row of one NULL would be a blank line, which readers drop.
  const lines = [names, ...rows].map((row) => row.map(field).join(",") || '""');
  return { text: `${BYTE_ORDER_MARK}${lines.join("\r\n")}\r\n`, escaped };
}

/**
 * Makes the browser save the rows, and says what the file has.
 * @param {string} file The name, without its extension.
 * @param {string[]} names
 * @param {unknown[][]} rows
 */
export function downloadCsv(file, names, rows) {
  const { text, escaped } = csv(names, rows);
  const anchor = document.createElement("a");
  anchor.href = URL.createObjectURL(new Blob([text]));
  anchor.download = `${file}.csv`;
  anchor.click();
  setTimeout(() => URL.revokeObjectURL(anchor.href), 60_000);
  if (escaped) {
    const reason = "so that no spreadsheet takes it for a formula";
    toast(`The file has an apostrophe added to ${counted(escaped, "text")}, ${reason}.`, "warn");
  }
}
