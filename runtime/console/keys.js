// The page "API keys", and the page "Connect", which shows how to connect to one database and
// issues tokens for it.
import { admin, allPages, useLoad, viewer } from "./api.js";
import { visible } from "./grid.js";
import { Badge, Button, Code, counted, Empty, Field, List, moment, Page, Pending, prompt, reveal, Search, toast, usePage } from "./ui.js";
import { html, useState } from "./vendor/core.js";

const DAY = 86400;
const LIFETIMES = [[30 * DAY, "30 days"], [DAY, "1 day"], [365 * DAY, "1 year"], [0, "Never"]];
const SCOPES = [["write", "Read and write"], ["read", "Read only"]];

const stateOf = (key) => (key.revoked ? "Revoked" : key.expires && key.expires < Date.now() / 1000 ? "Expired" : "Active");

const RowLimit = () => html`
  <${Field} label="Row limit" name="row_limit" type="number" min="1" placeholder="None" hint="The most rows that one transaction may change. It also forbids changes of the schema." />`;

function KeyFields() {
  const [scope, setScope] = useState("write");
  const scopes = [...SCOPES, ["admin", "Admin: also history, keys and drops"], ...(viewer.operator ? [["operator", "Operator: the whole cluster"]] : [])];
  return html`
    <${Field} label="Name" name="name" placeholder="What it is for" />
    <${Field} label="Scope" name="scope" options=${scopes} onChange=${(event) => setScope(event.target.value)} />
    ${scope !== "operator" && html`
      ${viewer.operator && html`<${Field} label="Application" name="app" required />`}
      <${Field} label="Databases" name="databases" defaultValue="*" hint="A name, or a pattern such as t-*" required />`}
    ${scope === "write" && html`<${RowLimit} />`}
    <${Field} label="Expires after" name="lifetime" options=${LIFETIMES} />`;
}

export function Keys() {
  const keys = useLoad((signal) => allPages("key/list", signal), []);
  const [search, setSearch] = useState("");
  const found = (keys.data ?? [])
    .filter((one) => `${one.name} ${one.id} ${one.app} ${one.scope}`.toLowerCase().includes(search.toLowerCase()))
    .sort((a, b) => stateOf(a).localeCompare(stateOf(b)));
  const [rows, pager] = usePage(found, 50, search);

  async function create() {
    const made = await prompt({
      title: "Create an API key",
      verb: "Create",
      body: html`<${KeyFields} />`,
      submit: ({ lifetime, row_limit, ...rest }) => admin.post("key/create", { ...rest, row_limit: +row_limit || 0, expires: +lifetime && Math.floor(Date.now() / 1000) + +lifetime }),
    });
    keys.reload();
    if (made) reveal("Your new key", made.key);
  }
  const revoke = (key) => prompt({
    title: `Revoke the key ${key.id}`,
    verb: "Revoke",
    danger: true,
    body: html`<p>Every client with this key is rejected from now on. This cannot be undone. ${key.id === viewer.key && html`<b>You are signed in with it.</b>`}</p>`,
    submit: () => admin.post("key/revoke", { id: key.id }),
  }).then(keys.reload);

  return html`
    <${Page} title="API keys" about="Keys are for your servers and your team. Give a tenant a token instead, on its database's page."
      actions=${html`<${Button} kind="primary" icon="Plus" onClick=${create}>Create key<//>`}>
      <div class="card">
        <div class="toolbar"><${Search} label="Search keys" value=${search} onInput=${setSearch} /><span class="grow"></span>${pager}</div>
        <${Pending} of=${keys} />
        ${rows.length > 0 && html`
          <${List} label="Keys" rows=${rows} id=${(one) => one.id} columns=${[
            ["Key", (one) => html`<b>${visible(one.name) || "Unnamed"}</b><small class="mono">${one.id}</small>`, "stacked"],
            ["Scope", (one) => (one.row_limit ? `${one.scope}, ${counted(one.row_limit, "row")}` : one.scope)],
            ["Opens", (one) => (one.app ? `${one.app}/${one.databases}` : "everything"), "mono wide"],
            ["Expires", (one) => (one.expires ? moment(one.expires) : "Never"), "dim wide"],
            ["State", (one) => html`<${Badge} tone=${stateOf(one) === "Active" ? "good" : "plain"}>${stateOf(one)}<//>`],
            ["", (one) => !one.revoked && html`<${Button} label=${`Revoke ${one.id}`} onClick=${() => revoke(one)}>Revoke<//>`, "number"],
          ]} />`}
        ${keys.data && !rows.length && html`<${Empty} icon="KeyRound" title="No keys">Keys in a node's settings are not listed.<//>`}
      </div>
    <//>`;
}

const CA_FILE = "torpor-ca.pem";

/** Shows programs that query the database `db`. With `creates` they write instead, which creates it. */
export function Examples({ db, cluster, creates }) {
  const gateway = new URL("..", location).href.replace(/\/$/, "");
  // By default the gateway's certificate is from the cluster's own CA. Only an operator can read
  // the status that says whether it is, so the viewer can correct that assumption.
  const [choice, chooseCa] = useState(null);
  const secure = location.protocol === "https:";
  const ownCa = secure && (choice ?? cluster?.data?.ca !== "");
  const withCa = (text) => (ownCa ? text : "");
  const sql = creates ? "CREATE TABLE IF NOT EXISTS notes (text TEXT)" : "SELECT 1";
  const call = `client.database("${db.name}").${creates ? "execute" : "query"}("${sql}")`;
  const examples = {
    TypeScript: `${withCa(`// Run with NODE_EXTRA_CA_CERTS=${CA_FILE}\n`)}import { createClient } from "@libsql/client";\n\nconst db = createClient({\n  url: "${gateway}/db/${db.name}/",\n  authToken: process.env.TORPOR_KEY,\n});\nawait db.execute("${sql}");`,
    Python: `${withCa(`# Run with TORPOR_CA=${CA_FILE}\n`)}import os\nfrom torpor import Client\n\nwith Client("${db.app}", ["${gateway}"], os.environ["TORPOR_KEY"]) as client:\n    ${creates ? call : `print(${call}.scalar())`}`,
    curl: `curl ${withCa(`--cacert ${CA_FILE} `)}${gateway}/v1/database/${creates ? "sql" : "query"} \\\n  -H "Authorization: Bearer $TORPOR_KEY" \\\n  -d '{"database": "${db.name}", "sql": "${sql}"}'`,
    Shell: `${withCa(`TORPOR_CA=${CA_FILE} `)}torpor sql ${db.title} --url ${gateway}${creates ? ` -c "${sql}"` : ""}`,
  };
  const [chosen, choose] = useState("TypeScript");
  return html`
    <div class="tabs">${Object.keys(examples).map((name) => html`<button aria-current=${name === chosen} onClick=${() => choose(name)}>${name}</button>`)}</div>
    <${Code} text=${examples[chosen]} />
    ${secure && html`
      <label class="row">
        <input type="checkbox" checked=${ownCa} onChange=${(event) => chooseCa(event.target.checked)} />
        <span>The gateway uses the cluster's own CA. Get its certificate with <code>${`torpor profile --ca > ${CA_FILE}`}</code></span>
      </label>`}`;
}

export function Connect({ db, cluster }) {
  async function create() {
    const made = await prompt({
      title: `Create a token for ${db.title}`,
      verb: "Create",
      body: html`<${Field} label="Scope" name="scope" options=${SCOPES} /><${RowLimit} /><${Field} label="Expires after" name="lifetime" options=${LIFETIMES} />`,
      submit: ({ scope, row_limit, lifetime }) => db.post("create-token", { scope, row_limit: +row_limit || 0, expires_in: +lifetime || null }),
    });
    if (made) reveal("Your new token", made.token, made.expires_at && `It expires on ${moment(made.expires_at)}.`);
  }
  const revoke = () => prompt({
    title: `Revoke all tokens of ${db.title}`,
    verb: "Revoke all",
    danger: true,
    body: html`<p>Every client with a token of this database is rejected from now on. API keys stay valid.</p>`,
    submit: () => db.post("revoke-tokens"),
  }).then((done) => done && toast(`All tokens of ${db.title} are revoked.`));
  return html`
    <${Page} title="Connect" about="Put a token or an API key into TORPOR_KEY. Any node's gateway answers for this database.">
      <section class="card padded">
        <${Examples} db=${db} cluster=${cluster} />
      </section>
      ${viewer.admin && html`
        <section class="card setting">
          <div><h2>Tokens</h2><p>A token opens only this database. Tokens are signed, not stored, so they cannot be listed.</p></div>
          <div class="row"><${Button} onClick=${revoke}>Revoke all<//><${Button} kind="primary" icon="Plus" onClick=${create}>Create token<//></div>
        </section>`}
    <//>`;
}
