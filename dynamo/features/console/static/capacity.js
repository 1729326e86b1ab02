// The Capacity card: usage by bucket, growth, and a forecast.
import {html, nothing, svg} from "./vendor/lit-html.js";
import {get} from "./api.js";
import {redraw} from "./drawing.js";
import {count, names, size} from "./format.js";
import {acceptAge} from "./node_requests.js";

const FRESH_MS = 15000;
const BUCKETS_MAX = 4;
const DAY_S = 86400;
const SOON_S = 30 * DAY_S;
const FAR_S = 5 * 365 * DAY_S;
const WIDTH = 600;
const HEIGHT = 72;

let told = null;
/** The buckets that use erasure coding. */
let coded = [];
let error = null;
let isDue = true;

/** Render the card, which polls the node while it is shown. */
export function capacityCard() {
  if (isDue) refresh();
  // The user lacks permission.
  if ([401, 403].includes(error?.status)) return nothing;
  const isKnown = told?.used != null && told.fits != null;
  const why = error?.message ?? (told ? "The capacity is not known yet." : "Loading…");
  return html`<section class="card room" aria-labelledby="room-title">
    <div class="card-head"><h2 id="room-title">Capacity</h2>${isKnown ? outlook() : nothing}</div>
    ${isKnown ? html`${usage()}${codes()}<div class="room-parts">${buckets()}${growth()}</div>` : html`<p class="dim">${why}</p>`}
  </section>`;
}

async function refresh() {
  isDue = false;
  try {
    const signal = AbortSignal.timeout(FRESH_MS);
    const headers = acceptAge(told?.used == null ? 0 : FRESH_MS);
    const room = await get("v1/room", {signal, headers});
    const hasCodes = Object.keys(room.fits_coded ?? {}).length;
    coded = hasCodes ? (await get("v1/codes", {signal, headers})).buckets.filter(bucket => bucket.in_use !== "off") : [];
    told = room;
    error = null;
  } catch (caught) {
    error = caught;
  }
  redraw();
  setTimeout(() => {
    isDue = true;
    redraw();
  }, told?.used == null || error ? FRESH_MS / 5 : FRESH_MS);
}

function outlook() {
  const {full_in_seconds: seconds, full_first: node} = told;
  if (seconds == null) return html`<span class="dim">${told.growth ? "No disk is filling up." : ""}</span>`;
  if (seconds >= FAR_S) return html`<span class="dim">At this rate the capacity lasts for more than five years.</span>`;
  return html`<span class=${seconds < SOON_S ? "warn" : "dim"}>At this rate ${node} will be full in ${longTime(seconds)}.</span>`;
}

/** Return the largest buckets, and the others as one part. Each has the class of its colour. */
function parts() {
  const largest = told.buckets.slice(0, BUCKETS_MAX).filter(bucket => bucket.bytes > 0);
  const listed = largest.map(({name, bytes, exact}, index) => ({name, bytes, exact, kind: `part-${index}`, isBucket: true}));
  const others = told.bucket_count - largest.length;
  const rest = told.used - largest.reduce((sum, bucket) => sum + bucket.bytes, 0);
  return rest > 0 ? [...listed, {name: plural(others, "other"), bytes: rest, exact: told.exact, kind: "part-rest"}] : listed;
}

function usage() {
  const {used, fits, copies, disks, not_counted: missing} = told;
  let end = 0;
  const pieces = parts().map(({bytes, kind}) => {
    const [start, width] = [end, Math.max(100 * bytes / (used + fits), 0.3)];
    end += width;
    return svg`<rect class=${kind} x=${`${start}%`} width=${`${width}%`} height="100%"></rect>`;
  });
  return html`<p class="room-sum"><b>${total(used)}</b> used <span class="dim">·</span> <b>${size(fits)}</b> available${
      Object.entries(told.fits_coded ?? {}).map(([code, bytes]) => html`, or <b>${size(bytes)}</b> with ${code} erasure coding`)}</p>
    <svg class="room-bar" height="10" aria-hidden="true">${pieces}</svg>
    <p class="dim">${copies > 1 ? `Each file ${coded.length ? "that is not erasure-coded " : ""}has ${copies} replicas.` : ""} The disks have ${size(disks.free)} free of ${size(disks.size)}.
      ${missing.length ? `This excludes ${names(missing)}, whose capacity is currently unknown.` : ""}
      ${told.exact === false ? "Sizes with ~ are estimates, because a node has not responded, or is catching up." : ""}
      ${error ? html`<span class="warn">These numbers may be out of date. ${error.message}</span>` : nothing}</p>`;
}

function codes() {
  if (!coded.length) return nothing;
  const sum = name => size(coded.reduce((bytes, bucket) => bytes + bucket[`${name}_bytes`], 0));
  return html`<p class="dim room-codes">${coded.every(({exact}) => exact) ? "" : "About "}${sum("coded")} are erasure-coded, which saves ${sum("saved")} on the disks.
    ${coded.some(bucket => bucket.waiting_bytes) ? `${sum("waiting")} are pending.` : ""}</p>`;
}

function buckets() {
  const listed = parts();
  if (!listed.length) return html`<p class="dim">No files yet.</p>`;
  return html`<ul class="room-buckets" aria-label="Largest buckets">${listed.map(({name, bytes, exact, kind, isBucket}) =>
    html`<li><i class=${kind}></i><span class=${isBucket ? "" : "dim"} title=${name}>${name}</span><span>${total(bytes, {exact})}</span></li>`)}</ul>`;
}

function growth() {
  if (!told.growth) return html`<p class="dim">The growth rate is available after the first hour.</p>`;
  const {bytes, days} = told.growth;
  const change = bytes ? `${bytes > 0 ? "grew" : "shrank"} by ${total(Math.abs(bytes))}` : "did not grow";
  return html`<div class="room-growth"><p>Usage ${change} in ${longTime(days * DAY_S)}.</p>${chart(told.history)}</div>`;
}

/** Return the used bytes over time as a line. Its axis begins at 0. */
function chart(history) {
  const times = history.map(sample => Date.parse(sample.at));
  const [first, span] = [times[0], Math.max(times.at(-1) - times[0], 1)];
  const highest = Math.max(...history.map(sample => sample.used), 1);
  const points = history.map(({used}, index) =>
    `${((times[index] - first) / span * WIDTH).toFixed(1)} ${(HEIGHT - 1 - used / highest * (HEIGHT - 3)).toFixed(1)}`);
  const path = `M${points.join("L")}`;
  return html`<svg class="sparkline" viewBox="0 0 ${WIDTH} ${HEIGHT}" preserveAspectRatio="none" aria-hidden="true">
      ${svg`<path class="area" d=${`${path}V${HEIGHT}H0Z`}></path><path class="line" d=${path}></path>`}
    </svg>
    <p class="room-axis dim"><span>${size(history[0].used)}, ${longTime(span / 1000)} ago</span> <span>${total(told.used)} now</span></p>`;
}

/** Format a size of files, with "~" if it is an estimate. */
const total = (bytes, {exact} = told) => `${exact ? "" : "~"}${size(bytes)}`;

const plural = (number, thing) => `${count(number)} ${thing}${number === 1 ? "" : "s"}`;

function longTime(seconds) {
  for (const [least, days, unit] of [[730, 365, "year"], [90, 30.4, "month"], [2, 1, "day"]]) {
    if (seconds >= least * DAY_S) return plural(Math.round(seconds / DAY_S / days), unit);
  }
  return plural(Math.max(Math.round(seconds / 3600), 1), "hour");
}
