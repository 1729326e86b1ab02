// The Usage page: requests, errors and bytes of the last five minutes, by access key and by bucket.
import {html, nothing, svg} from "./vendor/lit-html.js";
import {get} from "./api.js";
import {redraw} from "./drawing.js";
import {count, duration, names, size} from "./format.js";

/**
 * @typedef {"requests" | "errors" | "received_bytes" | "sent_bytes"} Measure
 * @typedef {Record<Measure, number>} Counts
 * @typedef {Counts & {key?: string, name?: string, bucket?: string, history?: Counts[]}} Row
 * @typedef {object} Usage The response of `GET /v1/usage`.
 * @property {number} seconds
 * @property {number} step_seconds
 * @property {Row[]} keys
 * @property {Row[]} buckets
 * @property {{node: string, why: string}[]} silent
 * @property {string[]} started
 */

export const title = "Usage";
const REFRESH_MS = 5000;
const ROWS_MAX = 50;
const WIDTH = 600;
const HEIGHT = 120;
/** @type {Record<Measure, string>} */
const MEASURES = {requests: "Requests", errors: "Errors", received_bytes: "Received", sent_bytes: "Sent"};
/** The labels that are no key and no bucket. `dynamo top` has the same words. */
const KEY_TITLES = new Map([[",anonymous", "(anonymous)"], [",admin", "(admin)"], [",other", "(other keys)"]]);
const BUCKET_TITLES = new Map([["/other", "(other or missing buckets)"]]);

/** @type {Usage | null} */
let usage = null;
let error = "";
/** @type {Measure} */
let measure = "requests";
/** Ends the polling of the open page. */
let visit = new AbortController();

export function enter() {
  usage = null;
  error = "";
  visit = new AbortController();
  poll(visit.signal);
}

export function leave() {
  visit.abort();
}

/** @param {AbortSignal} signal */
async function poll(signal) {
  while (!signal.aborted) {
    try {
      if (!usage || !document.hidden) usage = await get("v1/usage?history=true", {signal});
      error = "";
    } catch (failure) {
      if (signal.aborted) return;
      error = /** @type {Error} */ (failure).message;
    }
    redraw();
    await new Promise(done => setTimeout(done, REFRESH_MS));
  }
}

export function show() {
  /** @param {{target: {value: Measure}}} event */
  const choose = event => {
    measure = event.target.value;
    redraw();
  };
  return html`<div class="title"><h1>Usage</h1>
      <label><span class="dim">Chart and sort by</span> <select @change=${choose}>
        ${Object.entries(MEASURES).map(([value, text]) => html`<option value=${value} ?selected=${value === measure}>${text}</option>`)}
      </select></label></div>
    ${error ? html`<p class="notice bad" role="alert">${error} ${usage ? "These figures are out of date. " : ""}Retrying…</p>` : nothing}
    ${usage ? report(usage) : error ? nothing : html`<p class="empty late dim" role="status">Asking the nodes…</p>`}`;
}

/** @param {Usage} usage */
function report(usage) {
  const {keys, buckets, silent, started} = usage;
  return html`${[...Map.groupBy(silent, ({why}) => why)].map(([why, nodes]) =>
      html`<p class="notice" role="status">The counts of ${names(nodes.map(({node}) => node))} are missing (${why}).</p>`)}
    <div class="usage">${card("Access keys", "Key", keys, usage)}${card("Buckets", "Bucket", buckets, usage)}
    ${started.length ? html`<p class="dim">${names(started)} ${started.length === 1 ? "has" : "have"} started in this period, and earlier requests are not counted.</p>` : nothing}</div>`;
}

/**
 * @param {string} heading
 * @param {string} column The title of the first column.
 * @param {Row[]} rows
 * @param {Usage} usage
 */
function card(heading, column, rows, usage) {
  const period = duration(usage.seconds);
  // Colors follow the names, so that a line keeps its color when the order changes.
  const charted = rows.filter(row => row.history).sort((a, b) => idOf(a).localeCompare(idOf(b)));
  const sorted = rows.toSorted((a, b) => b[measure] - a[measure]);
  const fields = /** @type {Measure[]} */ (Object.keys(MEASURES));
  /** @param {Row} row */
  const line = row => html`<tr><th scope="row"><i class=${`series-${charted.indexOf(row) + 1}`}></i>${label(row)}</th>
    ${fields.map(field => html`<td class="number">${format(field, row[field])}</td>`)}</tr>`;
  return html`<section class="card" aria-label=${heading}>
    <div class="card-head"><h2>${heading}</h2><span class="dim">Last ${period}</span></div>
    ${rows.length ? html`${chart(charted, usage)}<table>
      <thead><tr><th>${column}</th>${fields.map(field => html`<th class="number" aria-sort=${field === measure ? "descending" : "none"}>${MEASURES[field]}</th>`)}</tr></thead>
      <tbody>${sorted.slice(0, ROWS_MAX).map(line)}</tbody></table>` : html`<p class="empty dim">No requests.</p>`}
    ${rows.length > ROWS_MAX ? html`<p class="dim">${count(rows.length - ROWS_MAX)} more; <code>dynamo top --once</code> shows all.</p>` : nothing}
  </section>`;
}

/** @param {Row} row */
const idOf = row => row.key ?? row.bucket ?? "";

/** @param {Row} row */
function label(row) {
  const {key, name} = row;
  const special = (key ? KEY_TITLES : BUCKET_TITLES).get(idOf(row));
  if (special) return html`<span class="dim">${special}</span>`;
  return name && name !== key ? html`<bdi>${name}</bdi> <bdi class="dim">${key}</bdi>` : html`<bdi>${idOf(row)}</bdi>`;
}

/**
 * @param {Measure} field
 * @param {number} value
 */
const format = (field, value) => (field.endsWith("_bytes") ? size(value) : count(value));

/**
 * Draw the chosen measure of each row as a line. The newest step is at the right edge.
 * @param {Row[]} rows
 * @param {Usage} usage
 */
function chart(rows, {seconds, step_seconds}) {
  const series = rows.map(({history = []}) => history.map(counts => counts[measure]));
  const highest = Math.max(...series.flat(), 0);
  /** @param {number[]} values */
  const path = values => `M${values.map((value, index) =>
    `${(index * WIDTH / (values.length - 1)).toFixed(1)} ${(HEIGHT - 1 - value / (highest || 1) * (HEIGHT - 2)).toFixed(1)}`).join("L")}`;
  const peak = format(measure, Math.round(highest / step_seconds * 10) / 10);
  return html`<figure><figcaption class="dim">${MEASURES[measure]} per second, up to ${peak}</figcaption>
    <svg viewBox="0 0 ${WIDTH} ${HEIGHT}" preserveAspectRatio="none" aria-hidden="true">
      ${series.map((values, index) => svg`<path class=${`series-${index + 1}`} d=${path(values)}></path>`)}
    </svg>
    <div class="axis dim" aria-hidden="true"><span>${duration(seconds)} ago</span><span>now</span></div></figure>`;
}
