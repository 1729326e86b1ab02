// The Files page: buckets, the open folder, and the open file.
import {html, nothing} from "./vendor/lit-html.js";
import {redraw} from "./drawing.js";
import {bucketCard, bucketList, bucketNamed, buckets, bucketTable, loadBuckets, newBucketButton, opennessOf} from "./bucket_list.js";
import {letKeyOwn} from "./bucket_dialogs.js";
import {deletedBucketsCard} from "./deleted_buckets.js";
import {openDialog} from "./dialog.js";
import {chosenFiles, readDrop} from "./dropped_files.js";
import {fileDetails, openFile} from "./file_details.js";
import {closeFolder, load, listing, openFolder, refreshSoon} from "./file_listing.js";
import {addsDots, foldersTo, linkTo, NO_DOTS, readable, readLink, shortName} from "./file_names.js";
import {mayChange} from "./file_state.js";
import {fileTable} from "./file_table.js";
import {upload} from "./file_uploads.js";
import {askFor} from "./login_fields.js";
import {foldersIn, homeFolder, mayMakeBuckets, seesCluster, session} from "./session.js";

export const title = "Files";

/** The maximum number of folders in the breadcrumbs. */
const FOLDERS_SHOWN = 6;

const BUCKETS_MS = 10000;
let timer = 0;

/** True while files are dragged over the page. */
let isDropping = false;

export function enter() {
  readAgain();
  timer = setInterval(() => document.hidden || lookAround(), BUCKETS_MS);
  for (const [event, handler] of Object.entries(HANDLERS)) addEventListener(event, handler);
}

export function leave() {
  openFile("", null);
  clearInterval(timer);
  for (const [event, handler] of Object.entries(HANDLERS)) removeEventListener(event, handler);
}

/** Reload the buckets and the open folder, for example when the window regains focus. */
function readAgain() {
  loadBuckets();
  if (listing.bucket) load();
}

/** Read the buckets again, and the open folder if others have changed something in its bucket. */
async function lookAround() {
  const {bucket} = listing;
  const sizeOf = ({objects, bytes} = {}) => `${objects} ${bytes}`;
  const before = sizeOf(bucketNamed(bucket));
  await loadBuckets();
  if (bucket && sizeOf(bucketNamed(bucket)) !== before) refreshSoon(bucket);
}

export function show(path) {
  // An address that names no page leads to the user's own folder. "#/files/" still lists the buckets.
  const home = /^(#\/?)?$/.test(location.hash) && homeFolder();
  if (home) {
    history.replaceState(null, "", linkTo(home.bucket, home.prefix));
    path = [home.bucket, ...home.prefix.split("/")];
  }
  const {bucket, folder, key} = readLink(path);
  if (bucket && isClosed(bucket)) return manage(bucket);
  openFolder(bucket, folder);
  openFile(bucket, key);
  const shows = key === null ? (bucket ? "folder" : "buckets") : "file";
  return html`<div class="files ${isDropping ? "dropping" : ""}" data-shows=${shows}>
    ${bucket ? head(bucket, folder) : html`<div class="title"><h1 tabindex="-1">Files</h1>${newBucketButton("New bucket", "main")}</div>`}
    <div class="columns">
      ${bucket && session.client !== "nobody" ? html`<div class="side">${bucketList(bucket)}${bucketCard(bucket)}</div>` : nothing}
      <section class="card list" aria-label=${bucket ? "Files" : "Buckets"}>${bucket ? [migrationNotice(bucket), ownFolders(bucket, folder), fileTable(key)] : start()}</section>
      ${key === null ? nothing : fileDetails()}
    </div>
    ${bucket ? nothing : deletedBucketsCard(loadBuckets)}
  </div>`;
}

const migrationNotice = bucket => (bucketNamed(bucket)?.migrating
  ? html`<p class="notice">Files cannot be uploaded, changed or deleted while this bucket is being migrated.</p>` : nothing);

/** Render links to the user's own folders in a bucket, unless one of them is open. They may still be empty. */
function ownFolders(bucket, open) {
  const folders = foldersIn(bucket);
  if (!folders.length || folders.some(({prefix}) => open.startsWith(prefix))) return nothing;
  return html`<p class="notice own-folders">Your ${folders.length > 1 ? "folders" : "folder"}:
    ${folders.map(({prefix}, at) => html`${at ? ", " : ""}<a href=${linkTo(bucket, prefix)}><bdi>${readable(prefix)}</bdi></a>`)}</p>`;
}

/**
 * Return true if the user sees a bucket only as the admin or as an observer. A key without grants
 * may still read through a policy.
 */
function isClosed(bucket) {
  if (session.client === "admin") return true;
  const hasRight = session.key?.rights.some(found => found.bucket === bucket);
  return seesCluster() && !hasRight && listing.bucket === bucket && listing.error?.code === "access_denied";
}

function letMyKeyIn(bucket) {
  openDialog({
    title: "Let your key use this bucket?",
    button: "Allow it",
    content: () => html`<p>The key <b>${session.key.name || session.key.id}</b> becomes an owner of <bdi>${readable(bucket)}</bdi>.
      Whoever has the key can then read, write and delete all its files.</p>`,
    act: () => letKeyOwn(bucket).then(loadBuckets).then(closeFolder).then(redraw),
  });
}

/** Return a bucket as the admin and observers see it: with its properties, and without its files. */
function manage(bucket) {
  return html`<div class="files" data-shows="folder">${head(bucket, "")}
    <div class="columns"><div class="side">${bucketList(bucket)}${bucketCard(bucket)}</div>
      <section class="card list" aria-label="Files"><div class="empty">
        <p><b>${session.key ? "Your key may not read this bucket." : "The admin token cannot access files."}</b></p>
        <p class="dim">${session.hasToken ? "You can change this bucket, and choose who may use it." : "Observers see the name and the size of a bucket."}
          Its files need an access key that may read them.</p>
        ${!session.hasToken ? nothing : session.key ? html`<button class="main" @click=${() => letMyKeyIn(bucket)}>Let my key use it…</button>`
          : html`<button class="main" @click=${() => askFor("key")}>Add an access key…</button>`}</div></section>
    </div></div>`;
}

/** Render the bucket table, or the empty state. */
function start() {
  if (buckets.error) return html`<p class="notice bad" role="alert">${buckets.error}</p>`;
  if (!buckets.list) return html`<p class="empty late dim">Reading the buckets…</p>`;
  if (buckets.list.length) return bucketTable();
  return html`<div class="empty">
    <p><b>There are no buckets ${session.client === "key" && !seesCluster() ? "for this key" : "yet"}.</b></p>
    <p class="dim">${mayMakeBuckets() ? "Files are kept in buckets. Create one, and drop your files into it."
      : "Ask somebody with the admin token, or the owner of a bucket, to let this key use one."}</p>
  </div>`;
}

function head(bucket, folder) {
  const folders = foldersTo(folder);
  const left = Math.max(0, folders.length - FOLDERS_SHOWN);
  const shown = [folders[0], ...folders.slice(left + 1)].filter(Boolean);
  const crumb = (name, text) => html`<span class="dim">/</span>
    <a href=${linkTo(bucket, name)} aria-current=${name === folder ? "page" : "false"}><bdi>${text}</bdi></a>`;
  return html`<div class="row head">
    <h1 class="crumbs" tabindex="-1"><a class="up" href="#/files/">Files</a>
      ${crumb("", readable(bucket))}
      ${shown.map((name, at) => [
        at === 1 && left ? html`<span class="dim">/ …</span>` : nothing,
        crumb(name, shortName(name, folders[folders.indexOf(name) - 1] ?? "")),
      ])}${opennessOf(bucket) ? html`<span class="badge calm">${opennessOf(bucket)}</span>` : nothing}</h1>
    ${mayChange(bucket, folder) && !isClosed(bucket) ? html`<button @click=${() => newFolder(bucket, folder)}>New folder</button>
      ${chooser("Upload folder", "", true)} ${chooser("Upload files", "main", false)}` : nothing}
  </div>`;
}

/** Return a button that lets one choose files, or a folder. */
function chooser(text, kind, isFolder) {
  const choose = event => event.currentTarget.nextElementSibling.click();
  const chosen = event => {
    if (isFolder && !event.target.files.length) sayNoFile();
    upload(listing.bucket, listing.folder, chosenFiles(event.target));
    event.target.value = "";
  };
  return html`<button class=${kind} @click=${choose}>${text}</button><input type="file" hidden multiple
    ?webkitdirectory=${isFolder} aria-label=${text} @change=${chosen}>`;
}

function newFolder(bucket, folder) {
  openDialog({
    title: "New folder",
    button: "Open it",
    isReady: ({name}) => Boolean(name) && !addsDots(name, ""),
    content: ({fields}) => html`
      <label>Name <input name="name" autofocus autocomplete="off"></label>
      <p class="warn" role="status">${addsDots(fields.name ?? "", "") ? NO_DOTS : nothing}</p>
      <p class="dim">The store has no folders. A file named
        “<bdi>${readable(folder + (fields.name || "2026"))}/cat.jpg</bdi>” is shown in a folder. So the folder
        is there as soon as you put a file into it.</p>`,
    act: ({name}) => {
      location.hash = linkTo(bucket, `${folder}${name.replace(/\/$/, "")}/`);
    },
  });
}

/** Return true if the user may put files into the open folder. */
const takesFiles = () => listing.bucket !== "" && mayChange(listing.bucket, listing.folder);

function over(event) {
  if (!event.dataTransfer.types.includes("Files")) return;
  event.preventDefault();
  event.dataTransfer.dropEffect = takesFiles() ? "copy" : "none";
  if (isDropping || !takesFiles()) return;
  isDropping = true;
  redraw();
}

function out(event) {
  if (event.relatedTarget) return; // The drag is still over the page.
  isDropping = false;
  redraw();
}

async function dropped(event) {
  event.preventDefault();
  const {bucket, folder} = listing;
  isDropping = false;
  redraw();
  if (takesFiles() && !(await readDrop(event.dataTransfer, files => upload(bucket, folder, files)))) sayNoFile();
}

function sayNoFile() {
  const content = () => html`<p>The store keeps files only, and a folder exists as long as a file is in it.</p>`;
  openDialog({title: "There was no file to upload", content});
}

/** Window-wide handlers: otherwise a file dropped outside the list would replace the page. */
const HANDLERS = {focus: readAgain, dragover: over, dragleave: out, drop: dropped};
