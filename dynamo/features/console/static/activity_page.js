// The Activity page: cluster events by day, optionally filtered by node.
import {html, nothing} from "./vendor/lit-html.js";
import {cluster, memberNamed} from "./cluster_state.js";
import {redraw} from "./drawing.js";
import {eventList} from "./event_list.js";
import {byName} from "./ring_shapes.js";

export const title = "Activity";
const PAGE = 200;
const DAY = new Intl.DateTimeFormat("en-GB", {weekday: "long", day: "numeric", month: "long"});
let node = "";

export function show() {
  const events = cluster.happened.filter(event => !node || event.node === node).slice(0, PAGE);
  return html`<div class="title"><h1>Activity</h1>${filter()}</div>
    ${byDay(events).map(([day, found]) => html`<section class="card day"><h2>${day}</h2>${eventList(found, clock)}</section>`)}
    ${events.length === PAGE ? html`<p class="dim">Older events are in the node logs.</p>` : nothing}
    ${events.length ? nothing : html`<section class="card">${eventList([])}</section>`}`;
}

const clock = iso => new Date(iso).toLocaleTimeString("en-GB");

function filter() {
  // The subject of a problem may also be a bucket or an address.
  const subjects = cluster.happened.filter(event => !event.kind.startsWith("problem_") || memberNamed(event.node)).map(event => event.node);
  const names = [...new Set(subjects)].sort(byName);
  const chosen = event => {
    node = event.target.value;
    redraw();
  };
  return html`<label><span class="dim">Show</span> <select @change=${chosen}>
    <option value="">all nodes</option>
    ${names.map(name => html`<option value=${name} ?selected=${name === node}>${name}</option>`)}</select></label>`;
}

/** Group events into [day name, events] pairs. */
function byDay(events) {
  const days = new Map();
  for (const event of events) {
    const day = new Date(event.at).toDateString();
    days.set(day, [...(days.get(day) ?? []), event]);
  }
  return [...days].map(([day, found]) => [nameOf(new Date(day)), found]);
}

function nameOf(day) {
  const ago = Math.round((new Date().setHours(0, 0, 0, 0) - day) / 86400000);
  return ["Today", "Yesterday"][ago] ?? DAY.format(day);
}
