// The Audit page: searches the audit logs of all nodes, and says which entries are missing.
import {html, nothing} from "./vendor/lit-html.js";
import {get} from "./api.js";
import {auditEntry} from "./audit_entry.js";
import {redraw} from "./drawing.js";
import {count, names, time} from "./format.js";

export const title = "Audit log";
const PAGE = 100;
const KINDS = [["", "all entries"], ["changes", "changes"], ["deletes", "deletes"], ["refusals", "refused requests"]];

/** The latest search. `silent` maps each node that did not respond to the reason. */
let search = null;

export function enter() {
  startSearch({});
}

function startSearch(filters) {
  search = {filters, entries: [], next: null, silent: new Map(), dropped: []};
  readPage(search);
}

async function readPage(mine) {
  if (mine.isBusy) return;
  Object.assign(mine, {error: "", isBusy: true});
  redraw();
  try {
    const query = new URLSearchParams({...mine.filters, limit: PAGE, ...(mine.next && {start_after: mine.next})});
    const {entries, next, silent, dropped} = await get(`v1/audit?${query}`);
    Object.assign(mine, {entries: [...mine.entries, ...entries], next, dropped});
    for (const {node, why} of silent) mine.silent.set(node, why);
  } catch (error) {
    mine.error = error.message;
  }
  mine.isBusy = false;
  redraw();
}

function submit(event) {
  event.preventDefault();
  const filters = Object.fromEntries([...new FormData(event.target)].filter(([, value]) => value));
  if (filters.since) filters.since = new Date(filters.since).toISOString();
  if (filters.until) filters.until = new Date(`${filters.until}:59.999`).toISOString();
  startSearch(filters);
}

export function show() {
  const {filters, entries, next, error, isBusy} = search;
  const textField = (name, label, hint) => html`<label>${label} <input name=${name} placeholder=${hint} autocomplete="off" autocapitalize="off" spellcheck="false"></label>`;
  const timeField = (name, label) => html`<label>${label} <input name=${name} type="datetime-local" max="9999-12-30T00:00"></label>`;
  const advice = /\/.*[^/]$/.test(filters.file ?? "") ? " For a folder, end the path with a slash." : "";
  return html`<div class="files audit"><div class="title"><h1 tabindex="-1">Audit log</h1></div>
    <form class="card" role="search" aria-label="Filters" @submit=${submit}>
      ${textField("file", "Bucket, folder or file", "photos/2026/")}${textField("key", "Key or person", "id, name or subject")}
      <label>Show <select name="only">${KINDS.map(([value, text]) => html`<option value=${value}>${text}</option>`)}</select></label>
      ${timeField("since", "From")}${timeField("until", "Until")}
      <button class="main">Search</button>
    </form>
    ${listGaps(search).map(text => html`<p class="notice" role="status">${text}</p>`)}
    ${entries.length ? html`<ol class="card" aria-label="Entries">${entries.map(auditEntry)}</ol>`
      : error ? nothing : html`<p class="card empty dim" role="status">${isBusy ? "Searching…" : `No matching entries${next ? " so far" : ""}.${advice}`}</p>`}
    ${error ? html`<p class="notice bad" role="alert">${error} <button @click=${() => readPage(search)}>Try again</button></p>` : nothing}
    ${next && !error ? html`<div class="pager"><button @click=${() => readPage(search)}>Show older entries</button></div>` : nothing}
  </div>`;
}

/** Return a sentence for each reason why entries of the shown period may be missing. */
function listGaps({entries, next, silent, dropped}) {
  const unrecorded = entries.reduce((sum, entry) => sum + (entry.left_out ?? 0), 0);
  const oldest = (next && entries.at(-1)?.time) || "";
  const evictions = dropped.filter(({before}) => before > oldest);
  const distinct = field => [...new Set(evictions.map(eviction => eviction[field]))].sort();
  return [
    silent.size && `The entries of ${names([...silent.keys()])} are missing (${names([...new Set(silent.values())], 3)}).`,
    unrecorded && `${count(unrecorded)} ${unrecorded === 1 ? "entry" : "entries"} in this period could not be recorded, for example due to rate limiting.`,
    evictions.length && `The log of ${names(distinct("node"))} was full, and lacks ${names(distinct("kind"))} entries from before ${time(distinct("before").at(-1))}.`,
  ].filter(Boolean);
}
