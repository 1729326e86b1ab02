// The page that shows the live state of one file's replicas, or the files that have a name.
import {html} from "./vendor/lit-html.js";
import {redraw} from "./drawing.js";
import {folderOf, linkTo, readable} from "./file_names.js";
import {holders, isDeleted, ringOf} from "./file_replicas.js";
import {locate} from "./file_fragments.js";
import {day, size} from "./format.js";
import {searchName, searchResult} from "./name_search.js";

export const title = "File location";
const ASK_MS = 2000;
let timer = 0;
let found = {id: null};

export function enter() {
  timer = setInterval(ask, ASK_MS);
}

export function leave() {
  clearInterval(timer);
  found = {id: null};
}

export function show([bucket = "", ...parts]) {
  const key = parts.join("/");
  const id = JSON.stringify([bucket, key]);
  if (found.id !== id) {
    found = {id, bucket, key};
    if (key) take(locate(bucket, key));
    else search();
  }
  if (!key) {
    return html`<div class="title"><h1>Files named “<bdi>${readable(bucket)}</bdi>”</h1></div>
      ${found.error ? html`<p class="notice bad" role="alert">${found.error} <button @click=${search}>Try again</button></p>`
        : found.told ? searchResult(found.told) : html`<p class="card empty dim" role="status">Searching…</p>`}`;
  }
  return html`<div class="title"><h1><bdi>${readable(key)}</bdi> <small class="dim">in <bdi>${readable(bucket)}</bdi></small></h1></div>
    ${found.error ? html`<p class="card">${found.error}</p>` : found.told ? copies(found.told, bucket, key)
      : html`<p class="card empty late dim" role="status">Loading…</p>`}`;
}

function ask() {
  if (!document.hidden && found.key) take(locate(found.bucket, found.key));
}

const search = () => take(searchName(found.bucket));

async function take(request) {
  const {id, bucket, key} = found;
  const answer = await request.then(told => ({told}), error => ({error: error.message}));
  if (found.id === id) found = {id, bucket, key, ...answer};
  redraw();
}

function copies(told, bucket, key) {
  const [version] = told.replicas.flatMap(({versions}) => versions);
  return html`<section class="card where">
    ${ringOf(told)}
    <div>
      <p>${version ? `${size(version.size)}, changed ${day(version.modified)}`
        : isDeleted(told) ? "This file was deleted. If its bucket keeps old versions, its folder offers to restore it." : "No reachable node has this file."}</p>
      ${holders(told)}
      <p><a href=${version ? linkTo(bucket, key, true) : linkTo(bucket, folderOf(key))}>Open its folder</a></p>
    </div>
  </section>`;
}
