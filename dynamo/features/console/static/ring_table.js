// An accessible table with the same data as the ring diagram.
import {html, nothing} from "./vendor/lit-html.js";
import {cluster} from "./cluster_state.js";
import {count} from "./format.js";
import {byUrgency, wordsOf} from "./member_state.js";

const ROWS_MAX = 50;
let open = false;
let counted = {ring: null, places: []};

/** Render the table, collapsed by default. */
export function ringTable() {
  const {ring, members, partitions} = cluster;
  if (!ring) return nothing;
  const toggled = event => (open = event.target.open);
  return html`<details class="ring-table" @toggle=${toggled}><summary>Show as a table</summary>${open ? table(ring, members, partitions) : nothing}</details>`;
}

function table(ring, members, partitions) {
  const {whole, short, unreadable, unknown} = partitions ?? {};
  const bands = Array.from({length: ring.copies}, (_, band) => band);
  const places = countPartitions(ring);
  const listed = byUrgency(members).slice(0, ROWS_MAX);
  return html`<p>Of ${count(ring.partitions)} partitions, ${count(whole)} have all replicas, ${count(short)} lack one or more, and ${count(unreadable)} cannot be read.${unknown ? ` ${count(unknown)} are not verified.` : ""}</p>
    <table class="stacked"><thead><tr><th>Node</th><th>State</th>${bands.map(band => html`<th class="number">Replica ${band + 1}</th>`)}</tr></thead>
      <tbody>${listed.map(member => html`<tr><th scope="row">${member.name}</th><td class="summary">${wordsOf(member)}</td>
        ${bands.map(band => html`<td class="number" data-label="Replica ${band + 1}">${count(places.get(member.name)?.[band] ?? 0)}</td>`)}</tr>`)}</tbody></table>
    ${members.length > ROWS_MAX ? html`<p class="dim">These are the first ${ROWS_MAX} of ${count(members.length)} nodes.</p>` : nothing}`;
}

/** Count each node's partitions by its position in the preference list. */
function countPartitions(ring) {
  if (counted.ring === ring) return counted.places;
  const places = new Map(ring.members.map(name => [name, Array(ring.copies).fill(0)]));
  const each = ring.partitions / ring.owners.length;
  for (const row of ring.owners) row.forEach((owner, band) => (places.get(ring.members[owner])[band] += each));
  counted = {ring, places};
  return places;
}
