// The progress of a ring change, for the Cluster page and for the page of a node that takes part.
import {html, nothing} from "./vendor/lit-html.js";
import {once} from "./actions.js";
import {movedShare} from "./cluster_ring.js";
import {cluster, memberNamed} from "./cluster_state.js";
import {count, duration, names, percent, size} from "./format.js";
import {askMember} from "./node_requests.js";
import {consoleOf} from "./serving_node.js";
import {managesCluster} from "./session.js";

/**
 * @typedef {object} Change The `change` of `/v1/cluster`.
 * @property {string} stage
 * @property {string[]} joining
 * @property {string[]} leaving
 * @property {string[]} regrouping
 * @property {string[]} missing
 * @property {string[]} paused
 * @property {number} partitions_left
 * @property {number} records_left
 * @property {number} records_verified
 * @property {number} bytes
 * @property {number | null} seconds_left
 */

const readChange = () => /** @type {Change | null} */ (cluster.change);

/** @param {string[]} nodes */
const withVerb = nodes => `${names(nodes, 3)} ${nodes.length > 1 ? "are" : "is"}`;

/** @param {Change} change */
function describeSubject({joining, leaving, regrouping}) {
  const clauses = [joining.length && `${withVerb(joining)} joining`, leaving.length && `${withVerb(leaving)} leaving`];
  return clauses.filter(Boolean).join(" and ") || (regrouping.length ? `Changing the number of processes on ${names(regrouping, 3)}` : "Rebalancing");
}

/** @param {Change} change */
function describeProgress({joining, leaving, regrouping, partitions_left: partitions, records_left: left, records_verified: verified}) {
  // Only the end of a change is 100 %.
  const unfinished = (/** @type {number} */ share) => percent(Math.min(share, 0.99));
  if (!partitions) return left ? `copied, and ${unfinished(verified / (verified + left))} verified` : "finishing";
  // The ring overview is per node, so it omits transfers between the processes of one node.
  return joining.length || leaving.length || !regrouping.length ? unfinished(movedShare()) : `${count(partitions)} partitions to go`;
}

/**
 * Return a word for what holds up a change, and its explanation, or null.
 * @param {Change} change
 */
function findObstacle({missing, paused}) {
  if (missing.length) return {word: "waiting", why: `The change waits for ${names(missing, 3)}.`};
  if (paused.length) return {word: "paused", why: html`Resume “Partition transfer” on ${paused.slice(0, 3).map(linkToTasks)}${paused.length > 3 ? " and others" : ""}.`};
  const full = /** @type {string[]} */ (cluster.lackingSpace);
  return full.length ? {word: "paused", why: `The remaining space of ${names(full, 3)} is kept for uploads.`} : null;
}

/** @type {(name: string, index: number) => unknown} */
const linkToTasks = (name, index) => html`${index ? ", " : ""}<a href=${`#/node/${encodeURIComponent(name)}`}>${name}</a>`;

/**
 * Return the control that cancels a decommission. Only the leaving node can do that, until its data is handed over.
 * @param {Change} change
 */
function keepButton({stage, leaving}) {
  const members = /** @type {({name: string, liveness: string} | undefined)[]} */ (leaving.map(memberNamed));
  const member = members.find(each => each?.liveness === "alive");
  if (!member || stage !== "coming" || !managesCluster()) return nothing;
  if (member.name !== cluster.node) return html`<a class="button" href=${consoleOf(member)}>Cancel at ${member.name}</a>`;
  return html`<button @click=${once(() => askMember(member.name, "POST", "v1/cluster/leave", {cancel: true}))}>Keep ${member.name}</button>`;
}

/** Return what the ring change in progress `says` and `means`, and its `action`, or null. */
export function describeChange() {
  const change = readChange();
  if (!change) return null;
  const obstacle = findObstacle(change);
  const time = obstacle ? `, ${obstacle.word}` : change.seconds_left == null ? "" : `, about ${duration(change.seconds_left)} left`;
  const moved = change.stage === "going" ? "" : `${size(change.bytes)} moved.`;
  return {says: `${describeSubject(change)}: ${describeProgress(change)}${time}.`, means: html`${moved} ${obstacle?.why}`, action: keepButton(change)};
}

/**
 * Render the ring change in progress.
 * @param {string} [name] Render it only if this node joins, leaves or regroups.
 */
export function changeNotice(name) {
  const {joining = [], leaving = [], regrouping = []} = readChange() ?? {};
  const shown = describeChange();
  if (!shown || (name && ![...joining, ...leaving, ...regrouping].includes(name))) return nothing;
  return html`<section class="headline is-note change" aria-label="Ring change">
    <div><h2>${shown.says}</h2><p>${shown.means}</p></div>${shown.action}</section>`;
}
