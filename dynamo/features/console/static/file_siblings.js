// Shows the siblings of a file side by side, so that the user can choose one.
import {html, nothing} from "./vendor/lit-html.js";
import {once} from "./actions.js";
import {pathOf} from "./api.js";
import {redraw} from "./drawing.js";
import {downloadLink} from "./file_download.js";
import {preview} from "./file_preview.js";
import {isSameState, mayChange, readState} from "./file_state.js";
import {keepFocus} from "./focus.js";
import {size, time} from "./format.js";
import {newIdempotencyKey, postAndWait} from "./long_requests.js";

/** True while a sibling is being kept. A second choice would make a new conflict. */
let isKeeping = false;

/** Render the siblings. `reread()` is awaited after each attempt to keep one. */
export function siblingChoice({bucket, key, versions, context}, reread) {
  const isMine = mayChange(bucket, key);
  const keep = version => once(async () => {
    if (isKeeping) return;
    isKeeping = true;
    redraw();
    try {
      await keepSibling(bucket, key, version.id, context);
    } finally {
      await reread();
      isKeeping = false;
      redraw();
    }
    keepFocus(() => document.querySelector("#file"));
  });
  return html`<p class="notice">${versions.length > 2 ? "Several" : "Two"} clients wrote this file at the same time, and the store kept the writes as siblings.
      ${isMine ? "Choose the one to keep." : "A user with write permission can choose the one to keep."}</p>
    <div class="versions">${versions.map(version => html`<article>
      <h3>${time(version.modified)}</h3>
      <p class="dim">written through ${version.node} · ${size(version.size)}</p>
      <div class="links">
        ${isMine ? html`<button class="main" aria-disabled=${isKeeping} @click=${keep(version)}>Keep this one</button>` : nothing}
        ${downloadLink(version, "Download", "button")}
      </div>
      ${preview(version)}
    </article>`)}</div>`;
}

/** Copy a sibling onto its file, which keeps all its attributes. The context covers the siblings that the user saw. */
async function keepSibling(bucket, key, version, context) {
  if (!isSameState({exists: true, context}, await readState(bucket, key))) {
    throw new Error("Somebody has changed this file meanwhile, so nothing was done. Check it again.");
  }
  const headers = {"Idempotency-Key": newIdempotencyKey(), "X-Dynamo-Context": context};
  await postAndWait(pathOf(bucket, key, "copy"), {bucket, key, version, tags: "keep"}, headers, new AbortController().signal);
}
