// The fragments of a large file in a bucket with an erasure code.
import {html, nothing} from "./vendor/lit-html.js";
import {encodeKey, get} from "./api.js";

/** Files up to this size are never erasure-coded. */
const CHUNK = 1024 * 1024;

const STATES = {there: "has", missing: "lacks", damaged: "has a damaged copy of", away: "is down and holds", moving: "is transferring"};

/**
 * Return the response of `/v1/ring/BUCKET/KEY`. `large` lists the siblings eligible for erasure
 * coding.
 */
export async function locate(bucket, key, options) {
  const [name, file] = [encodeURIComponent(bucket), encodeKey(key)];
  const told = await get(`v1/ring/${name}/${file}`, options);
  if (!told.replicas.some(({versions}) => versions.some(({size}) => size > CHUNK))) return {...told, large: []};
  const {versions} = await get(`v1/buckets/${name}/fragments/${file}`, options).catch(error => {
    if (error.status === 503) return {versions: []}; // No owner is reachable.
    throw error;
  });
  return {...told, large: versions.filter(({says}) => says)};
}

/** Return true if a node has an erasure-coded file's metadata, but no full replica. */
export const hasOnlyRecord = ({large}, name) =>
  large.some(({coded}) => coded) && !large.some(({copies}) => copies.some(member => member.split("/")[0] === name));

/** Return a fragment's label: its number for data, or P or Q for parity. */
export const signOf = ({k, index}) => (k === 1 ? "=" : index < k ? String(index + 1) : "PQ"[index - k]);

/** Describe a fragment's state, such as "has parity fragment P". */
export const wordsOf = fragment => `${STATES[fragment.state]} ${fragment.k === 1 ? "a full replica"
  : fragment.index < fragment.k ? `fragment ${signOf(fragment)} of ${fragment.k}` : `parity fragment ${signOf(fragment)}`}`;

/** Render the redundancy and the fragments of each large sibling. */
export const fragmentLists = ({large}) => large.map(({says, spare, coded, fragments}, at) => html`
  <p class=${coded && spare < 1 ? "warn" : ""}>${large.length > 1 ? `Sibling ${at + 1}: ` : ""}${says}</p>
  ${fragments.length ? html`<ul class="holders" aria-label="Fragments">${fragments.map(fragment => html`<li>
    <i class=${fragment.state === "there" ? "" : "none"} aria-hidden="true">${signOf(fragment)}</i>
    <span><b>${fragment.member}</b> ${wordsOf(fragment)}</span></li>`)}</ul>` : nothing}`);
