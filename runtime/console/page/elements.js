// Makes elements, and changes on the page only what differs, so that the focus and a selection of
// text outlast each refresh. What a node says only ever becomes text, never markup.

export const $ = (id) => document.getElementById(id);

export function h(tag, { share, ...attributes } = {}, ...children) {
  const element = document.createElement(tag);
  for (const [name, value] of Object.entries(attributes)) {
    if (value !== false) element.setAttribute(name, value);
  }
  if (share !== undefined) element.style.setProperty("--share", `${100 * Math.min(1, share)}%`);
  element.append(...children.flat().filter(Boolean));
  return element;
}

/** Let `parent` have these children. */
export function show(parent, children) {
  const old = [...parent.childNodes];
  children.forEach((child, at) => (old[at] ? update(old[at], child) : parent.append(child)));
  for (const surplus of old.slice(children.length)) surplus.remove();
}

export const say = (id, text) => show($(id), [new Text(text)]);

function update(old, fresh) {
  if (old.isEqualNode(fresh)) return;
  if (old instanceof Text || old.nodeName !== fresh.nodeName) return old.replaceWith(fresh);
  for (const name of old.getAttributeNames()) {
    if (!fresh.hasAttribute(name)) old.removeAttribute(name);
  }
  for (const { name, value } of fresh.attributes) {
    if (name === "style") old.style.cssText = value; // the page's policy forbids the attribute
    else old.setAttribute(name, value);
  }
  show(old, [...fresh.childNodes]);
}

export const badge = (kind, text) => h("span", { class: `badge ${kind}` }, text);
export const faint = (text) => h("span", { class: "faint" }, text);
export const line = (...parts) => h("div", { class: "line" }, parts);

export function bars(values, what) {
  const most = Math.max(...values);
  const each = values.map((value) => h("i", { share: value / (most || 1), title: value }));
  return h("div", { class: "bars", role: "img", "aria-label": `${what}: at most ${most}` }, each);
}
