// The page "API keys", and the fields that the forms of keys and tokens share.
import { admin, allPages, viewer } from "./api.js";
import { prompt, reveal } from "./dialogs.js";
import { AppField, checkCount, checkLength, Choice, Field } from "./forms.js";
import { visible } from "./grid.js";
import { Pending, useLoad } from "./loading.js";
import { Badge, Button, counted, Empty, List, moment, Page, Search, toast, usePage } from "./ui.js";
import { html, useState } from "./vendor/core.js";

/**
 * @typedef {{id: string, name: string, app: string, scope: string, databases: string,
 *   expires: number, row_limit: number, revoked: boolean}} Key
 */

const DAY = 86400;
/** @type {[number, string][]} */
const LIFETIMES = [
  [30 * DAY, "30 days"],
  [DAY, "1 day"],
  [365 * DAY, "1 year"],
  [0, "Never"],
];
export const SCOPES = [
  ["write", "Read and write"],
  ["read", "Read only"],
];

export function RowLimit() {
  const hint =
    "The most rows that one transaction may change. It also forbids changes of the schema.";
  return html`<${Field} label="Row limit" name="row_limit" inputmode="numeric" placeholder="None" check=${checkCount(1)} hint=${hint} />`;
}

/**
 * The choice `expires`, in Unix seconds or 0. The times are fixed when the form opens, so that a
 * repeated request is the same.
 * @param {{latest?: number}} props When the viewer's key expires, if that is a limit.
 */
export function Expiry({ latest }) {
  const [now] = useState(Math.floor(Date.now() / 1000));
  let options = LIFETIMES.map(([seconds, text]) => [seconds && now + seconds, text]);
  if (latest) {
    options = options.filter(([time]) => time && Number(time) < latest);
    const own = [latest, `With your own key, on ${moment(latest)}`];
    options = latest < now + 30 * DAY ? [own, ...options] : [...options, own];
  }
  return html`<${Choice} label="Expires after" name="expires" options=${options} />`;
}

function KeyFields() {
  const [scope, setScope] = useState("write");
  const scopes = [...SCOPES, ["admin", "Admin: also history, keys and drops"]];
  if (viewer.operator) {
    scopes.push(["operator", "Operator: the whole cluster"]);
  }

  /** @param {{target: HTMLSelectElement}} event */
  function scopeChosen({ target }) {
    setScope(target.value);
  }

  return html`
    <${Field} label="Name" name="name" placeholder="What it is for" check=${checkLength} />
    <${Choice} label="Scope" name="scope" options=${scopes} onChange=${scopeChosen} />
    ${
      scope !== "operator" &&
      html`
      ${viewer.operator && html`<${AppField} />`}
      <${Field} label="Databases" name="databases" initial="*" hint="A name, or a pattern such as t-*" check=${checkLength} required />`
    }
    ${scope === "write" && html`<${RowLimit} />`}
    <${Expiry} latest=${viewer.operator ? 0 : viewer.expires} />`;
}

async function create() {
  const created = await prompt({
    title: "Create an API key",
    verb: "Create",
    body: html`<${KeyFields} />`,
    submit({ expires, row_limit: limit = "", ...texts }, intent) {
      const body = { ...texts, expires: Number(expires), row_limit: Number(limit) };
      return admin.post("key/create", body, intent.key);
    },
  });
  if (created) {
    reveal("Your new key", created.key);
  }
}

/** @param {Key} key */
function revoke(key) {
  return prompt({
    title: key.name ? `Revoke the key “${visible(key.name)}”` : `Revoke the key ${key.id}`,
    verb: "Revoke",
    danger: true,
    body: html`
      <p>The key <code>${key.id}</code> has the scope ${key.scope}, and opens <code>${opened(key)}</code>.</p>
      <p>
        Every client with it is rejected from now on. This cannot be undone.
        ${key.id === viewer.key && html` <b>You are signed in with it.</b>`}
      </p>`,
    async submit(_values, intent) {
      const done = await admin.post("key/revoke", { id: key.id }, intent.key);
      toast(done.detail);
    },
  });
}

/** @param {Key} key */
function stateOf({ revoked, expires }) {
  if (revoked) {
    return "Revoked";
  }
  return expires && expires < Date.now() / 1000 ? "Expired" : "Active";
}

/** @param {Key} key */
function opened({ app, databases }) {
  return app ? `${app}/${databases}` : "everything";
}

/**
 * Returns whether a key's description has a text, or the key opens a database of that name.
 * @param {Key} key
 * @param {string} search In lower case. A database may be given as APP/NAME.
 */
function isFound(key, search) {
  if (`${key.name} ${key.id} ${key.scope} ${opened(key)}`.toLowerCase().includes(search)) {
    return true;
  }
  const [, app = key.app, name] = /^(?:([\w-]+)\/)?([\w-]+)$/.exec(search) ?? [];
  const pattern = key.databases.split("*").map(RegExp.escape).join(".*");
  return (
    name !== undefined && (!key.app || app === key.app) && new RegExp(`^${pattern}$`).test(name)
  );
}

export function Keys() {
  const listing = useLoad((signal) => allPages("key/list", signal), []);
  const [search, setSearch] = useState("");
  /** @type {Key[]} */
  const keys = listing.data ?? [];
  const found = keys.filter((key) => isFound(key, search.trim().toLowerCase()));
  found.sort((a, b) => stateOf(a).localeCompare(stateOf(b)));
  const [rows, pager] = usePage(found, 50, search);

  /** @param {Promise<unknown>} dialog */
  async function act(dialog) {
    await dialog;
    listing.reload();
  }

  /** @type {[string, (key: Key) => unknown, string?][]} */
  const columns = [
    [
      "Key",
      (key) => html`<b>${visible(key.name) || "Unnamed"}</b><small class="mono">${key.id}</small>`,
      "stacked fill",
    ],
    [
      "Scope",
      (key) =>
        html`${key.scope}${key.row_limit > 0 && html`<small>${counted(key.row_limit, "row")}</small>`}`,
      "stacked",
    ],
    ["Opens", opened, "mono name wide"],
    ["Expires", (key) => (key.expires ? moment(key.expires) : "Never"), "dim name wide"],
    [
      "State",
      (key) =>
        html`<${Badge} tone=${stateOf(key) === "Active" ? "good" : "plain"}>${stateOf(key)}<//>`,
    ],
    [
      "",
      (key) =>
        !key.revoked &&
        html`<${Button} label=${`Revoke ${key.id}`} onClick=${() => act(revoke(key))}>Revoke<//>`,
      "number",
    ],
  ];
  const button = html`<${Button} kind="primary" icon="Plus" onClick=${() => act(create())}>Create key<//>`;
  return html`
    <${Page} title="API keys" about="Keys are for your servers and your team. Give a tenant a token instead, on its database's page." actions=${button}>
      <div class="card">
        <div class="toolbar">
          <${Search} label="Search by key or database" value=${search} onInput=${setSearch} /><span class="grow"></span>${pager}
        </div>
        <${Pending} of=${listing} />
        ${rows.length > 0 && html`<${List} label="Keys" rows=${rows} id=${(/** @type {Key} */ key) => key.id} columns=${columns} />`}
        ${
          listing.data &&
          !rows.length &&
          html`
          <${Empty} icon="KeyRound" title=${keys.length ? "No key matches" : "No keys"}>Keys in a node's settings are not listed.<//>`
        }
      </div>
    <//>`;
}
