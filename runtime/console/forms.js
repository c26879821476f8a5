// The inputs of forms, and the checks of what is typed into them. A check returns what is wrong with
// a text, or "". The gateway checks everything again, but words its errors for programmers.
import { admin } from "./api.js";
import { useLoad } from "./loading.js";
import { count } from "./ui.js";
import { html, useId, useLayoutEffect, useRef, useState } from "./vendor/core.js";

/** @typedef {(text: string) => string} Check */

const LONGEST_TEXT = 63; // The limit of all names and patterns.

/** @type {Check} */
export function checkLength(text) {
  return [...text].length > LONGEST_TEXT ? `Use at most ${LONGEST_TEXT} characters.` : "";
}

/**
 * Checks the name of an application or of a database.
 * @type {Check}
 */
export function checkName(text) {
  if (!/^[a-z0-9]([a-z0-9_-]*[a-z0-9])?$/.test(text)) {
    return "Use lower-case letters, digits, - and _, with a letter or digit at both ends.";
  }
  return checkLength(text);
}

/**
 * Returns a check for a whole number from `least` on.
 * @param {number} least
 * @returns {Check}
 */
export function checkCount(least, most = 2 ** 31 - 1) {
  return (text) => {
    const fits = /^\d+$/.test(text) && least <= Number(text) && Number(text) <= most;
    return fits ? "" : `Enter a whole number from ${least} to ${count(most)}.`;
  };
}

/**
 * Returns the texts of a form's fields, by their names.
 * @param {HTMLFormElement} form
 */
export function valuesOf(form) {
  return /** @type {Record<string, string>} */ (Object.fromEntries(new FormData(form)));
}

/**
 * A hook that keeps the form of an input from being submitted while there is a `problem`. Returns
 * the ref for that input.
 * @param {string} problem
 */
export function useValidity(problem) {
  const input = useRef(/** @type {HTMLInputElement | null} */ (null));
  useLayoutEffect(() => input.current?.setCustomValidity(problem));
  return input;
}

/**
 * A labelled text input. `initial` is its text until the viewer types. An empty text is not checked.
 * @param {{label: string, hint?: unknown, initial?: string, check?: Check,
 *   onText?: (text: string) => void}} props
 */
export function Field({ label, hint, initial = "", check, onText, ...attributes }) {
  const id = useId();
  const [typed, setTyped] = useState(/** @type {string | null} */ (null));
  const text = typed ?? initial;
  const problem = text && check ? check(text) : "";
  const input = useValidity(problem);

  /** @param {{target: HTMLInputElement}} event */
  function changed({ target }) {
    setTyped(target.value);
    onText?.(target.value);
  }

  return html`
    <div class="field">
      <label for=${id}>${label}</label>
      <input id=${id} ref=${input} value=${text} onInput=${changed} aria-invalid=${!!problem}
        autocomplete="off" autocapitalize="off" spellcheck=${false} ...${attributes} />
      ${(problem || hint) && html`<small class=${problem ? "bad" : ""} aria-live="polite">${problem || hint}</small>`}
    </div>`;
}

/**
 * A labelled select element. `options` are [value, label] pairs.
 * @param {{label: string, options: [string | number, string][]}} props
 */
export function Choice({ label, options, ...attributes }) {
  const id = useId();
  return html`
    <div class="field">
      <label for=${id}>${label}</label>
      <select id=${id} ...${attributes}>
        ${options.map(([value, text]) => html`<option value=${value}>${text}</option>`)}
      </select>
    </div>`;
}

/** @param {{children: unknown}} props */
export function Checkbox({ children, ...attributes }) {
  return html`<label class="check"><input type="checkbox" ...${attributes} /><span>${children}</span></label>`;
}

/**
 * The field "Application" of an operator. It suggests the existing applications, and begins with
 * `initial`, or else with the one that has the most databases.
 * @param {{initial?: string}} props
 */
export function AppField({ initial }) {
  const id = useId();
  const listing = useLoad((signal) => admin.get("app/list", {}, signal), []);
  /** @type {{app: string, databases: number}[]} */
  const apps = listing.data?.items ?? [];
  const [largest] = apps.toSorted((a, b) => b.databases - a.databases);
  const suggested = listing.loading ? "" : (largest?.app ?? "myapp");
  return html`
    <${Field} label="Application" name="app" initial=${initial || suggested} check=${checkName} list=${id} required />
    <datalist id=${id}>${apps.map(({ app }) => html`<option value=${app} />`)}</datalist>`;
}
