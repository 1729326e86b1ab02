// The dialog that sums the listing of a folder. Closing it stops the count.
import {html, nothing} from "./vendor/lit-html.js";
import {get, pathOf} from "./api.js";
import {openDialog} from "./dialog.js";
import {ASKED_MAX, isVersioned} from "./file_listing.js";
import {readable} from "./file_names.js";
import {count, files, size} from "./format.js";
import {within} from "./long_requests.js";

const newSum = hasVersions => ({
  hasVersions, files: 0, bytes: 0, oldVersions: 0, oldBytes: 0, unreadable: 0, withSiblings: 0,
  isComplete: false, error: "", stop: new AbortController(),
});

/** Show the size of all files whose names begin with `prefix`. */
export function showFolderSize(bucket, prefix) {
  let sum = newSum(false);
  const restart = event => {
    sum.stop.abort();
    sum = newSum(event.target.checked);
    addListing(sum, bucket, prefix, dialog);
  };
  const dialog = openDialog({
    title: html`Size of <bdi>${readable(prefix || bucket)}</bdi>`,
    closed: () => sum.stop.abort(),
    content: () => html`${report(sum)}
      ${isVersioned() ? html`<label class="check"><input type="checkbox" name="versions" @input=${restart}> Include old versions</label>` : nothing}
      <p class="dim">This includes all subfolders, but no replicas or unfinished uploads.</p>`,
  });
  addListing(sum, bucket, prefix, dialog);
}

async function addListing(sum, bucket, prefix, dialog) {
  const route = sum.hasVersions ? "versions" : "objects";
  try {
    for (let after = ""; after !== null;) {
      const query = new URLSearchParams({prefix, start_after: after, limit: ASKED_MAX});
      const page = await get(`${pathOf(bucket)}/${route}?${query}`, {signal: within(sum.stop.signal)});
      for (const entry of page[route]) addEntry(sum, entry);
      after = page.next;
      dialog.draw();
    }
    sum.isComplete = true;
  } catch (error) {
    if (!sum.stop.signal.aborted) sum.error = error.message;
  }
  dialog.draw();
}

function addEntry(sum, entry) {
  if (entry.deleted) return;
  if (entry.unreadable) {
    sum.unreadable += 1;
  } else if (entry.latest === false) {
    sum.oldVersions += 1;
    sum.oldBytes += entry.size;
  } else {
    sum.files += 1;
    sum.bytes += entry.size;
    if (entry.versions > 1) sum.withSiblings += 1;
  }
}

function report(sum) {
  const {isComplete, error, unreadable, withSiblings, oldVersions} = sum;
  const isCounting = !isComplete && !error && !sum.stop.signal.aborted;
  const bytes = sum.bytes + sum.oldBytes;
  return html`<div class="effect" role="status" aria-busy=${isCounting}>
      <p><b>${isComplete && !unreadable && !withSiblings ? "" : "At least "}${size(bytes)} in ${files(sum.files)}${sum.hasVersions
        ? ` and ${count(oldVersions)} old ${oldVersions === 1 ? "version" : "versions"}` : ""}</b></p>
      <p class="dim">${count(bytes)} bytes${sum.hasVersions ? `, of which old versions have ${size(sum.oldBytes)}` : ""}</p>
      ${unreadable ? html`<p>Not counted: ${files(unreadable)} that cannot be read now.</p>` : nothing}
      ${withSiblings ? html`<p>Only one sibling is counted for ${files(withSiblings)}.</p>` : nothing}
      ${isCounting ? html`<p class="row"><span>Counting…</span><button type="button" @click=${() => sum.stop.abort()}>Stop</button></p>`
        : isComplete ? nothing : html`<p>The count stopped before the end.</p>`}
    </div>
    ${error ? html`<p class="notice bad" role="alert">${error}</p>` : nothing}`;
}
