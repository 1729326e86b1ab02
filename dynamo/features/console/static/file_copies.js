// Where each copy of the open file is, asked from the nodes themselves every few seconds.
import {html, nothing} from "./vendor/lit-html.js";
import {cluster} from "./cluster_state.js";
import {redraw} from "./drawing.js";
import {fragmentLists, hasOnlyRecord, locate} from "./file_fragments.js";
import {fileRing} from "./ring.js";

const ASK_MS = 3000;

/** The answer of the nodes, null until it is here, and why there is none. */
const known = {told: null, error: ""};

/**
 * Ask the nodes for the copies of a file again and again, until `signal` is aborted. Call `changed` if
 * somebody writes or deletes the file meanwhile.
 */
export async function followCopies(bucket, key, signal, changed) {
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

/**
 * Return a sentence for each node that should have a copy, and for others that have one, as a list of
 * `{name, state, text, keeper}`. `told` is the answer of `locate`.
 */
export function describeCopies({preference, replicas, large}) {
  const byName = new Map(replicas.map(replica => [replica.name, replica]));
  const newest = new Set();
  for (const {versions} of replicas) for (const {id} of versions) newest.add(id);
  for (const {versions, context} of replicas) {
    const has = new Set(versions.map(({id}) => id));
    // A node that knows of a version and does not have it has seen it replaced.
    for (const id of newest) if (!has.has(id) && isCovered(id, context)) newest.delete(id);
  }
  const keeperOf = name => replicas.find(({hint_for: kept}) => kept.includes(name))?.name;
  return preference.map(name => {
    const replica = byName.get(name);
    const keeper = keeperOf(name);
    if (!replica || replica.error || ["dead", "left"].includes(replica.liveness)) {
      const text = replica?.liveness === "alive" ? "does not answer" : "is away";
      return {name, state: "away", text, keeper};
    }
    const has = replica.versions.filter(({id}) => newest.has(id)).length;
    if (has === newest.size && has && hasOnlyRecord({large}, name)) return {name, state: "has", text: "has its record"};
    if (has === newest.size && has) return {name, state: "has", text: has > 1 ? `has ${has === 2 ? "both" : `all ${has}`} versions` : "has it"};
    if (isDeleted({replicas})) return {name, state: "late", text: "has no current version"};
    const text = replica.versions.length ? "has an older version, and gets the new one" : "has no copy yet";
    return {name, state: "late", text, keeper};
  });
}

/** Return true if the nodes know a file, and none has a version of it. */
export const isDeleted = ({replicas}) =>
  replicas.every(({versions}) => !versions.length) && replicas.some(({context}) => Object.keys(context ?? {}).length);

function isCovered(id, context) {
  const dot = id.lastIndexOf(".");
  return (context[id.slice(0, dot)] ?? 0) >= Number(id.slice(dot + 1));
}

/** Return the list of the open file's copies. */
export function copies() {
  const {told, error} = known;
  if (error) return html`<p class="notice bad">${error}</p>`;
  if (!told) return nothing;
  return html`<div class="row"><h3>Where it is</h3><span class="dim">live, from every copy</span></div>
    ${ringOf(told)}${holders(told)}`;
}

/** Return the ring with the copies of a file. Visitors who may not see the cluster get nothing. */
export const ringOf = told =>
  (cluster.ring ? fileRing({ring: cluster.ring, members: cluster.members, ...told}) : nothing);

/** Return the owners of a file as a list, each with what it has, and then the holders of its fragments. */
export const holders = told => html`<ol class="holders">${describeCopies(told).map(({name, state, text, keeper}, at) => html`<li>
  <i class=${state === "has" ? "" : "none"}>${at + 1}</i>
  <span><b>${name}</b> ${text}${keeper ? html`; <b>${keeper}</b> keeps its copy meanwhile` : nothing}</span></li>`)}</ol>
  ${fragmentLists(told)}`;
