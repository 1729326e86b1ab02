// The status of webhooks and mirrors: targets, lag and failures.
import {html, nothing} from "./vendor/lit-html.js";
import {get, pathOf} from "./api.js";
import {now} from "./cluster_state.js";
import {redraw} from "./drawing.js";
import {readable} from "./file_names.js";
import {count, duration, files, names} from "./format.js";
import {acceptAge} from "./node_requests.js";

const FRESH_MS = 3000;
/** The polling interval when there are no deliveries. */
const IDLE_MS = 15000;
const FEW = 5;
const MANY = 200;
const DAY_MS = 86400000;
/** The CSS class of each state's dot, most urgent state first. */
const DOTS = {failing: "full", unserved: "full", unknown: "silent", sending: "joining", current: "well"};

/** The last response for `path`. */
let known = {path: null};
let listed = FEW;

/** Return the cached deliveries at `path`, and refresh them when due. */
function follow(path) {
  if (path !== known.path) known = {path, deliveries: [], error: null, isDue: true};
  if (known.isDue) refresh(known);
  return known.deliveries;
}

async function refresh(mine) {
  mine.isDue = false;
  try {
    const {deliveries} = await get(mine.path, {signal: AbortSignal.timeout(IDLE_MS), headers: acceptAge(mine.deliveries.length ? FRESH_MS : 0)});
    Object.assign(mine, {deliveries: deliveries.sort(byUrgency), error: null});
  } catch (error) {
    mine.error = error;
  }
  redraw();
  setTimeout(() => {
    mine.isDue = true;
    redraw();
  }, mine.deliveries.length ? FRESH_MS : IDLE_MS);
}

const rank = ({state, refused}) => Object.keys(DOTS).indexOf(state) * 2 + !refused;
const byUrgency = (a, b) => rank(a) - rank(b) || a.bucket.localeCompare(b.bucket) || a.target.localeCompare(b.target);

/** Render the Cluster page's card, if any bucket has a webhook or mirror. */
export function deliveriesCard() {
  const all = follow("v1/deliveries");
  if (!all.length) return nothing;
  const more = () => {
    listed += MANY;
    redraw();
  };
  return html`<section class="card" aria-labelledby="deliveries-title">
    <div class="card-head"><h2 id="deliveries-title">Deliveries</h2><span class="dim">webhooks and mirrors</span></div>
    ${list(all.slice(0, listed))}
    ${all.length > listed ? html`<div class="pager"><button @click=${more}>Show more (${count(all.length - listed)})</button></div>` : nothing}
  </section>`;
}

/** Return the list of one bucket's deliveries of a kind, or nothing if it has none. `mirrors` supply the prefixes. */
export function deliveriesOf(bucket, kind, mirrors = []) {
  const all = follow(`${pathOf(bucket)}/deliveries`).filter(each => each.kind === kind);
  return all.length ? list(all.map(each => ({...each, prefix: mirrors.find(({id}) => id === each.mirror)?.prefix}))) : nothing;
}

/** Reload at the next render, after a webhook or mirror was added or removed. */
export function askAgain() {
  known = {...known, isDue: true};
}

const list = deliveries => html`<ul class="deliveries">${deliveries.map(item)}</ul>
  ${known.error ? html`<p class="warn">This may be out of date. ${known.error.message}</p>` : nothing}`;

function item(delivery, _, all) {
  const {bucket, kind, target, title, address, state, refused, mirror, prefix} = delivery;
  const hasTwin = mirror && all.some(each => each !== delivery && each.bucket === bucket && each.target === target);
  const scope = prefix ? `for “${readable(prefix)}”` : prefix === undefined && hasTwin ? `(mirror ${readable(mirror)})` : "";
  const from = html`<a href=${`#/settings/${encodeURIComponent(bucket)}`}><bdi>${readable(bucket)}</bdi></a>`;
  const to = html`<b><bdi>${readable(title || target)}</bdi></b>`;
  return html`<li><i class=${`state ${refused ? "full" : DOTS[state]}`}></i><div>
    <p>${kind === "copy" ? html`${from} is mirrored to ${to}` : html`${from} sends its events to the webhook ${to}`}
      <bdi class="dim">${readable(address)}</bdi> <bdi>${scope}</bdi></p>
    <p class="dim">${progress(delivery)}</p>
    ${failures(delivery).map(text => html`<p class="warn">${text}</p>`)}
    ${delivery.held ? holding(delivery) : nothing}</div></li>`;
}

const quoted = word => /^[\w.+=:,@%/-]+$/.test(word) ? word : `'${word.replaceAll("'", `'"'"'`)}'`;
const examples = (keys, total) => total > keys.length ? `${keys.map(readable).join(", ")} and others` : names(keys.map(readable));

/** Explain why a mirror holds back files, and the two ways to resume it. */
function holding({bucket, mirror, held, held_keys: keys, has_more_held: hasMore, is_stopped: isStopped}) {
  const which = html`${hasMore ? "at least " : ""}${files(held)}: <bdi>${examples(keys, held)}</bdi>`;
  const command = `dynamo mirror resume ${quoted(bucket)} ${quoted(mirror)}`;
  return html`<p class="warn">${isStopped
    ? html`The target is ahead in ${which}. This cluster has lost data that it sent earlier. No copy is replaced or deleted now.`
    : html`The target has data that this cluster lacks, in ${which}. They may be the last copies, so they are kept.`}</p>
    <p>To fetch these files: <code>${command} --fetch</code></p>
    <p>To discard them: <code>${command} --overwrite</code></p>`;
}

const since = ms => duration(Math.max(0, now() - ms) / 1000);
const changes = number => `${count(number)} change${number === 1 ? "" : "s"}`;

/** Describe the progress of a delivery. */
function progress({state, waiting, has_more: hasMore, behind_s: behind, sent, last_success_ms: success, held, is_stopped: isStopped,
  failing_since_ms: failing, gap_ms: gap}) {
  if (state === "unserved") return "Nothing is sent.";
  if (state === "unknown") return "The sending node has not reported its progress.";
  const done = sent ? `${changes(sent)} sent${success ? `, the last ${since(success)} ago` : ""}.` : "Nothing was sent yet.";
  if (held) return `${isStopped ? "Stopped" : "Holding back files"}. ${done}`;
  if (state === "failing" && gap && !failing) return `Deletes may be missing. ${done}`;
  if (state === "sending" && !waiting && !hasMore) return `Comparing source and target. ${done}`;
  if (state === "current") return `Up to date. ${done}`;
  const left = waiting ? `${hasMore ? "more than " : ""}${changes(waiting)} to send` : "changes pending";
  return `${behind >= 1 ? `${duration(behind)} behind` : "Sending"}: ${left}. ${done}`;
}

/** Return a sentence for each thing that is wrong. */
function failures({state, failing_since_ms: failing, last_error: error, refused, refused_keys: keys, gap_ms: gap,
  has_more_refused: hasMore, missed_ms: missed, omissions, gap_keys: gapKeys, waiting_deletes: deletes,
  deletes_wait_for: damaged, was_down: wasDown}) {
  return [
    failing && html`It has failed for ${since(failing)}, and is being retried. <bdi>${readable(error)}</bdi>`,
    state === "unserved" && "No node that is up knows this target.",
    refused && html`The target ${wasDown ? "has not received" : "rejects"} ${hasMore ? "more than " : ""}${files(refused)}: <bdi>${examples(keys, refused)}</bdi>. ${state === "failing" ? "" : readable(error)}`,
    damaged?.length && html`${count(deletes)} ${deletes === 1 ? "delete waits" : "deletes wait"} for <bdi>${names(damaged.map(readable))}</bdi>, which this cluster cannot read.`,
    gapKeys?.length
      ? html`It may have missed deletes, such as of <bdi>${names(gapKeys.map(readable))}</bdi>. Compare both sides with <code>dynamo mirror verify</code>.`
      : gap && now() - gap < DAY_MS && `It was too far behind ${since(gap)} ago, and may have missed deletes.`,
    missed && now() - missed < DAY_MS && `Copies were missing on the target ${since(missed)} ago. They are sent again.`,
    omissions?.length && `Some copies lack ${names(omissions)}.`,
  ].filter(Boolean);
}
