// Lists and restores the deleted files of the open folder in a versioned bucket.
import {html, nothing} from "./vendor/lit-html.js";
import {once} from "./actions.js";
import {byAuthor} from "./authors.js";
import {isVersioned, listing, load} from "./file_listing.js";
import {linkTo, oneLine, shortName} from "./file_names.js";
import {mayChange} from "./file_state.js";
import {keepFocus} from "./focus.js";
import {count, day, names} from "./format.js";
import {askToRestore, restoreFile} from "./restore.js";

/** Lists of up to this many rows start expanded. */
const FEW = 3;
const SHOWN = 200;

function report(bucket, folder, text, isBad = false) {
  if (bucket !== listing.bucket || folder !== listing.folder) return;
  listing.news = {text, isBad};
  return load().then(() => keepFocus());
}

function restoreFolder(prefix, how) {
  const {bucket, folder} = listing;
  askToRestore(bucket, prefix, text => report(bucket, folder, text), how);
}

function restore({name, isFolder}) {
  if (isFolder) return restoreFolder(name);
  const {bucket, folder} = listing;
  return restoreFile(bucket, name).then(remarks => report(bucket, folder, `Restored “${shortName(name, folder)}”. ${remarks}`.trim()),
    error => report(bucket, folder, error.message, true));
}

/** Return the button that restores the open folder, if the bucket keeps old versions. */
export function restoreButton() {
  const {bucket, folder, deleted} = listing;
  if (!isVersioned() || !mayChange(bucket, folder)) return nothing;
  return html`<button @click=${() => restoreFolder(folder, deleted.length ? "deleted" : "moment")}>Restore ${folder ? "this folder" : "files"}…</button>`;
}

/** Return the deleted files and folders, and what the last restore or download has done. */
export function deletedFiles() {
  const {deleted, news, rows, folder, hasMoreDeleted} = listing;
  const shown = deleted.slice(0, SHOWN);
  return html`<p class="notice ${news?.isBad ? "bad" : "well"}" role="status" ?hidden=${!news}>${news?.text}</p>
    ${deleted.length ? html`<details class="deleted" ?open=${deleted.length <= FEW || !rows?.length}>
      <summary class="cut">Deleted here: ${count(deleted.length)}${hasMoreDeleted ? " or more" : ""}
        <bdi class="dim">${names(shown.slice(0, FEW).map(row => shortName(row.name, folder)))}${deleted.length > FEW ? "…" : ""}</bdi></summary>
      <ul>${shown.map(deletedRow)}</ul>
      ${hasMoreDeleted || deleted.length > SHOWN ? html`<p class="dim">There are more. Type the beginning of a name above to find one.</p>` : nothing}
    </details>` : nothing}`;
}

function deletedRow(row) {
  const {bucket, folder} = listing;
  const name = shortName(row.name, folder) + (row.isFolder ? "/" : "");
  return html`<li class="row">
    <a class="cut" href=${linkTo(bucket, row.name, !row.isFolder)}>${oneLine(name)}</a>
    <span class="dim cut when">${row.isFolder ? "folder" : day(row.deleted)} ${byAuthor(row.author, false)}</span>
    ${mayChange(bucket, row.name) ? html`<button aria-label="Restore ${name}" @click=${once(() => restore(row))}>Restore</button>` : nothing}
  </li>`;
}
