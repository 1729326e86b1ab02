// A list of cluster events, newest first.
import {html} from "./vendor/lit-html.js";
import {cluster} from "./cluster_state.js";
import {withSigns} from "./file_names.js";
import {time} from "./format.js";

/** Render events. `at` formats their timestamps. */
export function eventList(events, at = time) {
  if (!events.length && !cluster.hasPast) return html`<p class="late dim">Loading…</p>`;
  if (!events.length) return html`<p class="dim">Nothing has happened since the node started.</p>`;
  return html`<ol class="happened">${events.map(event => html`<li>
    <time datetime=${event.at}>${at(event.at)}</time><span>${withSigns(event.text)}</span></li>`)}</ol>`;
}
