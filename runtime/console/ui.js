// The components and helpers that all pages share. Text reaches the page only as text nodes and
// attribute values, so it is never interpreted as HTML.
import { html, icons, render, useEffect, useId, useLayoutEffect, useRef, useState } from "./vendor/core.js";

// Addresses.

export function link(path, query = {}) {
  const given = new URLSearchParams(Object.entries(query).filter(([, value]) => value));
  return `#/${path}${given.size ? `?${given}` : ""}`;
}
export const linkTo = (db, page = "tables", query = {}) => link(`db/${db.app}/${db.name}/${page}`, query);
export const go = (address) => void (location.hash = address);

// Numbers and times.

export const count = (n) => Number(n).toLocaleString("en-US");
export const counted = (n, noun) => `${count(n)} ${noun}${Number(n) === 1 ? "" : "s"}`;
export const sentence = (text) => text.replace(/^[a-z]+(?= |$)/, (word) => word[0].toUpperCase() + word.slice(1));

export function bytes(n) {
  if (n == null) return "–";
  const power = Math.min(4, Math.floor(Math.log2(n || 1) / 10));
  const scaled = n / 1024 ** power;
  return `${+scaled.toFixed(scaled < 100 ? 1 : 0)} ${["B", "KiB", "MiB", "GiB", "TiB"][power]}`;
}

export function span(seconds) {
  const [size, unit] = [[86400, "d"], [3600, "h"], [60, "min"]].find(([size]) => seconds >= size) ?? [1, "s"];
  return `${Math.floor(seconds / size)} ${unit}`;
}
export const ago = (seconds) => (seconds < 5 ? "just now" : `${span(seconds)} ago`);
export const since = (unix) => (unix ? ago(Date.now() / 1000 - unix) : "–");
export const moment = (unix) => new Date(unix * 1000).toLocaleString([], { dateStyle: "medium", timeStyle: "medium" });

// Elements.

export const Icon = ({ name }) => html`
  <svg class="icon" viewBox="0 0 24 24" aria-hidden="true">
    ${icons[name].map(([tag, attributes]) => html`<${tag} ...${attributes} />`)}
  </svg>`;

/**
 * A button, or a link if it has `href`. `label` is the tooltip and accessible name, which a button
 * with only an icon needs. `off` disables the button, but lets it keep the focus.
 */
export function Button({ icon, kind = "", label, off, onClick, children, ...rest }) {
  return html`
    <${rest.href ? "a" : "button"} type=${rest.href ? undefined : "button"} class="button ${kind} ${children ? "" : "square"}"
      aria-label=${label} title=${label} aria-disabled=${off ? "true" : undefined}
      onClick=${off ? (event) => event.preventDefault() : onClick} ...${rest}>
      ${icon && html`<${Icon} name=${icon} />`}${children}
    <//>`;
}

/** A small coloured label. `tone` chooses the colour: good, calm, warn, bad or plain. */
export const Badge = ({ tone = "plain", children }) => html`<span class="badge ${tone}">${children}</span>`;

export const Notice = ({ tone = "plain", action, children }) => html`
  <div class="notice ${tone}" role=${tone === "bad" ? "alert" : "status"}>
    <${Icon} name=${{ bad: "CircleAlert", warn: "TriangleAlert", good: "Check", calm: "History" }[tone] ?? "Info"} />
    <div>${children}</div>${action}
  </div>`;

export const Failure = ({ error }) => error && html`<${Notice} tone="bad">${sentence(error.message)}<//>`;

/**
 * The placeholder for `of`, a result of `useLoad`. It shows "Loading…", the error, or an offer to
 * wake the database. It shows nothing once the data has loaded without an error.
 */
export function Pending({ of }) {
  const [waking, setWaking] = useState(false);
  if (!of.error) return !of.data && html`<p class="pending" role="status">Loading…</p>`;
  if (!of.error.wake) return html`<${Failure} error=${of.error} />`;
  const wake = () => (setWaking(true), of.error.wake().then(of.reload, (error) => toast(error.message, "bad")).then(() => setWaking(false)));
  return html`
    <${Empty} icon="Moon" title="This database must wake to be read" action=${html`<${Button} kind="primary" icon="Sun" off=${waking} onClick=${wake}>Wake it<//>`}>
      It has a pending migration, or did not hibernate cleanly.
    <//>`;
}

export const Empty = ({ icon, title, action, children }) => html`
  <div class="empty"><${Icon} name=${icon} /><h2>${title}</h2>${children && html`<p>${children}</p>`}${action}</div>`;

export const Page = ({ title, about, actions, children }) => html`
  <div class="page">
    <header><div><h1>${title}</h1>${about && html`<p>${about}</p>`}</div><div class="row">${actions}</div></header>
    ${children}
  </div>`;

export const Stats = ({ of }) => html`
  <dl class="stats card">
    ${of.map(([label, value, note]) => html`<div><dt>${label}</dt><dd>${value}${note && html`<small>${note}</small>`}</dd></div>`)}
  </dl>`;

export const Search = ({ label, value, onInput }) => html`
  <label class="search"><${Icon} name="Search" />
    <input type="search" aria-label=${label} placeholder=${label} value=${value} spellcheck=${false}
      onInput=${(event) => onInput(event.target.value)} />
  </label>`;

/**
 * Shows which rows are on the page, with buttons for the previous and the next page. `total` is the
 * number of all rows, or a text such as "100,000+" if only a lower bound is known.
 */
export const Pager = ({ offset, shown, size, more, total, onPage }) => html`
  <div class="pager">
    <span role="status">${shown ? `${count(offset + 1)}–${count(offset + shown)}` : "0"}${total !== undefined && ` of ${total}`}</span>
    <${Button} icon="ChevronLeft" label="Previous page" off=${!offset} onClick=${() => onPage(Math.max(0, offset - size))} />
    <${Button} icon="ChevronRight" label="Next page" off=${!more} onClick=${() => onPage(offset + size)} />
  </div>`;

/**
 * A hook that splits the array `all` into pages of `size` rows. Returns [rows of the current page,
 * pager element, offset]. It goes back to the first page when `reset` changes.
 */
export function usePage(all, size, reset) {
  const [[from, wanted], set] = useState([reset, 0]);
  const offset = from === reset && wanted < all.length ? wanted : 0;
  const rows = all.slice(offset, offset + size);
  const pager = html`<${Pager} offset=${offset} shown=${rows.length} size=${size} total=${count(all.length)}
    more=${offset + size < all.length} onPage=${(next) => set([reset, next])} />`;
  return [rows, pager, offset];
}

/**
 * A table of `rows`. Each of `columns` is [heading, function that renders a row's cell, CSS class].
 * The class `wide` hides a column on a phone.
 */
export const List = ({ label, columns, rows, id }) => html`
  <div class="scroll">
    <table class="list" aria-label=${label}>
      <thead><tr>${columns.map(([heading, , kind]) => html`<th class=${kind}>${heading}</th>`)}</tr></thead>
      <tbody>
        ${rows.map((row) => html`<tr key=${id?.(row)}>${columns.map(([, cell, kind]) => html`<td class=${kind}>${cell(row)}</td>`)}</tr>`)}
      </tbody>
    </table>
  </div>`;

export function Copy({ text, label = "Copy" }) {
  const [done, setDone] = useState(false);
  useEffect(() => {
    const timer = setTimeout(setDone, 1500, false);
    return () => clearTimeout(timer);
  }, [done]);
  // A browser has no clipboard for a page without TLS.
  return navigator.clipboard && html`<${Button} kind="quiet" icon=${done ? "Check" : "Copy"} label=${label}
    onClick=${() => navigator.clipboard.writeText(text).then(() => setDone(true))} />`;
}

export const Code = ({ text }) => html`<div class="code"><pre>${text}</pre><${Copy} text=${text} /></div>`;

/**
 * A labelled input of a form. With `options`, which are [value, label] pairs, it is a select
 * element.
 */
export function Field({ label, hint, options, ...rest }) {
  const id = useId();
  return html`
    <div class="field">
      <label for=${id}>${label}</label>
      ${options
        ? html`<select id=${id} ...${rest}>${options.map(([value, text]) => html`<option value=${value}>${text}</option>`)}</select>`
        : html`<input id=${id} autocomplete="off" autocapitalize="off" spellcheck=${false} ...${rest} />`}
      ${hint && html`<small>${hint}</small>`}
    </div>`;
}

/** Makes the browser save `text` as a file with this name. */
export function download(name, text) {
  const href = URL.createObjectURL(new Blob([text]));
  Object.assign(document.createElement("a"), { href, download: name }).click();
  setTimeout(() => URL.revokeObjectURL(href), 60_000);
}

// Dialogs. The browser's own element traps the focus, closes on Escape, and gives the focus back.

/**
 * Opens a modal dialog with the CSS class `kind`, which shows `content(close)`. Resolves to the
 * value that was passed to `close`, or to undefined if the dialog was dismissed.
 */
export function modal(label, kind, content) {
  return new Promise((resolve) => {
    const dialog = document.body.appendChild(Object.assign(document.createElement("dialog"), { className: kind }));
    let result;
    const close = (value) => ((result = value), dialog.close());
    const leave = () => dialog.close();
    dialog.setAttribute("aria-label", label);
    if (!kind.startsWith("form")) {
      // A click beside a form must not discard what was typed. Any other dialog closes.
      dialog.addEventListener("mousedown", (event) => {
        if (event.target === dialog) {
          leave();
        }
      });
    }
    dialog.onclose = () => (removeEventListener("hashchange", leave), render(null, dialog), dialog.remove(), resolve(result));
    addEventListener("hashchange", leave);
    render(content(close), dialog);
    dialog.showModal();
  });
}

/**
 * Opens a dialog with a form, whose `submit(values)` makes a request. If that fails, the dialog
 * stays open and shows the error. Resolves to the result of `submit` (true if it has none), or to
 * undefined if the viewer cancels.
 * `type` is a text that the viewer must type to confirm. `off` disables the submit button, and
 * `large` makes room for a table.
 */
export const prompt = (options) => modal(options.title, options.large ? "form large" : "form", (close) => html`<${Form} close=${close} ...${options} />`);

function Form({ title, body, verb, danger, type, off, submit, close }) {
  const [{ busy, error }, setState] = useState({});
  const [typed, setTyped] = useState("");
  const form = useRef();
  // While the request runs, Escape must not close the dialog and lose the response. That may hold a
  // new key, or the position that undoes a restore.
  useLayoutEffect(() => void (form.current.parentNode.oncancel = () => !busy), [busy]);
  async function send(event) {
    event.preventDefault();
    setState({ busy: true });
    try {
      close((await submit(Object.fromEntries(new FormData(event.target)))) ?? true);
    } catch (error) {
      setState({ error });
    }
  }
  return html`
    <form ref=${form} onSubmit=${send} aria-busy=${!!busy}>
      <h2>${title}</h2>
      ${body}
      ${type && html`<${Field} label=${`Type ${type} to confirm`} onInput=${(event) => setTyped(event.target.value)} />`}
      ${error && html`<${Notice} tone="bad">${sentence(error.message)}${error.unknown && " It may have taken effect."}<//>`}
      <footer>
        <${Button} off=${busy} onClick=${() => close()}>Cancel<//>
        <${Button} type="submit" kind=${danger ? "danger" : "primary"} off=${busy || off || (type && typed !== type)}>${verb}${busy && "…"}<//>
      </footer>
    </form>`;
}

/** Shows a new key or token in a dialog, from which the viewer must copy it. */
export const reveal = (title, secret, note) =>
  modal(title, "form", (close) => html`
    <section>
      <h2>${title}</h2><p>Copy it now. It is not shown again. ${note}</p><${Code} text=${secret} />
      <footer><${Button} kind="primary" onClick=${() => close()}>Done<//></footer>
    </section>`);

let toastTimer;
export function toast(text, tone = "good") {
  const place = document.getElementById("toast");
  render(html`<${Notice} tone=${tone}>${sentence(text)}<//>`, place);
  clearTimeout(toastTimer);
  toastTimer = setTimeout(() => render(null, place), 6000);
}

/** Shows the outcome of a request in a toast: the response's `detail`, or the error. */
export const report = (request) => request.then(({ detail }) => toast(detail), (error) => toast(error.message, "bad"));
