// Looks for a file of which the user knows only the name. The store has no index for that, so this reads listings.
import {html, nothing} from "./vendor/lit-html.js";
import {get, pathOf} from "./api.js";
import {folderOf, readable} from "./file_names.js";
import {names} from "./format.js";
import {whereIs} from "./search_field.js";
import {foldersIn} from "./session.js";

/** Each request lists up to 1,000 names. */
const REQUESTS_MAX = 20;
const MATCHES_MAX = 20;

/**
 * @typedef {object} Search
 * @property {{bucket: string, key: string}[]} matches
 * @property {string[]} unfinished The buckets that were not searched to their end.
 * @property {boolean} isPartial True if there are buckets that the user may not see.
 */

/**
 * Return the user's own folder in a bucket, or "". Such a user may not be allowed to list the others.
 * @param {string} bucket
 */
const ownFolderIn = bucket => /** @type {{prefix: string}[]} */ (foldersIn(bucket))[0]?.prefix ?? "";

/**
 * Return the files whose name, without its folder, contains `text`.
 * @param {string} text
 * @returns {Promise<Search>}
 */
export async function searchName(text) {
  const wanted = text.normalize().toLowerCase();
  /** @type {{buckets: {name: string}[], partial?: boolean}} */
  const {buckets, partial} = await get("v1/buckets");
  // Buckets take turns, so that a large one cannot hide the others.
  const turns = buckets.map(({name}) => ({bucket: name, prefix: ownFolderIn(name), after: ""}));
  /** @type {Search} */
  const {matches, unfinished, isPartial} = {matches: [], unfinished: [], isPartial: Boolean(partial)};
  for (let requests = 0; requests < REQUESTS_MAX && matches.length < MATCHES_MAX; requests += 1) {
    const turn = turns.shift();
    if (!turn) break;
    const {bucket, prefix, after} = turn;
    /** @type {{objects: {key: string}[], next: string | null} | null} */
    const page = await get(`${pathOf(bucket)}/objects?${new URLSearchParams({prefix, start_after: after})}`).catch(() => null);
    for (const {key} of page?.objects ?? []) {
      if (key.slice(folderOf(key).length).normalize().toLowerCase().includes(wanted)) matches.push({bucket, key});
    }
    if (page?.next) turns.push({...turn, after: page.next});
    else if (!page || prefix) unfinished.push(bucket);
  }
  const cutOff = matches.splice(MATCHES_MAX);
  return {matches, isPartial, unfinished: [...new Set([...unfinished, ...[...turns, ...cutOff].map(({bucket}) => bucket)])]};
}

/** @param {Search} search */
export const searchResult = ({matches, unfinished, isPartial}) => html`<section class="card found-files">
  ${matches.length ? html`<ul>${matches.map(({bucket, key}) => html`
    <li class="wrap"><a href=${whereIs(bucket, key)}><bdi>${readable(`${bucket}/${key}`)}</bdi></a></li>`)}</ul>` : html`<p>No file with this name was found.</p>`}
  ${unfinished.length ? html`<p class="notice">The search did not cover all of <bdi>${names(unfinished.map(readable))}</bdi>.</p>` : nothing}
  ${isPartial ? html`<p class="dim">Only the buckets that you may see were searched.</p>` : nothing}
  <p class="dim">To go straight to a file, type its bucket, a slash and its whole name, such as photos/2026/cat.jpg.</p>
</section>`;
