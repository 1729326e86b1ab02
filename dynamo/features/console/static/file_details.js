// The panel of the open file: preview, actions, properties and replicas.
import {html, nothing} from "./vendor/lit-html.js";
import {once} from "./actions.js";
import {ask, errorOf, get, listsSiblings, pathOf} from "./api.js";
import {byAuthor} from "./authors.js";
import {redraw} from "./drawing.js";
import {copyAndRenameButtons} from "./file_copies.js";
import {askToDeleteFile} from "./file_deletion.js";
import {downloadLink, namedLinkFor} from "./file_download.js";
import {listing, load, refreshSoon, reveal} from "./file_listing.js";
import {copies, followReplicas} from "./file_replicas.js";
import {currentAuthor, currentLock, fileHistory, readHistory, wasDeleted} from "./file_history.js";
import {linkTo, readable, shortName} from "./file_names.js";
import {kindOf, preview, readText} from "./file_preview.js";
import {mayChange} from "./file_state.js";
import {fileTags, readTags} from "./file_tags.js";
import {siblingChoice} from "./file_siblings.js";
import {keepFocus} from "./focus.js";
import {count, day, size} from "./format.js";
import {headerText} from "./header_text.js";
import {linkFor, shareFile} from "./share.js";

/** Headers of a stored file that are shown among its properties. */
const TOLD = {
  "content-encoding": "Encoding",
  "content-language": "Language",
  "content-disposition": "Disposition",
  "cache-control": "Caching",
  expires: "Expires",
};
const EXACT = {dateStyle: "medium", timeStyle: "medium"};
const META = "x-dynamo-meta-";
const DEFAULT_CACHING = "private, dynamo-default";

/** The open file. `file` is null until loaded. `versions` is null unless there are siblings. */
const opened = {bucket: "", key: null, file: null, versions: null, context: "", error: null, stop: null};

/** Open a file, unless it is open already. A key of null closes the open one. */
export function openFile(bucket, key) {
  if (bucket === opened.bucket && key === opened.key) return;
  opened.stop?.abort();
  Object.assign(opened, {bucket, key, file: null, versions: null, error: null});
  reveal(key);
  if (key === null) return void readHistory(bucket, null);
  readFile();
  // On a narrow screen the file takes the place of the list.
  keepFocus(() => document.querySelector("#file"));
}

/** Load the open file's properties and replicas. */
export async function readFile() {
  opened.stop?.abort();
  const {signal} = (opened.stop = new AbortController());
  const {bucket, key} = opened;
  try {
    const path = pathOf(bucket, key);
    followReplicas(bucket, key, signal, () => {
      readFile();
      refreshSoon(bucket);
    });
    readHistory(bucket, key);
    const response = await ask("HEAD", path, {signal});
    const context = response.headers.get("X-Dynamo-Context");
    let [file, versions] = [null, null];
    if (listsSiblings(response)) {
      ({versions} = await get(path, {signal}));
      versions = await Promise.all(versions.map(version => readVersion(bucket, key, version, signal)));
    } else if (response.ok) {
      readTags(bucket, key);
      file = await describe(bucket, key, path, response);
    } else if (response.status === 404) {
      throw errorOf(404, {detail: "This file does not exist. Somebody may have deleted it."});
    } else {
      throw errorOf(response.status);
    }
    signal.throwIfAborted(); // A later read may have found the file deleted.
    Object.assign(opened, {file, versions, context, error: null});
    redraw();
    for (const each of versions ?? [file]) {
      if (each.kind === "text") each.text = await readText(each.path, each.size, signal);
      redraw();
    }
  } catch (error) {
    if (signal.aborted) return;
    Object.assign(opened, {error, file: null, versions: null});
    redraw();
  }
}

async function readVersion(bucket, key, version, signal) {
  const path = `${pathOf(bucket, key)}?version=${encodeURIComponent(version.id)}`;
  const response = await ask("HEAD", path, {signal});
  if (!response.ok) await get(path, {signal}); // Only a GET response has the error message.
  return {...version, ...await describe(bucket, key, path, response, version.id)};
}

/** Extract a file's metadata from response headers. `link` and `download` are URLs that need no credential. */
async function describe(bucket, key, path, {headers}, version) {
  const link = await linkFor(bucket, key, path, version);
  const download = headers.has("Content-Disposition") ? await namedLinkFor(bucket, key, path, version) : link;
  const type = headerText(headers.get("Content-Type") ?? "");
  const more = [];
  for (const [name, value] of headers) {
    const label = TOLD[name] ?? (name.startsWith(META) ? name.slice(META.length) : "");
    if (label && value !== DEFAULT_CACHING) more.push([label, headerText(value)]);
  }
  return {
    name: key, path, link, download, type, more, kind: kindOf(key, type), size: Number(headers.get("Content-Length")),
    etag: headers.get("ETag")?.replaceAll('"', "") ?? "", modified: headers.get("Last-Modified"),
  };
}

const reread = () => Promise.all([opened.key === null || readFile(), listing.bucket && load()]);

/** Return the card of the open file. */
export function fileDetails() {
  const {bucket, key, file, versions, error} = opened;
  const folder = linkTo(bucket, listing.folder);
  return html`<section class="card details ${versions ? "wide" : ""}" aria-labelledby="file" @keydown=${pressed}>
    <div class="row">
      <h2 id="file" class="wrap" tabindex="-1"><bdi>${shortName(key, listing.folder)}</bdi></h2>
      <a class="button quiet close" href=${folder} aria-label="Close the file" @click=${close}>✕</a>
    </div>
    ${error?.status === 404 && wasDeleted() ? html`<p class="notice">This file is deleted. Its old versions are below.</p>`
      : error ? html`<p class="notice bad" role="alert">${error.message}
      <button @click=${readFile}>Try again</button></p>` : nothing}
    ${!file && !versions && !error ? html`<p class="dim">Reading…</p>` : nothing}
    ${versions ? siblingChoice(opened, reread) : nothing}
    ${file ? one(file) : nothing}
    ${fileHistory(version => readVersion(bucket, key, version), reread)}
    ${error ? nothing : copies()}
    ${file ? properties(file) : nothing}
  </section>`;
}

function one(file) {
  const {bucket, key} = opened;
  const share = once(() => shareFile(bucket, key, shortName(key, listing.folder)));
  const remove = once(() => askToDeleteFile(bucket, key, () => (location.hash = linkTo(bucket, listing.folder))));
  // The preview takes a while to load, and must not move the buttons then.
  return html`<div class="links">
      ${downloadLink(file, "Download", "button main")}
      <button @click=${share}>Share…</button>
      ${copyAndRenameButtons(bucket, {name: key}, close)}
      ${mayChange(bucket, key) ? html`<button @click=${remove}>Delete…</button>` : nothing}
    </div>
    ${preview(file)}
    <p class="dim wrap">${size(file.size)}, changed ${day(file.modified)} ${byAuthor(currentAuthor(), false)}</p>
    ${currentLock()}
    ${fileTags(bucket, key)}`;
}

/** Render a file's metadata, collapsed by default. */
function properties(file) {
  return html`<details><summary>Properties</summary><dl>
      <dt>Size</dt><dd>${count(file.size)} bytes</dd>
      <dt>Type</dt><dd class="wrap"><bdi>${readable(file.type)}</bdi></dd>
      <dt>Changed</dt><dd>${new Date(file.modified).toLocaleString("en-GB", EXACT)}</dd>
      <dt>ETag</dt><dd class="wrap">${file.etag}</dd>
      ${file.more.map(([name, value]) => html`<dt>${name}</dt><dd class="wrap"><bdi>${readable(value)}</bdi></dd>`)}
    </dl></details>`;
}

function pressed(event) {
  if (event.key === "Escape") close();
}

/** Close the file, and put the focus back to its row. */
function close() {
  const row = [...document.querySelectorAll(".list tr")].find(({dataset}) => dataset.name === opened.key);
  addEventListener("hashchange", () => keepFocus(() => row?.querySelector("a")), {once: true});
  location.hash = linkTo(opened.bucket, listing.folder);
}
