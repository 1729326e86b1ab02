// The Audit page: searches the audit logs of all nodes, and says which entries are missing.
import {html, nothing} from "./vendor/lit-html.js";
import {get} from "./api.js";
import {auditEntry} from "./audit_entry.js";
import {redraw} from "./drawing.js";
import {count, day, names, time} from "./format.js";

export const title = "Audit log";
const PAGE = 100;
const KINDS = [["", "all entries"], ["changes", "changes"], ["deletes", "deletes"], ["refusals", "refused requests"]];
/** What has happened to a node, by the `cause` of a gap. `dynamo audit` has the same sentences. */
const GAPS = {
  left: "has left the cluster. Its entries from before {} are missing.",
  emptied: "has started with an empty log. Its entries from before {} are missing.",
  restored: "has started from an older data directory. It may lack entries from before {}.",
  disabled: "has run without a log. It may lack entries from before {}.",
  failed: "could not write its log. It lacks some entries from before {}.",
};
const BEGINNINGS_MAX = 5;

/** The latest search. `silent` maps each node that did not respond to the reason. */
let search = null;

export function enter() {
  startSearch({});
}

function startSearch(filters) {
  search = {filters, entries: [], next: null, silent: new Map(), dropped: [], logs: [], gaps: []};
  readPage(search);
}

async function readPage(mine) {
  if (mine.isBusy) return;
  Object.assign(mine, {error: "", isBusy: true});
  redraw();
  try {
    const query = new URLSearchParams({...mine.filters, limit: PAGE, ...(mine.next && {start_after: mine.next})});
    const {entries, next, silent, dropped, logs, gaps} = await get(`v1/audit?${query}`);
    Object.assign(mine, {entries: [...mine.entries, ...entries], next, dropped, logs, gaps});
    for (const {node, why} of silent) mine.silent.set(node, why);
  } catch (error) {
    mine.error = error.message;
  }
  mine.isBusy = false;
  redraw();
}

function submit(event) {
  event.preventDefault();
  // Entries show a space at the end of a name as ␣, and a line break as ↵.
  const unsigned = text => text.trim().replace(/^␣|␣$/g, " ").replaceAll("↵", "\n").replaceAll("⇥", "\t")
    .replace(/\[U\+([0-9A-F]{4})\]/g, (_, code) => String.fromCharCode(parseInt(code, 16)));
  const fields = [...new FormData(event.target)].map(([name, value]) => [name, unsigned(value)]);
  const filters = Object.fromEntries(fields.filter(([, value]) => value));
  if (filters.since) filters.since = new Date(filters.since).toISOString();
  if (filters.until) filters.until = new Date(`${filters.until}:59.999`).toISOString();
  startSearch(filters);
}

export function show() {
  const {filters, entries, next, error, isBusy} = search;
  const textField = (name, label, hint) => html`<label>${label} <input name=${name} placeholder=${hint} autocomplete="off" autocapitalize="off" spellcheck="false"></label>`;
  const timeField = (name, label) => html`<label>${label} <input name=${name} type="datetime-local" max="9999-12-30T00:00"></label>`;
  const advice = filters.since > filters.until ? " “From” is later than “Until”. Swap them."
    : /[^:/]\/.*[^/]$/.test(filters.file ?? "") ? " For a folder, end the path with a slash."
    : /^[^/]+$/.test(filters.file ?? "") ? ` A name without a slash means a bucket. For a file, enter its whole path, such as BUCKET/FOLDER/${filters.file}.` : "";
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
    ${describeBeginnings(search).map(text => html`<p class="dim">${text}</p>`)}
    ${error ? html`<p class="notice bad" role="alert">${error} <button @click=${() => readPage(search)}>Try again</button></p>` : nothing}
    ${next && !error ? html`<div class="pager"><button @click=${() => readPage(search)}>Show older entries</button></div>` : nothing}
  </div>`;
}

/** Return the start of the period that the page shows, or "". */
const shownSince = ({filters, entries, next}) => (next && entries.at(-1)?.time) || filters.since || "";

/** Return sentences about the logs that do not cover the whole period. */
function describeBeginnings(search) {
  const unknown = search.logs.filter(({since}) => !since).map(({node}) => node);
  const late = search.logs.filter(({since}) => since > shownSince(search)).sort((a, b) => b.since.localeCompare(a.since));
  const nodesByTime = new Map();
  for (const {node, since} of late) nodesByTime.set(day(since), [...(nodesByTime.get(day(since)) ?? []), node].sort());
  const beginnings = [...nodesByTime].map(([when, nodes]) => `${when} on ${names(nodes)}`);
  if (beginnings.length > BEGINNINGS_MAX) beginnings.splice(BEGINNINGS_MAX, Infinity, "earlier on the others");
  return [
    unknown.length && `It is unknown when the log of ${names(unknown)} begins.`,
    beginnings.length && `The log begins ${beginnings.join("; ")}.`,
  ].filter(Boolean);
}

/** Return a sentence for each reason why entries of the shown period may be missing. */
function listGaps(search) {
  const {entries, silent, dropped, gaps} = search;
  const unrecorded = entries.reduce((sum, entry) => sum + (entry.left_out ?? 0), 0);
  const isShown = ({before}) => before > shownSince(search);
  const evictions = dropped.filter(isShown);
  const distinct = field => [...new Set(evictions.map(eviction => eviction[field]))].sort();
  return [
    silent.size && `The entries of ${names([...silent.keys()])} are missing (${names([...new Set(silent.values())], 3)}).`,
    ...gaps.filter(isShown).map(({node, cause, before}) => `${node} ${(GAPS[cause] ?? "may lack entries from before {}.").replace("{}", time(before))}`),
    unrecorded && `${count(unrecorded)} ${unrecorded === 1 ? "entry" : "entries"} in this period could not be recorded, for example due to rate limiting.`,
    evictions.length && `The log of ${names(distinct("node"))} was full, and lacks ${names(distinct("kind"))} entries from before ${time(distinct("before").at(-1))}.`,
  ].filter(Boolean);
}
