// The deleted buckets that can still be restored.
import {html, nothing} from "./vendor/lit-html.js";
import {once} from "./actions.js";
import {get, send} from "./api.js";
import {openDialog} from "./dialog.js";
import {readable} from "./file_names.js";
import {duration, size, time} from "./format.js";
import {managesCluster, seesCluster} from "./session.js";

const PATH = "v1/deleted-buckets";
const SHOWN = 100;

/** The last response, or null if the user may not list deleted buckets. */
let retained = null;

/** Throw if the node cannot answer, and keep the last response then. */
export async function loadDeletedBuckets() {
  const unlessRefused = error => (error.status >= 400 && error.status < 500 ? null : Promise.reject(error));
  retained = seesCluster() ? await get(PATH).catch(unlessRefused) : null;
}

/** Return true if a deleted bucket of this name can still be restored, as far as the user may know. */
export const isRestorable = name => Boolean(retained?.buckets.some(bucket => bucket.name === name));

/** Return a sentence that says whether the deletion of a bucket can be undone. */
export function undoHint() {
  if (!retained) return "Only an administrator may be able to restore the bucket, for a limited time.";
  if (!retained.grace_seconds) return "This cannot be undone.";
  return `${managesCluster() ? "You" : "An administrator"} can restore the bucket for ${duration(retained.grace_seconds)}, unless disk space runs low.`;
}

function confirmAction({name, id}, action, changed) {
  const isPurge = action === "purge";
  const label = isPurge ? "Purge" : "Restore";
  openDialog({
    title: html`${label} <bdi>${readable(name)}</bdi>?`,
    button: `${label} bucket`,
    isDangerous: isPurge,
    content: () => html`<p>${isPurge ? "This frees all its files. It cannot be undone."
      : "The bucket returns with its files, settings and permissions. Its name must be free."}</p>`,
    // The id makes the request fail if somebody has restored or purged the bucket meanwhile.
    act: () => send("POST", `${PATH}/${encodeURIComponent(name)}/${action}?id=${id}`).finally(changed),
  });
}

/** Return the card with the deleted buckets, if there are any. `changed()` reloads all buckets. */
export function deletedBucketsCard(changed) {
  if (!retained?.buckets.length) return nothing;
  return html`<section class="card" aria-label="Deleted buckets"><h2>Deleted buckets</h2><table class="stacked">
    <thead><tr><th>Name</th><th class="number">Size</th><th class="number wide">Deleted</th>
      <th class="number wide">Kept until</th>${managesCluster() ? html`<th class="number">Actions</th>` : nothing}</tr></thead>
    <tbody>${retained.buckets.slice(0, SHOWN).map(bucket => html`<tr>
      <th scope="row"><bdi>${readable(bucket.name)}</bdi></th><td class="number">${size(bucket.bytes)}</td>
      <td class="number wide dim" data-label="Deleted">${time(bucket.deleted)}</td><td class="number wide dim" data-label="Kept until">${time(bucket.expires)}</td>
      ${managesCluster() ? html`<td class="number"><button class="quiet" @click=${once(() => confirmAction(bucket, "undelete", changed))}>Restore</button>
        <button class="quiet" @click=${once(() => confirmAction(bucket, "purge", changed))}>Purge</button></td>` : nothing}</tr>`)}</tbody>
  </table>${retained.buckets.length > SHOWN ? html`<p class="dim"><code>dynamo bucket ls --deleted</code> lists the rest.</p>` : nothing}</section>`;
}
