// The version history of the open file, with preview, restore and delete.
import {html, nothing} from "./vendor/lit-html.js";
import {once} from "./actions.js";
import {get, pathOf} from "./api.js";
import {byAuthor} from "./authors.js";
import {redraw} from "./drawing.js";
import {downloadLink} from "./file_download.js";
import {load} from "./file_listing.js";
import {describeLocks, fileLock, lockMark, readLock} from "./file_lock.js";
import {preview, readText} from "./file_preview.js";
import {mayChange} from "./file_state.js";
import {keepFocus} from "./focus.js";
import {size, time} from "./format.js";
import {restoreFile} from "./restore.js";
import {session} from "./session.js";
import {askToDeleteVersion} from "./version_deletion.js";

const PAGE = 20;

/** `shown` has the id of the version that is open, and its `file` or an `error` when they are read. */
const past = {bucket: "", key: null, versions: [], next: null, author: null, lock: null, shown: null, news: null, error: "", isBusy: false};

/** Counts the reads of the history, so that a late response cannot bring back a deleted version. */
let reads = 0;

/** Return true if the newest version of the open file is a delete marker. */
export const wasDeleted = () => past.versions[0]?.deleted ?? false;

/** Return who has stored the open file, if that is known. */
export const currentAuthor = () => past.author;

/** Render the locks of the current version. */
export const currentLock = () => lockPanel(past.lock);

/** Render the locks of a version, and keep its marks up to date without reading the history again. */
const lockPanel = lock => fileLock(lock, () => {
  const version = lock.bucket === past.bucket && lock.key === past.key && past.versions.find(({id}) => id === lock.version);
  const {retention} = lock.retention;
  if (version) version.locks = {retention: retention?.active ? retention : null, legal_hold: lock.hold.legal_hold};
  load();
});

async function readCurrentLock(bucket, key) {
  const lock = await readLock(bucket, key);
  if (bucket !== past.bucket || key !== past.key) return;
  // An open dialog updates the object that it was given.
  past.lock = lock && past.lock && lock.version === past.lock.version ? Object.assign(past.lock, lock) : lock;
  redraw();
}

const readPage = (bucket, key, after = "") => get(`${pathOf(bucket, key, "versions")}?limit=${PAGE}&start_after=${after}`);

/** Read the newest versions of a file, or those after the version `after`. */
export async function readHistory(bucket, key, after = "") {
  if (bucket !== past.bucket || key !== past.key) Object.assign(past, {bucket, key, versions: [], next: null, author: null, lock: null, shown: null, news: null, error: ""});
  const mine = (reads += 1);
  if (key === null || session.client === "nobody") return;
  const told = await readPage(bucket, key, after).catch(error => ({error}));
  if (!after && (told.error || told.versioning === "on")) readCurrentLock(bucket, key);
  if (mine !== reads) return;
  // The user may lack permission to list versions.
  past.error = told.error && ![401, 403, 404].includes(told.error.status) ? told.error.message : "";
  if (told.error) {
    if (!after) Object.assign(past, {versions: [], next: null, author: null});
    return redraw();
  }
  if (!after) past.author = told.versions[0]?.author;
  if (told.versioning !== "off") Object.assign(past, {versions: [...(after ? past.versions : []), ...told.versions], next: told.next});
  redraw();
}

/** Return the list of versions. `read(version)` describes one, and `changed()` is called after a restore or a delete. */
export function fileHistory(read, changed) {
  const {bucket, key, versions, next, news, error} = past;
  if (!versions.length && !news && !error) return nothing;
  return html`<h3 id="history" tabindex="-1">Versions</h3>
    <p class="notice ${news?.isBad ? "bad" : "well"}" role="status" ?hidden=${!news}>${news?.text}</p>
    ${error ? html`<p class="notice bad" role="alert">The versions cannot be read. ${error}
      <button @click=${() => readHistory(bucket, key)}>Try again</button></p>` : nothing}
    <ol class="history" aria-labelledby="history">${versions.map(version => historyRow(version, read, changed))}</ol>
    ${next ? html`<button class="quiet" @click=${() => readHistory(bucket, key, next)}>Show older versions</button>` : nothing}`;
}

function historyRow(version, read, changed) {
  const {bucket, key, shown, isBusy} = past;
  const when = time(version.modified);
  const locks = describeLocks(version.locks);
  const isOld = !version.latest && !version.deleted;
  const isShown = isOld && shown?.id === version.id;
  return html`<li class=${version.deleted ? "removed" : version.latest ? "current" : ""}>
    <div class="row">
      <span><time datetime=${version.modified} title=${new Date(version.modified).toLocaleString("en-GB", {dateStyle: "medium", timeStyle: "medium"})}>${when}</time>
        <span class="dim">${version.deleted ? "deleted" : size(version.size)}</span></span>
      ${version.latest && !version.deleted ? html`<span class="badge calm">current</span>` : nothing}
      ${isOld ? html`<button class="quiet" aria-label="Open the version of ${when}" aria-expanded=${isShown}
        @click=${() => toggle(version, read)}>${isShown ? "Close" : "Open"}</button>` : nothing}
      ${isOld && mayChange(bucket, key) ? html`<button aria-label="Restore the version of ${when}" ?disabled=${isBusy}
        @click=${() => restore(version, changed)}>Restore</button>` : nothing}
    </div>
    ${locks ? html`<div class="dim version-locks">${lockMark(version.locks)}<span aria-hidden="true">${locks}</span></div>` : nothing}
    ${version.author ? html`<span class="dim wrap author">${byAuthor(version.author)}</span>` : nothing}
    <div class="row version-id">
      <code class="dim wrap" title="Version id">${version.id}</code>
      ${mayChange(bucket, key) ? html`<button class="quiet" aria-label="Delete the version of ${when}" ?disabled=${isBusy}
        @click=${once(() => askToDeleteVersion(bucket, key, version, text => forget(bucket, key, version, text, changed)))}>Delete…</button>` : nothing}
    </div>
    ${isShown ? opened(shown) : nothing}
  </li>`;
}

function opened({file, lock, error}) {
  if (error) return html`<p class="notice bad" role="alert">${error}</p>`;
  if (!file) return html`<p class="dim">Reading…</p>`;
  return html`${preview(file)}<p>${downloadLink(file, "Download this version")}</p>${lockPanel(lock)}`;
}

async function toggle(version, read) {
  const shown = (past.shown = past.shown?.id === version.id ? null : {id: version.id});
  redraw();
  if (!shown) return;
  try {
    const [file, lock] = await Promise.all([read(version), readLock(past.bucket, past.key, version.id)]);
    if (file.kind === "text") file.text = await readText(file.path, file.size);
    Object.assign(shown, {file, lock});
  } catch (error) {
    shown.error = error.message;
  }
  redraw();
}

async function restore(version, changed) {
  const {bucket, key, versions: [seen], isBusy} = past;
  if (isBusy) return;
  past.isBusy = true;
  redraw();
  // A file in use may never stop changing, so a second click restores. The replaced content stays as an old version.
  const isConfirmed = past.news?.askedAbout === version.id;
  const news = await (isConfirmed ? restoreFile(bucket, key, version.id) : restoreOver(bucket, key, version, seen)).then(
    remarks => ({text: `Restored the version of ${time(version.modified)}. ${remarks}`.trim()}),
    error => ({text: error.message, isBad: true, askedAbout: error.askedAbout}));
  await report(bucket, key, news, changed);
  past.isBusy = false;
  redraw();
}

/** Restore a version, unless the newest one is no longer the one that the user has `seen`. */
async function restoreOver(bucket, key, version, seen) {
  const {versions: [newest]} = await readPage(bucket, key);
  if (newest.id !== seen.id || newest.etag !== seen.etag) {
    const error = new Error("Somebody has changed this file meanwhile, so nothing was restored. Check its versions, and restore again.");
    throw Object.assign(error, {askedAbout: version.id});
  }
  return restoreFile(bucket, key, version.id);
}

function forget(bucket, key, version, text, changed) {
  if (bucket === past.bucket && key === past.key) past.versions = past.versions.filter(({id}) => id !== version.id);
  // The dialog still has the focus, and gives it back to its button.
  setTimeout(report, 0, bucket, key, {text}, changed);
}

function report(bucket, key, news, changed) {
  if (bucket !== past.bucket || key !== past.key) return;
  Object.assign(past, {news, shown: null});
  // The rows shift, so the focused button would refer to another version.
  document.querySelector("#history")?.focus();
  keepFocus();
  return changed();
}
