// The fragments of a large file in a bucket with an erasure code.
import {html, nothing} from "./vendor/lit-html.js";
import {encodeKey, get} from "./api.js";

/** Files of at most so many bytes are never coded. */
const CHUNK = 1024 * 1024;

const STATES = {there: "has", missing: "lacks", damaged: "has a damaged copy of", away: "is away with", moving: "hands over"};

/** Return the answer of `/v1/ring/BUCKET/KEY`, and as `large` the versions that a code concerns. */
export async function locate(bucket, key, options) {
  const [name, file] = [encodeURIComponent(bucket), encodeKey(key)];
  const told = await get(`v1/ring/${name}/${file}`, options);
  if (!told.replicas.some(({versions}) => versions.some(({size}) => size > CHUNK))) return {...told, large: []};
  const {versions} = await get(`v1/buckets/${name}/fragments/${file}`, options).catch(error => {
    // An older node knows no codes, and without an owner nobody knows the fragments.
    if ([404, 503].includes(error.status)) return {versions: []};
    throw error;
  });
  return {...told, large: versions.filter(({says}) => says)};
}

/** Return true if a node has the record of a coded file, and no full copy. */
export const hasOnlyRecord = ({large}, name) =>
  large.some(({coded}) => coded) && !large.some(({copies}) => copies.some(member => member.split("/")[0] === name));

/** Return a fragment's sign in the picture: the number of a data fragment, or P or Q for parity. */
export const signOf = ({k, index}) => (k === 1 ? "=" : index < k ? String(index + 1) : "PQ"[index - k]);

/** Return what a node does with its fragment, such as "has parity fragment P". */
export const wordsOf = fragment => `${STATES[fragment.state]} ${fragment.k === 1 ? "a full copy"
  : fragment.index < fragment.k ? `fragment ${signOf(fragment)} of ${fragment.k}` : `parity fragment ${signOf(fragment)}`}`;

/** Return how each large version lies, with a list of its fragments. */
export const fragmentLists = ({large}) => large.map(({says, spare, coded, fragments}, at) => html`
  <p class=${coded && spare < 1 ? "warn" : ""}>${large.length > 1 ? `Version ${at + 1}: ` : ""}${says}</p>
  ${fragments.length ? html`<ul class="holders" aria-label="Fragments">${fragments.map(fragment => html`<li>
    <i class=${fragment.state === "there" ? "" : "none"} aria-hidden="true">${signOf(fragment)}</i>
    <span><b>${fragment.member}</b> ${wordsOf(fragment)}</span></li>`)}</ul>` : nothing}`);
