// The file search field in the header. Pressing "/" focuses it.
import {html} from "./vendor/lit-html.js";
import {redraw} from "./drawing.js";
import {get, pathOf} from "./api.js";

const PAUSE_MS = 150;
const OFFERED = 8;
let offered = [];
let timer = 0;

/** Return the search field with suggestions for what somebody types. */
export function searchField() {
  return html`<form class="search" role="search" @submit=${find}>
    <input type="search" name="file" list="files-found" placeholder="Where is the file…" autocomplete="off"
      aria-label="Where is the file? Type its name, or its bucket, a slash and its whole name." aria-keyshortcuts="/" @input=${typed}>
    <kbd aria-hidden="true">/</kbd>
    <datalist id="files-found">${offered.map(path => html`<option value=${path}></option>`)}</datalist>
  </form>`;
}

/** Return the address of the page that shows where a file is. */
export const whereIs = (bucket, key) => `#/where/${[bucket, ...key.split("/")].map(encodeURIComponent).join("/")}`;

function find(event) {
  event.preventDefault();
  const [bucket, ...key] = event.target.elements.file.value.trim().replace(/^\//, "").split("/");
  if (!bucket) return;
  const path = [bucket, ...key].map(encodeURIComponent).join("/");
  location.hash = `#/${key.at(-1) === "" ? "files" : "where"}/${path}`;
}

function typed(event) {
  clearTimeout(timer);
  timer = setTimeout(suggest, PAUSE_MS, event.target.value);
}

/** Offer buckets until there is a slash, and then files of the bucket. */
async function suggest(text) {
  const [bucket, ...rest] = text.split("/");
  const prefix = rest.join("/");
  try {
    if (!rest.length) {
      const {buckets} = await get("v1/buckets");
      offered = buckets.map(found => `${found.name}/`).filter(name => name.startsWith(text)).slice(0, OFFERED);
    } else {
      const {objects} = await get(`${pathOf(bucket)}/objects?limit=${OFFERED}&prefix=${encodeURIComponent(prefix)}`);
      offered = objects.map(found => `${bucket}/${found.key}`);
    }
  } catch {
    offered = []; // There is no such bucket, or not yet.
  }
  redraw();
}

addEventListener("keydown", event => {
  if (event.key !== "/" || event.target.closest?.("input, textarea, select, dialog")) return;
  event.preventDefault();
  document.querySelector(".search input").focus();
});
