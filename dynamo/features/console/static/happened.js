// A list of things that happened, the latest first.
import {html} from "./vendor/lit-html.js";
import {cluster} from "./cluster_state.js";
import {withSigns} from "./file_names.js";
import {time} from "./format.js";

/** Return events as a list. `at` says how to write the time of one. */
export function happenedList(events, at = time) {
  if (!events.length && !cluster.hasPast) return html`<p class="late dim">Loading…</p>`;
  if (!events.length) return html`<p class="dim">Nothing has happened since the node started.</p>`;
  return html`<ol class="happened">${events.map(event => html`<li>
    <time datetime=${event.at}>${at(event.at)}</time><span>${withSigns(event.text)}</span></li>`)}</ol>`;
}
