// @ts-nocheck
// The components and helpers that all pages share. Text reaches the page only as text nodes and
// attribute values, so it is never interpreted as HTML.
import { html, icons, render, useEffect, useState } from "./vendor/core.js";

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

export const Failure = ({ error, action }) => error && html`<${Notice} tone="bad" action=${action}>${sentence(error.message)}<//>`;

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

/** The bar below a list, which holds its pager. */
export function Below({ children }) {
  return html`<div class="toolbar below"><span class="grow"></span>${children}</div>`;
}

/**
 * A hook that splits the array `all` into pages of `size` rows. Returns [rows of the current page,
 * pager element, offset]. It goes back to the first page when `reset` changes.
 * @template T
 * @param {T[]} all
 * @returns {[T[], unknown, number]}
 */
export function usePage(all, size, reset = "") {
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

let toastTimer;
export function toast(text, tone = "good") {
  const place = document.getElementById("toast");
  render(html`<${Notice} tone=${tone}>${sentence(text)}<//>`, place);
  clearTimeout(toastTimer);
  toastTimer = setTimeout(() => render(null, place), 6000);
}

/** Shows the outcome of a request in a toast: the response's `detail`, or the error. */
export const report = (request) => request.then(({ detail }) => toast(detail), (error) => toast(error.message, "bad"));
