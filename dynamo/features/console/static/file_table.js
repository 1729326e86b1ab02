// The list of the open folder, one page at a time.
import {html, nothing, svg} from "./vendor/lit-html.js";
import {once} from "./actions.js";
import {deletedFiles, restoreButton} from "./deleted_files.js";
import {copyAndMoveButtons, copyAndRenameButtons} from "./file_copies.js";
import {askToDeleteAll, askToDeleteRows} from "./file_deletion.js";
import {findSoon, listing, load, nextPage, previousPage, select, selectAll, sortBy} from "./file_listing.js";
import {lockMark} from "./file_lock.js";
import {linkTo, oneLine, readable, shortName} from "./file_names.js";
import {isByName, nextOrder} from "./file_order.js";
import {kindOf} from "./file_preview.js";
import {mayChange} from "./file_state.js";
import {downloadZip} from "./file_zip.js";
import {showFolderSize} from "./folder_size.js";
import {count, day, size} from "./format.js";
import {menu} from "./menu.js";
import {session} from "./session.js";
import {showUnfinishedUploads} from "./unfinished_uploads.js";

const PICTURES = {
  folder: "M2 4h5l1.5 2H14v7H2z",
  image: "M2 3h12v10H2zM2 11l3.5-3.5L9 11l2-2 3 3",
  video: "M2 3h12v10H2zM6.5 6v4l3.5-2z",
  audio: "M6 12V4l7-1v8M6 12a2 1.5 0 1 1-4 0 2 1.5 0 1 1 4 0M13 11a2 1.5 0 1 1-4 0 2 1.5 0 1 1 4 0",
  file: "M4 2h5l3 3v9H4zM6 8h4M6 11h4",
};

/** Return true if the user may delete the file or the folder of a row. */
const isMine = row => mayChange(listing.bucket, row.name);

/** Return the list. `open` is the name of the file that is shown beside it, or null. */
export function fileTable(open) {
  const {rows, error, selected} = listing;
  return html`
    <div class="row tools">${[finder(), restoreButton(), zipButton(), folderMenu()]}</div>
    ${selected.size ? html`<div class="row tools selection">${selectionTools()}</div>` : nothing}
    ${deletedFiles()}
    ${error ? html`<p class="notice bad" role="alert">${error.message}
      <button @click=${load}>Try again</button></p>` : nothing}
    ${reachOfOrder()}
    ${rows?.length ? table(rows, open) : nothing}
    ${rows?.length === 0 && !error ? empty() : nothing}
    ${rows === null && !error ? html`<p class="empty late dim">Reading…</p>` : nothing}
    ${pages()}`;
}

function finder() {
  return html`<input type="search" placeholder="Names that begin with…" .value=${listing.typed}
    aria-label="Find names that begin with" @input=${event => findSoon(event.target.value)}>`;
}

function zipButton() {
  const {rows, begin, folder} = listing;
  if (!rows?.length) return nothing;
  return html`<button @click=${once(() => downloadZip())}>Download ${begin ? "these" : folder ? "folder" : "all"} as zip</button>`;
}

function folderMenu() {
  const {bucket, folder} = listing;
  return menu("More", html`<button @click=${() => showFolderSize(bucket, folder)}>Folder size</button>
    ${session.client === "nobody" ? nothing : html`<button @click=${() => showUnfinishedUploads(bucket, folder)}>Unfinished uploads</button>`}`);
}

/** Render a notice if the sort order does not cover the whole folder. */
function reachOfOrder() {
  const {order, read, rows, loading, folder} = listing;
  if (isByName(order) || !rows) return nothing;
  if (!read) return loading ? html`<p class="notice late" role="status">Reading the folder to sort it…</p>` : nothing;
  if (read.last === null) return nothing;
  return html`<p class="notice" role="status"><b>This is not the order of the whole folder.</b> Only its first
    ${count(read.rows.length)} names are sorted, up to “<bdi>${shortName(read.last, folder)}</bdi>”.
    Type the beginning of a name above to sort others, or sort by name from A to Z to see all.</p>`;
}

function selectionTools() {
  const {rows, selected, bucket, folder, begin, next, starts} = listing;
  // A key may be pressed before the page shows the last selection.
  const chosen = () => rows.filter(row => selected.has(row.name));
  const only = selected.size === 1 ? chosen()[0] : null;
  const hasMore = selected.size === rows.length && (next !== null || starts.length > 1);
  return html`<b>${count(selected.size)} selected</b>
    <button @click=${once(() => downloadZip(chosen()))}>Download as zip</button>
    ${hasMore ? html`<button @click=${once(() => downloadZip())}>Download all pages</button>` : nothing}
    ${only?.isFolder ? html`<button @click=${() => showFolderSize(bucket, only.name)}>Folder size</button>` : nothing}
    ${only ? copyAndRenameButtons(bucket, only, () => selectAll([])) : copyAndMoveButtons(bucket, folder, chosen, () => selectAll([]))}
    ${chosen().every(isMine) ? html`<button @click=${once(() => askToDeleteRows(bucket, chosen()))}>Delete…</button>` : nothing}
    ${hasMore && mayChange(bucket, folder + begin)
      ? html`<button @click=${once(() => askToDeleteAll(bucket, folder, begin))}>Delete everything ${begin ? "with this prefix" : "in this folder"}…</button>`
      : nothing}
    <button class="quiet" @click=${() => selectAll([])}>Select none</button>`;
}

function table(rows, open) {
  const {selected, folder} = listing;
  const all = selected.size === rows.length;
  const choose = event => selectAll(event.target.checked ? rows : []);
  return html`<table class="file-table" @keydown=${pressed}>
    <thead><tr>
      <th class="box"><input type="checkbox" aria-label="Select all on this page" .checked=${all}
        .indeterminate=${selected.size > 0 && !all} @change=${choose}></th>
      ${column("name", "Name", "")}${column("size", "Size", "number")}${column("modified", "Changed", "number changed")}
    </tr></thead>
    <tbody>${rows.map(row => tableRow(row, row.name === open, folder))}</tbody>
  </table>
  <p class="keys dim">↑ ↓ move · Space selects${rows.some(isMine) ? " · Delete deletes" : ""} · Escape closes the file</p>`;
}

/** Render a sortable column header. */
function column(by, text, kind) {
  const {order} = listing;
  const direction = order.by !== by ? nothing : order.isDescending ? "descending" : "ascending";
  return html`<th class=${kind} aria-sort=${direction}><button @click=${() => sortBy(nextOrder(order, by))}>${text}</button></th>`;
}

function tableRow(row, isOpen, folder) {
  const isSelected = listing.selected.has(row.name);
  const name = shortName(row.name, folder);
  const link = linkTo(listing.bucket, row.name, !row.isFolder);
  const isKnown = !row.isFolder && !row.unreadable;
  const choose = event => select(row.name, event.target.checked, event.shiftKey);
  return html`<tr class=${isOpen || isSelected ? "chosen" : ""} data-name=${row.name}>
    <td class="box"><input type="checkbox" aria-label="Select ${name}" .checked=${isSelected} @click=${choose}></td>
    <td><div class="name"><a href=${link} aria-current=${isOpen ? "true" : "false"}>${picture(row)}${oneLine(name)}</a>
      ${row.versions > 1 ? html`<a class="badge" href=${link}>${row.versions} siblings${isMine(row) ? ": choose" : ""}</a>` : nothing}
      ${lockMark(row.locks)}
      ${row.unreadable ? html`<span class="badge">cannot be read now</span>` : nothing}</div></td>
    <td class="number">${isKnown ? size(row.size) : ""}</td>
    <td class="number changed dim">${isKnown ? day(row.modified) : ""}</td>
  </tr>`;
}

function picture(row) {
  const kind = row.isFolder ? "folder" : kindOf(row.name);
  const lines = PICTURES[kind] ?? PICTURES.file;
  return html`<svg class="icon" viewBox="0 0 16 16" width="16" height="16" role="img"
    aria-label=${row.isFolder ? "Folder" : "File"}>${svg`<path d=${lines}></path>`}</svg>`;
}

function empty() {
  const {begin, bucket, folder} = listing;
  if (begin) {
    return html`<div class="empty"><p>No name here begins with “<bdi>${readable(begin)}</bdi>”.</p>
      <p class="dim">This finds only the beginning of a name in this folder. Upper and lower case must match.</p></div>`;
  }
  return html`<div class="empty"><p><b>${folder ? "There is nothing in this folder." : "This bucket is empty."}</b></p>
    ${mayChange(bucket, folder) ? html`<p class="dim">Drop files or whole folders here, or press “Upload files”.</p>` : nothing}</div>`;
}

function pages() {
  const {rows, next, starts, loading} = listing;
  if (!rows || (next === null && starts.length === 1)) return nothing;
  return html`<nav class="pager" aria-label="Pages">
    <button ?disabled=${starts.length === 1 || loading} @click=${previousPage}>Previous</button>
    <span class="dim">Page ${count(starts.length)}</span>
    <button ?disabled=${next === null || loading} @click=${nextPage}>Next</button>
  </nav>`;
}

/** Move between the rows with the arrow keys, select with Space, delete with Delete. */
function pressed(event) {
  const row = event.target.closest("tbody tr");
  if (!row || event.ctrlKey || event.metaKey || event.altKey) return;
  const {name} = row.dataset;
  const chosen = listing.rows.find(each => each.name === name);
  const steps = {ArrowDown: row.nextElementSibling, ArrowUp: row.previousElementSibling,
    Home: row.parentElement.firstElementChild, End: row.parentElement.lastElementChild};
  if (event.key in steps) {
    steps[event.key]?.querySelector("a").focus();
  } else if (event.key === " " && event.target.matches("a")) {
    select(name, !listing.selected.has(name), event.shiftKey);
  } else if (event.key === "Delete") {
    const some = listing.selected.size ? listing.rows.filter(each => listing.selected.has(each.name)) : [chosen];
    if (some.every(isMine)) once(() => askToDeleteRows(listing.bucket, some))(event);
  } else if (event.key === "Escape") {
    location.hash = linkTo(listing.bucket, listing.folder);
  } else {
    return;
  }
  event.preventDefault();
}
