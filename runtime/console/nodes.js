// @ts-nocheck
// The page "Nodes": lists the cluster's nodes and problems, worst first.
import { admin } from "./api.js";
import { prompt } from "./dialogs.js";
import { Checkbox } from "./forms.js";
import { Pending, useLoad } from "./loading.js";
import { ago, Badge, Button, bytes, count, counted, Icon, List, Notice, Page, report, since, span, Stats, toast } from "./ui.js";
import { html } from "./vendor/core.js";

const reported = (kind) => (node, problems) => problems.some((one) => one.kind === kind && one.node === node.name);
const STATES = [
  ["Down", "bad", (node) => !node.live],
  ["Unreachable", "bad", reported("unresponsive")],
  ["Unhealthy", "bad", (node) => node.unhealthy],
  ["Slow", "warn", reported("slow")],
  ["Decommissioning", "calm", (node) => node.decommissioning],
  ["Up", "good", () => true],
];

/**
 * Summarizes the cluster's status, a result of `useLoad`, for the top bar. Unless the viewer is an
 * operator, that is the response of `whoami`. Returns {tone, short}, plus the text `alarm` if every
 * page must show a warning, or null if there is nothing to say.
 */
export function verdict({ data, error, oldSince }) {
  if (error) return { tone: "bad", short: "No status", alarm: `What you see may be out of date. ${error.message}` };
  if (oldSince) {
    return { tone: "warn", short: "No status", alarm: "What you see may be out of date. The gateway responds slowly." };
  }
  if (data?.nodes_down) {
    const nodes = counted(data.nodes_down, "node");
    const alarm = `The cluster has ${nodes} down or unhealthy. An operator can see which.`;
    return { tone: "bad", short: `${nodes} down`, alarm };
  }
  if (!data?.peers) return null;
  const down = data.peers.filter((node) => !node.live).map((node) => node.name);
  const problems = data.problems.filter((one) => one.severity !== "info");
  const critical = problems.find((one) => one.severity === "critical");
  if (down.length) {
    const alarm = `${down.join(", ")} ${down.length > 1 ? "are" : "is"} down.`;
    return { tone: "bad", short: `${counted(down.length, "node")} down`, alarm };
  }
  const unhealthy = data.peers.find((node) => node.unhealthy);
  if (unhealthy) return { tone: "bad", short: "Unhealthy node", alarm: `${unhealthy.name} is unhealthy: ${unhealthy.unhealthy_reason}` };
  if (problems.length) return { tone: critical ? "bad" : "warn", short: counted(problems.length, "problem"), alarm: critical?.summary };
  return { tone: "good", short: `${counted(data.peers.length, "node")} up` };
}

const Meter = ({ part, whole, children }) => html`
  <span>${children}</span><meter min="0" max=${whole} value=${part} high=${0.9 * whole} optimum="0" aria-hidden="true"></meter>`;

function Chart({ title, values, format }) {
  const most = Math.max(...values);
  const line = values.map((value, at) => `${at},${38 - (36 * value) / (most || 1)}`).join(" ");
  return html`
    <figure class="card chart">
      <figcaption><span>${title}</span><b>${format(values.at(-1))}</b><small>at most ${format(most)} in 15 minutes</small></figcaption>
      <svg viewBox="0 0 ${values.length - 1} 40" preserveAspectRatio="none" aria-hidden="true">
        <polygon points="0,40 ${line} ${values.length - 1},40" /><polyline points=${line} />
      </svg>
    </figure>`;
}

/**
 * Shows the state of the backup. Its lag is the largest lag of any node, and is unknown if a node
 * does not report its own.
 */
function Backup({ cluster }) {
  const { waived, nodes } = cluster.data.backup;
  const urls = [...new Set(nodes.map((node) => node.url).filter(Boolean))];
  if (!urls.length) {
    const change = () => report(admin.post("backup/waive", { undo: waived })).then(() => cluster.reload());
    const action = html`<${Button} onClick=${change}>${waived ? "Report it again" : "Waive the backup"}<//>`;
    return html`<${Notice} action=${action}>This cluster has no backup.${waived && " An operator has accepted that."}<//>`;
  }
  const unknown = nodes.filter((node) => node.lag_seconds === null).map((node) => node.name);
  const lag = Math.max(...nodes.map((node) => node.lag_seconds));
  const tested = nodes.filter((node) => node.tested_at);
  const failed = tested.some((node) => !node.passed && !node.skipped);
  const skipped = nodes.some((node) => node.skipped);
  return html`<${Stats} of=${[
    ["Backup", "On", urls.join(", ")],
    ["Nodes with a bucket", `${nodes.filter((node) => node.url).length} of ${nodes.length}`],
    unknown.length ? ["Backup lag", "Unknown", `on ${unknown.join(", ")}`] : ["Backup lag", lag < 1 ? "Under 1 s" : span(lag)],
    tested.length
      ? ["Last restore test", failed ? "Failed" : skipped ? "Skipped" : "Passed", since(Math.max(...tested.map((node) => node.tested_at)))]
      : ["Last restore test", skipped ? "Skipped" : "None", nodes.every((node) => node.responds) ? "since the nodes started" : "on the nodes that respond"],
  ]} />`;
}

/** Returns the change that can be made to a node in its present state. */
function changeFor(node) {
  if (!node.live) {
    const text = "Retire a node only if its machine will not come back. The node can never rejoin under its id, and its replicas are given up.";
    return { verb: "Retire", text, path: "retire" };
  }
  if (node.decommissioning) {
    const text = "It stays in the cluster, with the replicas that it still has.";
    return { verb: "Keep", text, path: "decommission", undo: true };
  }
  const text = "Its replicas move to other nodes while it serves. Then you can stop and retire it.";
  return { verb: "Decommission", text, path: "decommission" };
}

function change(node) {
  const { verb, text, path, undo } = changeFor(node);
  const retires = path === "retire";
  return prompt({
    title: `${verb} ${node.name}`,
    verb,
    danger: retires,
    type: retires ? node.name : undefined,
    body: html`
      <p>${text}</p>
      ${retires && html`<${Checkbox} name="force" value="lose-writes">Retire it even if no other node has some of its writes. <b>Those are lost.</b><//>`}`,
    async submit({ force }, intent) {
      const done = await admin.post(`node/${path}`, { peer: node.peer, undo, force }, intent.key);
      toast(done.detail);
    },
  });
}

/** Shows a problem of the cluster. Its full text has commands, which are shown on request. */
function Problem({ severity, summary, text }) {
  return html`
    <${Notice} tone=${{ critical: "bad", warning: "warn" }[severity]}>
      ${summary}
      ${text !== summary && html`<details><summary>What to do in a terminal</summary>${text}</details>`}
    <//>`;
}

export function Nodes({ cluster }) {
  const usage = useLoad((signal) => admin.get("node/usage", {}, signal), [], 3000);
  if (!cluster.data) return html`<${Page} title="Nodes"><${Pending} of=${cluster} /><//>`;
  const { peers, problems, name } = cluster.data;
  const nodes = peers
    .map((node) => ({ ...node, rank: STATES.findIndex(([, , is]) => is(node, problems)), uses: usage.data?.machines[node.peer] }))
    .sort((a, b) => a.rank - b.rank || a.name.localeCompare(b.name, "en", { numeric: true }));

  async function clicked(node) {
    await change(node);
    cluster.reload();
  }
  function action(node) {
    const { verb } = changeFor(node);
    return html`<${Button} kind=${node.live ? "quiet" : ""} label=${`${verb} ${node.name}`} onClick=${() => clicked(node)}>${verb}<//>`;
  }
  const state = (node) => html`
    <${Badge} tone=${STATES[node.rank][1]}>${STATES[node.rank][0]}<//>
    ${!node.live && node.last_seen_s !== null && html`<small>last seen ${ago(node.last_seen_s)}</small>`}
    ${node.live && node.unhealthy && html`<small class="reason">${node.unhealthy_reason}</small>`}`;
  return html`
    <${Page} title="Nodes" about="As ${name} sees them.">
      <${Pending} of=${cluster} />
      ${!cluster.oldSince && (usage.error || usage.oldSince > 0) && html`<${Pending} of=${usage} />`}
      <div class="card">
        <${List} label="Nodes" rows=${nodes} id=${(node) => node.peer} columns=${[
          ["Node", (node) => html`<b class="named"><${Icon} name="Server" />${node.name}</b><small>${[node.version, node.zone && `zone ${node.zone}`].filter(Boolean).join(" · ")}</small>`, "stacked fill"],
          ["State", state, "stacked"],
          ["Replicas", (node) => count(node.databases), "number wide"],
          ["Awake", ({ uses }) => uses && html`<${Meter} part=${uses.awake} whole=${uses.most_awake}>${count(uses.awake)} of ${count(uses.most_awake)}<//>`, "stacked wide"],
          ["Leaders", (node) => (Number.isInteger(node.leaders) ? count(node.leaders) : "unknown"), "number wide"],
          ["Disk", ({ uses }) => uses && html`<${Meter} part=${uses.disk_size_bytes - uses.disk_free_bytes} whole=${uses.disk_size_bytes}>${bytes(uses.disk_free_bytes)} free<//>`, "stacked wide"],
          ["Replicas' memory", ({ uses }) => uses && (uses.awake ? bytes(uses.rqlited_resident_memory_bytes) : "none awake"), "number widest"],
          ["", action, "number"],
        ]} />
      </div>
      ${problems.length > 0 && html`
        <section class="problems" aria-label="Problems">
          ${problems.map((one) => html`<${Problem} ...${one} />`)}
        </section>`}
      <${Backup} cluster=${cluster} />
      ${usage.data && html`
        <div class="charts">
          <${Chart} title="Requests a second" values=${usage.data.requests} format=${(n) => count((n / usage.data.step_s).toFixed(1))} />
          <${Chart} title="Awake databases" values=${usage.data.awake} format=${count} />
        </div>`}
    <//>`;
}
