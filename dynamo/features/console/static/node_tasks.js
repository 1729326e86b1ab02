// The background tasks and anti-entropy status of the node that serves the page.
import {html, nothing} from "./vendor/lit-html.js";
import {once} from "./actions.js";
import {cluster, now} from "./cluster_state.js";
import {redraw} from "./drawing.js";
import {count, duration, percent} from "./format.js";
import {askMember} from "./node_requests.js";
import {managesCluster} from "./session.js";

const WORDS = {
  handoff: "Hinted handoff",
  antientropy: "Anti-entropy repair",
  scrub: "Disk scrub",
  mending: "Corruption repair",
  transfer: "Partition transfer",
  refill: "Data recovery",
  clearing: "Cleanup after rebalancing",
  tombstones: "Tombstone collection",
  proposals: "Conditional write recovery",
  reaper: "Deleted bucket purge",
  inventory: "Redundancy inventory",
  coding: "Erasure coding",
  rebuilding: "Fragment rebuild",
  fragments: "Fragment checks and rebalancing",
  freeing: "Fragment garbage collection",
  lifecycle: "Lifecycle expiration",
  feeds: "Change feed trimming",
  sweep: "Chunk garbage collection",
  census: "File count",
  packing: "Index packing",
  compaction: "Database compaction",
  retention: "Index caching",
};
const REPAIR_EVERY = 15;

const told = {background: null, repair: null, unseen: ""};
let asks = 0;

/** Poll the tasks and, less often because the response is large, the repair status. */
export async function askNode() {
  if (document.hidden) return;
  try {
    told.background = await askMember(cluster.node ?? "", "GET", "v1/background");
    if (asks++ % REPAIR_EVERY === 0) told.repair = summary((await askMember(cluster.node ?? "", "GET", "v1/repair")).partitions);
    told.unseen = "";
  } catch (error) {
    if (error.code !== "other_node") return; // `lostNode` already shows the error.
    Object.assign(told, {repair: null, unseen: error.message});
  }
  redraw();
}

function summary(partitions) {
  const equal = partitions.map(found => found.last_equal).filter(Boolean);
  return {
    count: partitions.length,
    never: partitions.length - equal.length,
    differing: partitions.filter(found => found.differing).length,
    oldest: equal.reduce((a, b) => (a < b ? a : b), "9"),
  };
}

/** Return the background tasks with buttons to pause and resume them. */
export function backgroundWork() {
  if (told.unseen) return html`<p class="notice">${told.unseen}</p>`;
  if (!told.background) return nothing;
  const {tasks, admission} = told.background;
  return html`<section class="card" aria-labelledby="work-title">
    <div class="card-head"><h2 id="work-title">Background work</h2>
      <span class="dim">may use ${percent(admission.share)} of the time now</span></div>
    <table class="work"><thead><tr><th>Task</th><th>State</th><th class="number">Left</th>${managesCluster() ? html`<th><span class="unseen">Change</span></th>` : nothing}</tr></thead>
      <tbody>${inOrder(tasks).map(task)}</tbody></table>
  </section>`;
}

/** Sort tasks in the order of `WORDS`. A row must not move when it is paused, or the next click would hit another task. */
function inOrder(tasks) {
  const names = Object.keys(WORDS);
  const rank = ({name}) => names.indexOf(name);
  return [...tasks].sort((a, b) => rank(a) - rank(b));
}

function task({name, state, left, seconds_left: seconds}) {
  const paused = state === "paused";
  const verb = paused ? "resume" : "pause";
  const label = paused ? "Resume" : "Pause";
  return html`<tr><th scope="row">${WORDS[name] ?? name}</th><td class=${paused ? "warn" : "dim"}>${state}</td>
    <td class="number dim">${left ? `${count(left)}${seconds ? `, ${duration(seconds)}` : ""}` : "–"}</td>
    ${managesCluster() ? html`<td class="number"><button class=${paused ? "main" : "quiet"} aria-label=${`${label}: ${WORDS[name] ?? name}`} @click=${once(() => change(name, verb))}>${label}</button></td>` : nothing}</tr>`;
}

const change = (name, verb) => askMember(cluster.node, "POST", `v1/background/${encodeURIComponent(name)}/${verb}`, {}).finally(askNode);

/** Render the anti-entropy summary. */
export function repairState() {
  if (!told.repair) return nothing;
  const {count: all, never, differing, oldest} = told.repair;
  const ago = duration(Math.max(0, (now() - Date.parse(oldest)) / 1000));
  return html`<section class="card" aria-labelledby="repair-title"><h2 id="repair-title">Repair</h2>
    <p>${differing ? `${count(differing)} of its ${count(all)} partitions differ from the other replicas, and are being repaired.`
      : `Its ${count(all)} partitions are in sync with the other replicas.`}
      <span class="dim">${never ? `${count(never)} were not compared yet.` : `Each was compared in the last ${ago}.`}</span></p></section>`;
}
