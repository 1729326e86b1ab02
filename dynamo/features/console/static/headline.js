// The headline of the Cluster page: the worst problem, what it means, and what to do.
import {html, nothing} from "./vendor/lit-html.js";
import {once} from "./actions.js";
import {changeNotice, describeChange} from "./change_progress.js";
import {cluster} from "./cluster_state.js";
import {withSigns} from "./file_names.js";
import {count, names} from "./format.js";
import {askMember} from "./node_requests.js";
import {planChange} from "./ring_change.js";
import {managesCluster} from "./session.js";

const RANKS = ["bad", "warn", "note"];
/** The SVG path of each severity's icon. */
const MARKS = {well: "M5 10.5l3.5 3.5L15 7", note: "M4.5 10h11M11 5.5l4.5 4.5L11 14.5", warn: "M10 4.5v7M10 14.5v1", bad: "M6 6l8 8M14 6l-8 8"};
const OUTAGES = new Set(["node_away", "nodes_away", "disk_away", "process_away"]);
const FAILURES = new Set(["quorum_lost", "partitions_unreadable", "buckets_unavailable"]);
const EFFECTS = new Set(["copies_missing"]);
const ADVICE = new Set(["bucket_near_quota", "raw_prefix_grants", "named_uploaders"]);
const isQuota = found => found.code === "bucket_near_quota";

/** Return the headline, and below it all other problems. */
export function headline() {
  if (cluster.lost) return nothing; // The state is unknown; `lostNode` shows the error.
  const found = problems();
  const moving = describeChange();
  // Advice is no state of the cluster, and a notice must not hide the progress of a ring change.
  const first = found.find(each => !ADVICE.has(each.code));
  const worst = moving && first?.severity === "note" ? null : first;
  const others = found.filter(each => each !== worst);
  const shown = worst ?? (moving ? {...moving, severity: "note", quiet: true} : well());
  return html`<section class=${`headline is-${shown.severity}`} aria-label="State of the cluster" aria-live=${shown.quiet ? "off" : "polite"}>
    ${shown.severity in MARKS ? html`<svg class="state-mark" viewBox="0 0 20 20" aria-hidden="true"><path d=${MARKS[shown.severity]}></path></svg>` : nothing}
    <div>
      <h1>${withSigns(shown.says)}</h1>
      <p>${shown.quiet ? html`All files stay readable and writable. ${shown.means}` : withSigns(shown.means)} ${shown.do?.[0]?.text}</p>
      ${tolerance()}
      ${found.filter(isQuota).map(each => html`<p><b class="warn">${withSigns(each.says)}</b></p>`)}
      ${more(worst, others)}
    </div>
    ${shown.action ?? nothing}
  </section>${worst ? changeNotice() : nothing}`;
}

/** Render how many nodes may fail, in the words of `dynamo status`. `separately` is present if nodes share a disk. */
function tolerance() {
  if (!cluster.tolerance) return nothing;
  const {durability, availability, s3_availability: s3 = availability} = cluster.tolerance.separately ?? cluster.tolerance;
  const hasDownNodes = cluster.members.some(member => member.liveness !== "alive");
  const nodes = number => `${count(number)} ${hasDownNodes ? "more " : ""}node${number === 1 ? "" : "s"}`;
  const oneNode = hasDownNodes ? "another node" : "a node";
  const caveat = s3 < 0 ? ". S3 requests would already fail" : s3 < availability ? `, or ${s3 || "none"} with S3 clients` : "";
  const requests = availability < 0 ? "Some requests already fail"
    : availability ? `${nodes(availability)} may stop without failing requests${caveat}` : `Requests may fail if ${oneNode} stops${caveat}`;
  const data = cluster.tolerance.unverified ? "Redundancy is not verified yet" : durability < 0 ? "Some data is missing or not verified"
    : durability ? `Data survives the loss of ${nodes(durability)}` : `Data may not survive the loss of ${oneNode}`;
  return html`<p class="tolerance">${requests}. ${data}.</p>${sharedDisks(cluster.tolerance)}`;
}

function sharedDisks({shared_disks: groups, durability, availability, s3_availability: s3 = availability}) {
  if (!groups) return nothing;
  const effect = durability < 1 ? "data may be lost" : Math.min(availability, s3) < 1 ? "requests may fail" : "the other nodes serve all files";
  return html`<p class="shared-disks">${groups.map(nodes => `${names(nodes, 5)} share a disk. `)}If ${groups.length === 1 ? "it" : "one of these disks"} fails, ${effect}.</p>`;
}

/** Return the problems, the worst first. Within a severity, failing requests and outages come first, and their effects last. */
function problems() {
  const away = cluster.problems.filter(found => found.code === "node_away");
  const rest = cluster.problems.filter(found => found.code !== "node_away" || away.length < 2);
  const all = away.length > 1 ? [manyDown(away), ...rest] : rest;
  const rank = found => RANKS.indexOf(found.severity) * 4 + EFFECTS.has(found.code) - OUTAGES.has(found.code) - 2 * FAILURES.has(found.code);
  return all.map(withAction).sort((a, b) => rank(a) - rank(b));
}

function manyDown(away) {
  const {short = 0, unreadable = 0, whole = 0, unknown = 0} = cluster.partitions ?? {};
  const total = count(short + unreadable + whole + unknown);
  // With fewer nodes than replicas, none can be removed.
  const isEnough = cluster.members.length - away.length >= (cluster.ring?.copies ?? 1);
  // After the node's state, each message says what still works.
  const impact = away.map(found => found.says.match(/\. (.+)/)?.[1]).find(Boolean);
  return {
    code: "nodes_away", severity: "warn", about: away[0].about,
    says: `${count(away.length)} of ${count(cluster.members.length)} nodes are down.${impact ? ` ${impact}` : ""}`,
    means: `${count(short)} of ${total} partitions are degraded.`,
    do: [{text: `Start ${names(away.map(found => found.about), 4)}, or ${isEnough ? "remove" : "replace"} nodes that are permanently lost.`}],
  };
}

function withAction(found) {
  if (!managesCluster()) return found;
  if (found.code === "node_away") {
    return {...found, action: html`<button @click=${() => planChange("remove", found.about)}>Remove or replace…</button>`};
  }
  if (found.code === "task_paused" && (found.node ?? cluster.node) === cluster.node) {
    const resume = once(() => askMember(cluster.node, "POST", `v1/background/${encodeURIComponent(found.about)}/resume`, {}));
    return {...found, action: html`<button @click=${resume}>Resume it</button>`};
  }
  return found;
}

/** Render all remedies and further problems, unless the headline already covers them. */
function more(worst, others) {
  const unrelated = others.filter(found => !EFFECTS.has(found.code)).length;
  const commands = !worst?.action && worst?.do?.some(way => way.command);
  if (!unrelated && !commands) return nothing;
  const label = [worst ? "What to do" : "", unrelated ? `${unrelated} more` : ""].filter(Boolean).join(", and ");
  const listed = worst ? [worst, ...others] : others;
  return html`<details><summary>${label}</summary><ul class="problems">${listed.map(problem)}</ul></details>`;
}

const problem = found => html`<li><b>${withSigns(found.says)}</b> ${withSigns(found.means)}
  <ul>${found.do.map(way => html`<li>${way.text}${way.command ? html`<code>${way.command}</code>` : nothing}</li>`)}</ul></li>`;

function well() {
  if (!cluster.members.length || !cluster.partitions) return {severity: "none", says: "Loading…", means: ""};
  const recovering = cluster.members.filter(member => member.refill).map(member => member.name);
  if (recovering.length) return {severity: "note", says: `Recovering the lost data of ${names(recovering, 3)}.`, means: ""};
  if (cluster.isChecking) return {severity: "none", says: "Checking the nodes…", means: ""};
  const {short, unreadable, unknown} = cluster.partitions;
  if (short || unreadable || unknown) return {severity: "none", says: "Checking redundancy…", means: ""};
  const nodes = cluster.members.length;
  const copies = Math.min(cluster.ring?.copies ?? 0, nodes);
  const means = nodes === 1 ? "One node has the only replica of each file. Replicas are added when more nodes join."
    : copies > 1 ? `${count(nodes)} nodes are up. By default, each file has ${count(copies)} replicas.` : `${count(nodes)} nodes are up.`;
  return {severity: "well", says: "Healthy", means};
}
