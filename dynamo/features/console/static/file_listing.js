// The open folder: one page of its list, and what is selected in it.
import {get, pathOf} from "./api.js";
import {keepFocus} from "./dialog.js";
import {redraw} from "./drawing.js";
import {session} from "./session.js";

/** Rows of a page. More would make the page slow, and nobody reads them. */
const PAGE_ROWS = 200;
const REFRESH_MS = 2000;
/** Requests that look for deleted files, each among 1,000 versions. */
const LOOKS_MAX = 5;

/** The open folder. A bucket of "" means that none is open. */
export const listing = {
  bucket: "",
  folder: "",
  /** Only names that go on like this are listed. */
  begin: "",
  /** The names after which the pages up to this one begin. */
  starts: [""],
  /** The rows: folders, then files. Null until the first answer. */
  rows: null,
  /** The name after which the next page begins, null on the last page. */
  next: null,
  error: null,
  loading: false,
  /** The bucket's versioning: "off", "on" or "paused". Null if it is not known. */
  versioning: null,
  /** Rows of deleted folders and files that have old versions, and whether there may be more. */
  deleted: [],
  hasMoreDeleted: false,
  /** What the last restore in this folder has done, as `{text, isBad}`, or null. */
  news: null,
  /** Names of the selected rows. */
  selected: new Set(),
};

let request = null;
let refreshAt = 0;

/** List a folder from its beginning, unless it is open already. */
export function openFolder(bucket, folder) {
  if (bucket === listing.bucket && folder === listing.folder) return;
  if (bucket !== listing.bucket) listing.versioning = null;
  Object.assign(listing, {bucket, folder, begin: "", starts: [""], rows: null, next: null, error: null, deleted: [], news: null});
  listing.selected.clear();
  request?.abort();
  // A link of the list may have led here. It is gone now, so the first row of the new list takes over.
  const isFromList = document.activeElement.closest(".list") !== null;
  if (bucket) load().then(() => isFromList && keepFocus(firstRow));
}

const firstRow = () => document.querySelector(".list tbody a") ?? document.querySelector("main h1");

/** Forget the open folder, so that it is read anew when it is opened again. */
export function closeFolder() {
  openFolder("", "");
}

/** List only names that begin with `text`, after the folder's own name. */
export function find(text) {
  listing.begin = text;
  goTo([""]);
}

export function nextPage() {
  turnTo([...listing.starts, listing.next]);
}

export function previousPage() {
  turnTo(listing.starts.slice(0, -1));
}

/** Show another page from its beginning. The buttons that lead there are at the end of the list. */
async function turnTo(starts) {
  await goTo(starts);
  document.querySelector(".list")?.scrollIntoView();
}

function goTo(starts) {
  listing.starts = starts;
  listing.selected.clear();
  return load();
}

/** Read the shown page again. */
export async function load() {
  request?.abort();
  const mine = (request = new AbortController());
  listing.loading = true;
  redraw();
  const {bucket, folder, begin, starts} = listing;
  const asked = {prefix: folder + begin, delimiter: "/", start_after: starts.at(-1), limit: PAGE_ROWS};
  loadDeleted(bucket, asked.prefix, mine.signal);
  try {
    const told = await get(`${pathOf(bucket)}/objects?${new URLSearchParams(asked)}`, mine);
    const folders = told.prefixes.map(name => ({name, isFolder: true}));
    listing.rows = [...folders, ...told.objects.map(file => ({...file, name: file.key}))];
    listing.next = told.next;
    listing.error = null;
    keepSelected();
  } catch (error) {
    if (mine.signal.aborted) return;
    listing.error = error;
  }
  listing.loading = false;
  redraw();
}

async function loadDeleted(bucket, prefix, signal) {
  if (session.client === "nobody") return;
  const [folders, files] = [[], []];
  let told = {next: ""};
  try {
    for (let looks = 0; looks < LOOKS_MAX && told.next !== null; looks += 1) {
      told = await get(`${pathOf(bucket)}/deleted?${new URLSearchParams({prefix, start_after: told.next})}`, {signal});
      folders.push(...told.prefixes.map(name => ({name, isFolder: true})));
      files.push(...told.objects.map(file => ({...file, name: file.key})));
    }
  } catch {
    return; // The visitor may lack the right to list versions, and a node of an earlier release has no such route.
  }
  if (signal.aborted) return;
  files.sort((a, b) => Date.parse(b.deleted) - Date.parse(a.deleted));
  Object.assign(listing, {versioning: told.versioning, deleted: [...folders, ...files], hasMoreDeleted: told.next !== null});
  redraw();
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
    if (bucket === listing.bucket && !listing.loading) load();
  }, REFRESH_MS);
}

/** Select a row, or end its selection. With `range` do the same for all rows since the last one. */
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
