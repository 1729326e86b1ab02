// The open folder: one page of its list, and what is selected in it.
import {get, pathOf} from "./api.js";
import {redraw} from "./drawing.js";
import {BY_NAME, inOrder, isByName, SORTED_MAX} from "./file_order.js";
import {keepFocus} from "./focus.js";
import {session} from "./session.js";

/** Rows of a page. More would make the page slow, and nobody reads them. */
const PAGE_ROWS = 200;
/** The node's maximum page size. */
export const ASKED_MAX = 1000;
const FIND_MS = 250;
const REFRESH_MS = 2000;
/** The maximum number of requests for deleted files. Each scans 1,000 versions. */
const LOOKS_MAX = 5;

/** The open folder. A bucket of "" means that none is open. */
export const listing = {
  bucket: "",
  folder: "",
  /** The name filter: a prefix within the folder. */
  begin: "",
  /** The text in the filter's field, which becomes `begin` after a pause. */
  typed: "",
  /** The order of the rows. It stays when another folder is opened. */
  order: BY_NAME,
  /**
   * For client-side sorting: `{rows, last}`, all loaded rows in name order. `last` is the last name
   * loaded if the folder has more.
   */
  read: null,
  /** The start of each page up to this one: a name, or a row index with client-side sorting. */
  starts: [""],
  /** The rows: folders, then files. Null until loaded. */
  rows: null,
  /** Where the next page begins, null on the last page. */
  next: null,
  error: null,
  loading: false,
  /** The bucket's versioning: "off", "on" or "paused". Null if it is not known. */
  versioning: null,
  /** Rows of deleted folders and files that have old versions, and whether there may be more. */
  deleted: [],
  hasMoreDeleted: false,
  /** What the last restore or download in this folder has done, as `{text, isBad}`, or null. */
  news: null,
  /** Names of the selected rows. */
  selected: new Set(),
};

let request = null;
let refreshAt = 0;
let findTimer = 0;
/** The name of a file that the list must show when it has loaded, or null. */
let wanted = null;
/** The folders whose deleted files the user may not list, and the key with the permissions that it had then. */
const refused = {key: "", folders: new Set()};

/** Return true if the open bucket may have old versions. */
export const isVersioned = () => ["on", "paused"].includes(listing.versioning);

/** List a folder from its beginning, unless it is open already. */
export function openFolder(bucket, folder) {
  if (bucket === listing.bucket && folder === listing.folder) return;
  if (bucket !== listing.bucket) listing.versioning = null;
  Object.assign(listing, {bucket, folder, begin: "", typed: "", starts: [""], read: null, rows: null, next: null, error: null, deleted: [], news: null});
  listing.selected.clear();
  clearTimeout(findTimer);
  request?.abort();
  // The focused link is about to be removed, so the first row of the new list gets the focus.
  const isFromList = document.activeElement.closest(".list") !== null;
  if (bucket) load().then(() => isFromList && keepFocus(firstRow));
}

const firstRow = () => document.querySelector(".list tbody a") ?? document.querySelector("main h1");

/** Discard the listing, so that the folder is reloaded when next opened. */
export function closeFolder() {
  openFolder("", "");
}

/** List only names that begin with `text`, after the folder's own name, once the user stops typing. */
export function findSoon(text) {
  listing.typed = text;
  clearTimeout(findTimer);
  findTimer = setTimeout(find, FIND_MS, text);
  redraw();
}

function find(text) {
  Object.assign(listing, {begin: text, typed: text, read: null});
  goTo([""]);
}

/** Filter the list by a file's name, if the file may be on another page. Null stands for no file. */
export function reveal(key) {
  wanted = key;
  if (key === null || !listing.rows || listing.loading) return;
  wanted = null;
  const {rows, deleted, next, starts, begin, folder} = listing;
  const isWhole = next === null && starts.length === 1 && key.startsWith(folder + begin);
  if (!isWhole && ![...rows, ...deleted].some(row => row.name === key)) find(key.slice(folder.length));
}

/** Show the folder in another order, from its beginning. */
export function sortBy(order) {
  Object.assign(listing, {order, next: null});
  goTo([""]);
}

export function nextPage() {
  turnTo([...listing.starts, listing.next]);
}

export function previousPage() {
  turnTo(listing.starts.slice(0, -1));
}

/** Show another page and scroll to its top, because the pager is below the list. */
async function turnTo(starts) {
  await goTo(starts);
  document.querySelector(".list")?.scrollIntoView();
}

function goTo(starts) {
  listing.starts = starts;
  listing.selected.clear();
  if (isByName(listing.order) || !listing.read) return load();
  showSorted();
  return redraw();
}

function showSorted() {
  const {read, order, starts} = listing;
  while (starts.length > 1 && starts.at(-1) >= read.rows.length) starts.pop(); // Files were deleted.
  const start = Number(starts.at(-1));
  listing.rows = inOrder(read.rows, order).slice(start, start + PAGE_ROWS);
  listing.next = start + PAGE_ROWS < read.rows.length ? start + PAGE_ROWS : null;
}

/** Fetch one page of rows, and the cursor for the next. */
async function readRows(bucket, prefix, after, limit, signal) {
  const asked = new URLSearchParams({prefix, delimiter: "/", start_after: after, limit});
  const {prefixes, objects, next} = await get(`${pathOf(bucket)}/objects?${asked}`, {signal});
  if (next !== null && !prefixes.length && !objects.length) return readRows(bucket, prefix, next, limit, signal);
  return {rows: [...prefixes.map(name => ({name, isFolder: true})), ...objects.map(file => ({...file, name: file.key}))], next};
}

/** Fetch up to `SORTED_MAX` rows for client-side sorting. */
async function readToSort(bucket, prefix, signal) {
  const rows = [];
  let last = "";
  while (last !== null && rows.length < SORTED_MAX) {
    const told = await readRows(bucket, prefix, last, Math.min(ASKED_MAX, SORTED_MAX - rows.length), signal);
    rows.push(...told.rows);
    last = told.next;
  }
  return {rows, last};
}

/** Return the present rows of the shown page, or those of all pages if the browser sorts them. */
export async function readShownRows() {
  const {bucket, folder, begin, starts, order} = listing;
  return (await (isByName(order) ? readRows(bucket, folder + begin, starts.at(-1), PAGE_ROWS) : readToSort(bucket, folder + begin))).rows;
}

/** Read the shown page again. */
export async function load() {
  request?.abort();
  const mine = (request = new AbortController());
  listing.loading = true;
  redraw();
  const {bucket, folder, begin, starts, order} = listing;
  loadDeleted(bucket, folder, begin, mine.signal);
  try {
    const told = await (isByName(order) ? readRows(bucket, folder + begin, starts.at(-1), PAGE_ROWS, mine.signal) : readToSort(bucket, folder + begin, mine.signal));
    if (isByName(order) && !told.rows.length && starts.length > 1) return goTo(starts.slice(0, -1)); // The page's files were deleted.
    const before = listing.rows;
    Object.assign(listing, isByName(order) ? {...told, read: null} : {read: told});
    if (listing.read) showSorted();
    keepRowFocus(before);
    listing.error = null;
    keepSelected();
  } catch (error) {
    if (mine.signal.aborted) return;
    listing.error = error;
  }
  listing.loading = false;
  reveal(wanted);
  redraw();
}

async function loadDeleted(bucket, folder, begin, signal) {
  const key = JSON.stringify(session.key);
  if (key !== refused.key) Object.assign(refused, {key, folders: new Set()});
  const path = JSON.stringify([bucket, folder]);
  if (session.client === "nobody" || refused.folders.has(path)) return;
  const prefix = folder + begin;
  const [folders, files] = [[], []];
  let told = {next: ""};
  try {
    for (let looks = 0; looks < LOOKS_MAX && told.next !== null; looks += 1) {
      const query = new URLSearchParams({prefix, start_after: told.next, scan_limit: 1000});
      told = await get(`${pathOf(bucket)}/deleted?${query}`, {signal});
      folders.push(...told.prefixes.map(name => ({name, isFolder: true})));
      files.push(...told.objects.map(file => ({...file, name: file.key})));
    }
  } catch (error) {
    if (error.code === "access_denied") refused.folders.add(path);
    return;
  }
  if (signal.aborted) return;
  files.sort((a, b) => Date.parse(b.deleted) - Date.parse(a.deleted));
  Object.assign(listing, {versioning: told.versioning, deleted: [...folders, ...files], hasMoreDeleted: told.next !== null});
  redraw();
}

/** Return the first name after `name` in `rows` that `stays`, or else the last one before it. */
function nearestName(rows, name, stays) {
  const names = rows.map(row => row.name);
  const at = names.indexOf(name);
  return names.slice(at).find(stays) ?? names.findLast(stays);
}

/** Focus a control of a row after the next render, unless a dialog has opened. */
function focusRow(name, control) {
  requestAnimationFrame(() => requestAnimationFrame(() => {
    const row = [...document.querySelectorAll(".list tbody tr")].find(({dataset}) => dataset.name === name);
    const target = row?.querySelector(control) ?? document.querySelector(".list input[type=search]");
    if (!document.querySelector("dialog[open]")) target?.focus({focusVisible: true});
  }));
}

/** Focus the row that follows those with these names, which are about to go. */
export function focusRowAfter(names) {
  const gone = new Set(names);
  focusRow(nearestName(listing.rows ?? [], names[0], name => !gone.has(name)) ?? names[0], "a");
}

/** Keep the focus on its file when the rows shift. Otherwise the Delete key would ask about another one. */
function keepRowFocus(before) {
  const focused = document.activeElement;
  const name = focused.closest(".list tbody tr")?.dataset.name;
  if (name === undefined || !before) return;
  const names = listing.rows.map(row => row.name);
  if (names[before.findIndex(row => row.name === name)] === name) return;
  focusRow(nearestName(before, name, each => names.includes(each)) ?? names.at(-1), focused.localName);
}

/** Drop selected names that are not listed any more. */
function keepSelected() {
  const names = new Set(listing.rows.map(row => row.name));
  for (const name of listing.selected) if (!names.has(name)) listing.selected.delete(name);
}

/** Read the page again soon, at most once in two seconds, because files in `bucket` have changed. */
export function refreshSoon(bucket) {
  if (refreshAt || bucket !== listing.bucket) return;
  refreshAt = setTimeout(() => {
    refreshAt = 0;
    // A read that has begun already may miss the change.
    if (listing.loading) refreshSoon(listing.bucket);
    else if (listing.bucket) load();
  }, REFRESH_MS);
}

/** Select or deselect a row. With `range`, include all rows back to the last one clicked. */
export function select(name, on, range = false) {
  const names = listing.rows.map(row => row.name);
  const here = names.indexOf(name);
  const from = range && names.includes(select.last) ? names.indexOf(select.last) : here;
  for (const each of names.slice(Math.min(from, here), Math.max(from, here) + 1)) {
    if (on) listing.selected.add(each);
    else listing.selected.delete(each);
  }
  select.last = name;
  redraw();
}

/** Select these rows and no others. */
export function selectAll(rows) {
  listing.selected = new Set(rows.map(row => row.name));
  redraw();
}
