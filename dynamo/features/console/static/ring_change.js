// Changes of the ring: a node leaves, is removed or is replaced. The plan always comes first.
import {html, nothing, render} from "./vendor/lit-html.js";
import {get, post} from "./api.js";
import {cluster, memberNamed} from "./cluster_state.js";
import {duration, size} from "./format.js";
import {consoleOf} from "./seen_by.js";

const QUESTIONS = {
  leave: name => `Take ${name} out of the cluster?`,
  remove: name => `Is ${name} gone for good?`,
};
const EFFECTS = {
  leave: name => `${name} hands its data over to the other nodes, and leaves when they have all of it.`,
  remove: name => `The other nodes copy what ${name} had from each other. If ${name} comes back later, it has to join anew.`,
};
const VERBS = {leave: name => `Let ${name} leave`, remove: name => `Remove ${name}`};

const dialog = document.createElement("dialog");
dialog.className = "plan";
dialog.setAttribute("aria-labelledby", "plan-title");

let asked = {};

/** Show what a change would do, and then offer to do it. `kind` is "leave" or "remove". */
export async function planChange(kind, name) {
  asked = {kind, name};
  draw();
  if (!dialog.isConnected) document.body.append(dialog);
  dialog.showModal();
  await update(get(`v1/ring/plan?limit=1&${kind}=${encodeURIComponent(name)}`).then(plan => ({plan})));
}

/** Merge the outcome of a request into what is shown, or the reason why it failed. */
async function update(outcome) {
  const request = asked;
  const told = await outcome.catch(error => ({error: error.message}));
  if (request !== asked) return; // Somebody has opened another plan meanwhile.
  Object.assign(asked, {busy: false, ...told});
  draw();
}

function begin(force) {
  asked.busy = true;
  draw();
  update(change(asked.kind, asked.name, {...force && {force}, ...asked.plan.loss && {accept_loss: true}}));
}

async function change(kind, name, told) {
  if (kind === "remove") {
    await post("v1/cluster/remove", {name, ...told});
  } else {
    // Only the node itself can leave. Behind a proxy another one may answer now.
    const {node} = await get("healthz");
    if (node !== name) throw new Error(`${node} answers here now, and not ${name}. Load the page again.`);
    await post("v1/cluster/leave", told);
  }
  dialog.close();
  return {};
}

/** Return the last step: a button, or a link to the only node that can do it. */
function lastStep(force) {
  const {kind, name, busy} = asked;
  if (kind === "leave" && name !== cluster.node) {
    return html`<a class="button" href=${consoleOf(memberNamed(name))}>Continue at ${name}</a>`;
  }
  return html`<button class="danger" ?disabled=${busy} @click=${() => begin(force)}>${VERBS[kind](name)}${asked.plan.loss ? ", and accept the loss" : force ? ", with fewer copies" : ""}</button>`;
}

function draw() {
  const {kind, name, plan, error} = asked;
  // The API says how a program can insist. Here the button says it.
  const [why, insist] = plan?.why_not?.split(/, or send (?=\{"force")/) ?? [];
  render(html`<h2 id="plan-title">${QUESTIONS[kind](name)}</h2>
    <p>${EFFECTS[kind](name)}</p>
    ${plan ? facts(plan) : error ? nothing : html`<p class="dim" role="status">Making a plan…</p>`}
    ${plan?.lowest_copies === 0 ? html`<p class="notice bad">Some files have no complete copy on the nodes that are up now.${kind === "remove" ? ` What only ${name} has will be lost.` : ""}</p>` : nothing}
    ${plan?.loss ? html`<p class="notice bad wrap">${name} cannot hand over its data. ${plan.loss}</p>` : nothing}
    ${plan?.notes?.map(note => html`<p class="wrap">${note}</p>`)}
    ${plan?.warnings?.map(warning => html`<p class="notice bad wrap">${warning}</p>`)}
    ${why ? html`<p class="notice">${why}${why.endsWith(".") ? "" : "."}</p>` : nothing}
    ${error ? html`<p class="notice bad" role="alert">${error}</p>` : nothing}
    ${kind === "remove" ? replacement(name) : nothing}
    <div class="buttons"><button autofocus @click=${() => dialog.close()}>Keep ${name}</button>
      ${plan && (!why || insist) ? lastStep(Boolean(insist)) : nothing}</div>`, dialog);
}

const facts = plan => html`<dl class="facts">
  <div><dt>To copy</dt><dd>${size(plan.bytes)}</dd></div>
  <div><dt>Takes about</dt><dd>${duration(plan.seconds)}</dd></div>
  <div><dt>Copies of each file ${plan.notes?.length || plan.warnings?.length ? "that is not coded" : "meanwhile"}</dt><dd>${plan.lowest_copies} or more</dd></div>
</dl>`;

/** Return how to put a new machine in the place of a dead one. */
function replacement(name) {
  const zone = memberNamed(name)?.zone;
  const seed = cluster.members.find(member => member.name === cluster.node);
  return html`<details><summary>Replace it with a new machine instead</summary>
    <p>Start a node with an empty data folder under the same name. It gets all data of the old one from the others. Its configuration needs:</p>
    <pre>node: {name: ${JSON.stringify(name)}, zone: ${JSON.stringify(zone ?? "z1")}}
cluster: {seeds: [${JSON.stringify(seed?.cluster ?? "")}]}</pre></details>`;
}
