// The ring diagram of the Cluster page. Sectors are partitions, bands are replicas, and colours
// show their state.
import {html, nothing, svg} from "./vendor/lit-html.js";
import {redraw} from "./drawing.js";
import {cluster} from "./cluster_state.js";
import {isDown} from "./member_state.js";
import {innerNodes} from "./ring_nodes.js";
import {innerTicks, memberAt} from "./ring_ticks.js";
import {SHAPE, countMoving, drawPartitions, ownersOf, partitionsOf, slotsOf} from "./ring_partitions.js";
import {NAMED_MAX, bands, sector} from "./ring_shapes.js";
import {ringTable} from "./ring_table.js";
import {explain, hint} from "./ring_captions.js";

/** The member and the sector under the pointer. */
const pointed = {name: null, slot: null};
let drawn = {key: "", places: new Map()};

/** Return the ring with its title and a sentence that explains it. */
export function clusterRing() {
  const {ring, members} = cluster;
  const many = members.length > NAMED_MAX;
  return html`<section class="card ring-card" aria-labelledby="ring-title">
    <div class="card-head"><h2 id="ring-title">The ring</h2><span class="dim">${hint(pointed, many)}</span></div>
    <svg class=${`ring ${pointed.name ? "pointing" : ""}`} viewBox="-250 -250 500 500" role="group"
      aria-label="The ring, with a link to each node" @pointermove=${pointAt} @pointerleave=${pointAway} @click=${openPointed}>
      ${ring ? places(ring, many) : nothing}
      ${pointed.name && ring ? svg`<path class="place mine" d=${partitionsOf(ring, pointed.name)}></path>` : nothing}
      ${pointed.slot !== null && ring ? frame(ring) : nothing}
      ${many ? innerTicks(pointed) : innerNodes(pointNode)}
    </svg>
    <p class="explain">${ring ? explain(many) : "Loading the ring…"}</p>
    ${ringTable()}
  </section>`;
}

/** Return the progress of a ring change, from 0 to 1. */
export function movedShare() {
  const total = cluster.change?.partitions_total || countMoving(cluster.ring);
  return total && cluster.change ? Math.max(0, 1 - cluster.change.partitions_left / total) : 0;
}

function places(ring, many) {
  const away = new Set(cluster.members.filter(isDown).map(member => member.name));
  const {whole = 1, short = 0, unreadable = 0, unknown = 0} = cluster.partitions ?? {};
  const total = whole + short + unreadable + unknown;
  const seen = {away, many, shares: {gone: short / total, lost: unreadable / total}, moved: movedShare()};
  const key = JSON.stringify([[...away], many, short, unreadable, seen.moved.toFixed(2)]);
  if (drawn.ring !== ring || drawn.key !== key) drawn = {ring, key, places: drawPartitions(ring, seen)};
  return [...drawn.places].map(([kind, path]) => svg`<path class=${`place ${kind}`} d=${path}></path>`);
}

/** Outline the sector under the pointer. */
function frame(ring) {
  const edges = bands(ring.copies, SHAPE);
  const slots = slotsOf(ring);
  const path = sector(pointed.slot / slots, (pointed.slot + 1) / slots, edges.at(-1).inner - 2, SHAPE.outer + 2);
  return svg`<path class="frame" d=${path}></path>`;
}

function point(name, slot) {
  if (pointed.name === name && pointed.slot === slot) return;
  Object.assign(pointed, {name, slot});
  redraw();
}

const pointNode = name => point(name, null);
const pointAway = () => point(null, null);

/** Open the page of the node whose tick was clicked. Nodes drawn as circles are already links. */
function openPointed() {
  if (pointed.name && cluster.members.length > NAMED_MAX) location.hash = `#/node/${encodeURIComponent(pointed.name)}`;
}

function pointAt(event) {
  const box = event.currentTarget.getBoundingClientRect();
  const x = (event.clientX - box.left) / box.width * 500 - 250;
  const y = (event.clientY - box.top) / box.height * 500 - 250;
  const radius = Math.hypot(x, y);
  const turn = (Math.atan2(x, -y) / 2 / Math.PI + 1) % 1;
  const slots = cluster.ring ? slotsOf(cluster.ring) : 0;
  if (radius > SHAPE.outer - SHAPE.depth && radius < SHAPE.outer) point(null, Math.floor(turn * slots));
  else if (cluster.members.length > NAMED_MAX) point(memberAt(turn, radius), null);
  else if (pointed.slot !== null) pointAway();
}
