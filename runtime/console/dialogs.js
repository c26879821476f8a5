// Dialogs. The browser's own element traps the focus, closes on Escape, and gives the focus back.
import { Intent, RequestError } from "./api.js";
import { Field, valuesOf } from "./forms.js";
import { Button, Code, Notice, sentence } from "./ui.js";
import { html, render, useLayoutEffect, useRef, useState } from "./vendor/core.js";

/**
 * Opens a modal dialog with the CSS class `kind`, which shows `content(close)`. Resolves to the
 * value that was passed to `close`, or to undefined if the dialog was dismissed.
 * @param {string} label
 * @param {string} kind
 * @param {(close: (result?: any) => void) => any} content
 * @returns {Promise<any>}
 */
export function modal(label, kind, content) {
  const { promise, resolve } = Promise.withResolvers();
  const dialog = document.createElement("dialog");
  dialog.className = kind;
  dialog.ariaLabel = label;

  /** @param {unknown} [result] */
  function close(result) {
    removeEventListener("hashchange", dismiss);
    dialog.close();
    render(null, dialog);
    dialog.remove();
    resolve(result);
  }

  function dismiss() {
    close();
  }

  dialog.addEventListener("mousedown", (event) => {
    // A click beside a form must not discard what was typed. Any other dialog closes.
    if (event.target === dialog && !kind.startsWith("form")) {
      dismiss();
    }
  });
  dialog.addEventListener("close", dismiss);
  addEventListener("hashchange", dismiss);
  document.body.append(dialog);
  render(content(close), dialog);
  dialog.showModal();
  return promise;
}

/**
 * @typedef {object} FormOptions
 * @property {string} title
 * @property {unknown} body
 * @property {string} verb The text of the submit button.
 * @property {(values: Record<string, string>, intent: Intent) => unknown} submit Makes a request
 *   with the key of `intent`. If that fails, the dialog stays open and shows the error.
 * @property {boolean} [danger]
 * @property {string} [type] A text that the viewer must type to confirm.
 * @property {boolean} [repeats] The request takes no idempotency key, and acts each time.
 * @property {boolean} [off] Disables the submit button.
 */

/**
 * Opens a dialog with a form. Resolves to the result of `submit` (true if it has none), or to
 * undefined if the viewer cancels.
 * @param {FormOptions} options
 */
export function prompt(options) {
  return modal(options.title, "form", (close) => html`<${Form} close=${close} ...${options} />`);
}

/** @param {FormOptions & {close: (result?: unknown) => void}} props */
export function Form({ title, body, verb, danger, type, off, repeats, submit, close }) {
  const [intent] = useState(() => new Intent());
  const [busy, setBusy] = useState(false);
  const [error, setError] = useState(/** @type {Error | null} */ (null));
  const [typed, setTyped] = useState("");
  const form = useRef(/** @type {HTMLFormElement | null} */ (null));
  const isOff = busy || off || (type !== undefined && typed !== type);

  // While the request runs, Escape must not close the dialog and lose the response. That may hold a
  // new key, or the position that undoes a restore.
  useLayoutEffect(() => {
    form.current?.closest("dialog")?.setAttribute("closedby", busy ? "none" : "closerequest");
  }, [busy]);

  /** @param {SubmitEvent & {target: HTMLFormElement}} event */
  async function send(event) {
    event.preventDefault();
    if (isOff) {
      return;
    }
    const values = valuesOf(event.target);
    setBusy(true);
    setError(null);
    try {
      const result = await intent.attempt(() => submit(values, intent));
      close(result ?? true);
    } catch (caught) {
      setError(/** @type {Error} */ (caught));
      setBusy(false);
    }
  }

  const isUnknown = error instanceof RequestError && error.unknown;
  return html`
    <form ref=${form} onSubmit=${send} onClickCapture=${ignoreDoubleClick} aria-busy=${busy}>
      <h2>${title}</h2>
      ${body}
      ${type && html`<${Field} label=${`Type ${type} to confirm`} onText=${setTyped} />`}
      <footer>
        ${
          error &&
          html`
          <${Notice} tone="bad">
            ${sentence(error.message)}
            ${isUnknown && html`<p>It may have taken effect. ${!repeats && html` Select <b>${verb}</b> again to find out: it happens only once.`}</p>`}
          <//>`
        }
        <${Button} off=${busy} onClick=${() => close()}>Cancel<//>
        <${Button} type="submit" kind=${danger ? "danger" : "primary"} off=${isOff}>${verb}${busy && "…"}<//>
      </footer>
    </form>`;
}

/**
 * A double click that has opened a dialog must not press the button that appears below the pointer.
 * @param {MouseEvent & {target: Element}} event
 */
function ignoreDoubleClick(event) {
  if (event.detail > 1 && event.target.closest("footer button")) {
    event.preventDefault();
    event.stopPropagation();
  }
}

/**
 * Shows a new key or token in a dialog, from which the viewer must copy it.
 * @param {string} title
 * @param {string} secret
 * @param {string} [note]
 */
export function reveal(title, secret, note) {
  return modal(
    title,
    "form",
    (close) => html`
      <section>
        <h2>${title}</h2>
        <p>Copy it now. It is not shown again. ${note}</p><${Code} text=${secret} />
        <footer><${Button} kind="primary" onClick=${() => close()}>Done<//></footer>
      </section>`,
  );
}
