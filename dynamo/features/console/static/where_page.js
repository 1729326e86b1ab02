// The page that shows the live state of one file's replicas.
import {html} from "./vendor/lit-html.js";
import {redraw} from "./drawing.js";
import {holders, isDeleted, ringOf} from "./file_replicas.js";
import {locate} from "./file_fragments.js";
import {readable} from "./file_names.js";
import {day, size} from "./format.js";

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

export function show([bucket, ...parts]) {
  const key = parts.join("/");
  const id = JSON.stringify([bucket, key]);
  if (found.id !== id) {
    found = {id, bucket, key};
    ask();
  }
  return html`<div class="title"><h1><bdi>${readable(key)}</bdi> <small class="dim">in <bdi>${readable(bucket)}</bdi></small></h1></div>
    ${found.error ? html`<p class="card">${found.error}</p>` : found.told ? copies(found.told, bucket, parts)
      : html`<p class="card empty late dim" role="status">Loading…</p>`}`;
}

async function ask() {
  const {id, bucket, key} = found;
  if (document.hidden || id === null) return;
  const answer = await locate(bucket, key).then(told => ({told}), error => ({error: error.message}));
  if (found.id === id) found = {id, bucket, key, ...answer};
  redraw();
}

function copies(told, bucket, parts) {
  const folder = [bucket, ...parts.slice(0, -1)].map(encodeURIComponent).join("/");
  const [version] = told.replicas.flatMap(({versions}) => versions);
  return html`<section class="card where">
    ${ringOf(told)}
    <div>
      <p>${version ? `${size(version.size)}, changed ${day(version.modified)}`
        : isDeleted(told) ? "This file was deleted. If its bucket keeps old versions, its folder offers to restore it." : "No reachable node has this file."}</p>
      ${holders(told)}
      <p><a href=${`#/files/${folder}/`}>Open its folder</a></p>
    </div>
  </section>`;
}
