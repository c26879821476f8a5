// @ts-nocheck
// The page "Connect", which shows how to connect to one database and issues tokens for it.
import { viewer } from "./api.js";
import { prompt, reveal } from "./dialogs.js";
import { Choice } from "./forms.js";
import { Expiry, RowLimit, SCOPES } from "./keys.js";
import { Button, Code, moment, Page, toast } from "./ui.js";
import { html, useState } from "./vendor/core.js";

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
      repeats: true,
      body: html`<${Choice} label="Scope" name="scope" options=${SCOPES} /><${RowLimit} /><${Expiry} />`,
      submit({ scope, row_limit: limit, expires }) {
        const seconds = expires === "0" ? null : Math.ceil(expires - Date.now() / 1000);
        return db.post("create-token", { scope, row_limit: Number(limit), expires_in: seconds });
      },
    });
    if (made) reveal("Your new token", made.token, made.expires_at && `It expires on ${moment(made.expires_at)}.`);
  }
  const revoke = () => prompt({
    title: `Revoke all tokens of ${db.title}`,
    verb: "Revoke all",
    danger: true,
    repeats: true,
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
