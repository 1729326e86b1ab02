// The replicas of the open file, polled from the nodes every few seconds.
import {html, nothing} from "./vendor/lit-html.js";
import {cluster} from "./cluster_state.js";
import {redraw} from "./drawing.js";
import {fragmentLists, hasOnlyRecord, locate} from "./file_fragments.js";
import {fileRing} from "./ring.js";

const ASK_MS = 3000;

/** The last response (null until loaded) and the last error. */
const known = {told: null, error: ""};

/**
 * Poll a file's replicas until `signal` is aborted. Call `changed` if the file is written or
 * deleted.
 */
export async function followReplicas(bucket, key, signal, changed) {
  Object.assign(known, {told: null, error: ""});
  while (!signal.aborted) {
    if (!document.hidden) {
      try {
        const told = await locate(bucket, key, {signal});
        const before = known.told;
        Object.assign(known, {told, error: ""});
        if (before && versionsOf(before) !== versionsOf(told)) return changed();
      } catch (error) {
        if (signal.aborted) return;
        known.error = error.message;
      }
      redraw();
    }
    await new Promise(done => setTimeout(done, ASK_MS));
  }
}

function versionsOf({replicas}) {
  return [...new Set(replicas.flatMap(({versions}) => versions.map(({id}) => id)))].sort().join();
}

/** Return `{name, state, text, keeper}` for each owner, from the result of `locate`. */
export function describeReplicas({preference, replicas, large}) {
  const byName = new Map(replicas.map(replica => [replica.name, replica]));
  const newest = new Set();
  for (const {versions} of replicas) for (const {id} of versions) newest.add(id);
  for (const {versions, context} of replicas) {
    const has = new Set(versions.map(({id}) => id));
    // A sibling that a node's context covers but the node lacks has been superseded.
    for (const id of newest) if (!has.has(id) && isCovered(id, context)) newest.delete(id);
  }
  const keeperOf = name => replicas.find(({hint_for: kept}) => kept.includes(name))?.name;
  return preference.map(name => {
    const replica = byName.get(name);
    const keeper = keeperOf(name);
    if (!replica || replica.error || ["dead", "left"].includes(replica.liveness)) {
      const text = replica?.liveness === "alive" ? "is not responding" : "is down";
      return {name, state: "away", text, keeper};
    }
    const has = replica.versions.filter(({id}) => newest.has(id)).length;
    if (has === newest.size && has && hasOnlyRecord({large}, name)) return {name, state: "has", text: "has metadata only"};
    if (has === newest.size && has) return {name, state: "has", text: has > 1 ? `has ${has === 2 ? "both" : `all ${has}`} siblings` : "has a replica"};
    if (isDeleted({replicas})) return {name, state: "late", text: "has no current version"};
    const text = replica.versions.length ? "has a stale replica, which will be repaired" : "has no replica yet";
    return {name, state: "late", text, keeper};
  });
}

/** Return true if the nodes hold only tombstones of a file. */
export const isDeleted = ({replicas}) =>
  replicas.every(({versions}) => !versions.length) && replicas.some(({context}) => Object.keys(context ?? {}).length);

function isCovered(id, context) {
  const dot = id.lastIndexOf(".");
  return (context[id.slice(0, dot)] ?? 0) >= Number(id.slice(dot + 1));
}

/** Render the replicas of the open file. */
export function copies() {
  const {told, error} = known;
  if (error) return html`<p class="notice bad">${error}</p>`;
  if (!told) return nothing;
  return html`<div class="row"><h3>Replicas</h3><span class="dim">live, from every owner</span></div>
    ${ringOf(told)}${holders(told)}`;
}

/** Render a file's ring diagram, if the user may see the cluster. */
export const ringOf = told =>
  (cluster.ring ? fileRing({ring: cluster.ring, members: cluster.members, ...told}) : nothing);

/** List a file's owners with their replica states, followed by its fragment holders. */
export const holders = told => html`<ol class="holders">${describeReplicas(told).map(({name, state, text, keeper}, at) => html`<li>
  <i class=${state === "has" ? "" : "none"}>${at + 1}</i>
  <span><b>${name}</b> ${text}${keeper ? html`; <b>${keeper}</b> holds a hint for it` : nothing}</span></li>`)}</ol>
  ${fragmentLists(told)}`;
