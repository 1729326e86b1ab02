// The dialog for decommissioning, removing or replacing a node. It shows the plan first.
import {html, nothing, render} from "./vendor/lit-html.js";
import {CHANGED} from "./actions.js";
import {get, post} from "./api.js";
import {cluster, memberNamed} from "./cluster_state.js";
import {duration, size} from "./format.js";
import {askMember} from "./node_requests.js";
import {consoleOf} from "./serving_node.js";

const QUESTIONS = {
  leave: name => `Decommission ${name}?`,
  remove: name => `Remove ${name} permanently?`,
};
const EFFECTS = {
  leave: name => `${name} hands its data over to the other nodes, and leaves when they have all of it. It then stops, and can join again only with an empty data directory. Its audit entries leave with it.`,
  remove: name => `The other nodes re-replicate the data of ${name}. If ${name} comes back later, it has to join as a new node. Its audit entries are not recovered.`,
};
const VERBS = {leave: name => `Decommission ${name}`, remove: name => `Remove ${name}`};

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
  await update(readPlan(kind, name).then(plan => ({plan})));
}

const readPlan = (kind, name) => get(`v1/ring/plan?limit=1&${kind}=${encodeURIComponent(name)}`);

/** Return what the user accepts with a plan. `force` and `accept_loss` must not cover more than that. */
const risksOf = plan => JSON.stringify([plan.why_not, plan.loss, plan.lowest_copies]);

/** Merge the outcome of a request into what is shown, or the reason why it failed. */
async function update(outcome) {
  const request = asked;
  const told = await outcome.catch(error => ({error: error.message}));
  if (request !== asked) return; // Somebody has opened another plan meanwhile.
  Object.assign(asked, {busy: false, error: "", ...told});
  draw();
  if (asked.error && asked.plan && !dialog.open) dialog.showModal(); // The user would miss that the change has failed.
}

function begin(force) {
  if (asked.busy) return;
  asked.busy = true;
  draw();
  update(change(asked, {...force && {force}, ...asked.plan.loss && {accept_loss: true}}));
}

async function change(request, told) {
  const {kind, name} = request;
  const plan = await readPlan(kind, name);
  if (request !== asked || !dialog.open) return {}; // The user has canceled meanwhile.
  if (risksOf(plan) !== risksOf(request.plan)) return {plan, error: CHANGED};
  if (kind === "remove") {
    await post("v1/cluster/remove", {name, ...told});
  } else {
    await askMember(name, "POST", "v1/cluster/leave", told);
  }
  dialog.close();
  return {};
}

/** Return the last step: a button, or a link to the only node that can do it. */
function lastStep(force) {
  const {kind, name, busy} = asked;
  if (kind === "leave" && name !== cluster.node) {
    return html`<a class="button" href=${consoleOf(memberNamed(name))} @click=${() => dialog.close()}>Continue at ${name}</a>`;
  }
  return html`<button class="danger" aria-disabled=${Boolean(busy)} @click=${() => begin(force)}>${VERBS[kind](name)}${asked.plan.loss ? ", and accept the loss" : force ? ", with fewer replicas" : ""}</button>`;
}

function draw() {
  const {kind, name, plan, error} = asked;
  // Strip the API's advice to send `force`; the button offers that instead.
  const [why, insist] = plan?.why_not?.split(/, or send (?=\{"force")/) ?? [];
  render(html`<h2 id="plan-title">${QUESTIONS[kind](name)}</h2>
    <p>${EFFECTS[kind](name)}</p>
    ${plan ? facts(plan) : error ? nothing : html`<p class="dim" role="status">Making a plan…</p>`}
    ${plan?.lowest_copies === 0 ? html`<p class="notice bad">Some files have no complete replica on the nodes that are up now.${kind === "remove" ? ` Data stored only on ${name} will be lost.` : ""}</p>` : nothing}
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
  <div><dt>Estimated time</dt><dd>${duration(plan.seconds)}</dd></div>
  <div><dt>Replicas of each file ${plan.notes?.length || plan.warnings?.length ? "that is not erasure-coded" : "meanwhile"}</dt><dd>${plan.lowest_copies} or more</dd></div>
</dl>`;

/** Render the instructions for replacing a dead node. */
function replacement(name) {
  const zone = memberNamed(name)?.zone;
  const seed = cluster.members.find(member => member.name === cluster.node);
  return html`<details><summary>Replace it with a new machine instead</summary>
    <p>Start a node with an empty data directory under the same name. It gets all data of the old one from the others. Its configuration needs:</p>
    <pre>node: {name: ${JSON.stringify(name)}, zone: ${JSON.stringify(zone ?? "z1")}}
cluster: {seeds: [${JSON.stringify(seed?.cluster ?? "")}]}</pre></details>`;
}
