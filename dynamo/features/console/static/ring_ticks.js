// Draws the nodes of a large cluster as ticks. Only nodes that need attention are labelled.
import {nothing, svg} from "./vendor/lit-html.js";
import {cluster} from "./cluster_state.js";
import {count, size} from "./format.js";
import {byUrgency, isDown, kindOf} from "./member_state.js";
import {byName, point, sector, shortName} from "./ring_shapes.js";

const OUTER = 158;
const INNER = 146;
const NAMES_MAX = 12;
const LINE = 15;
const GAP = 0.004;

/** Return the ticks by zone, the names of members in trouble, and a summary in the middle. */
export function innerTicks(pointed) {
  const ticks = ordered();
  const drawn = new Map();
  for (const {member, from, to} of ticks) {
    const kind = kindOf(member);
    const strong = kind === "well" ? 0 : 3;
    drawn.set(kind, (drawn.get(kind) ?? "") + sector(from, Math.max(to, from + strong / 900), INNER - strong, OUTER + strong));
  }
  const named = new Set(byUrgency(cluster.members).slice(0, NAMES_MAX).filter(member => kindOf(member) !== "well"));
  const labelled = ticks.filter(({member}) => named.has(member) || member.name === pointed.name);
  return svg`${[...drawn].map(([kind, path]) => svg`<path class=${`tick ${kind}`} d=${path}></path>`)}
    ${labels(labelled)}${summary()}`;
}

/** Return the member whose tick is at an angle, or null if the distance from the centre is wrong. */
export function memberAt(turn, radius) {
  if (radius < INNER - 8 || radius > OUTER + 8) return null;
  return ordered().find(({from, to}) => turn >= from && turn < to)?.member.name ?? null;
}

let order = {members: null, ticks: []};

/** Return each member with the angles of its tick. Members of a zone are side by side. */
function ordered() {
  const {members} = cluster;
  if (order.members === members && order.ticks.length === members.length) {
    order.ticks.forEach(tick => (tick.member = members[tick.index]));
    return order.ticks;
  }
  const zones = new Set(members.map(member => member.zone));
  const gap = zones.size > 1 && zones.size < 40 ? GAP : 0;
  const each = (1 - gap * zones.size) / members.length;
  let from = 0;
  let zone = null;
  const ticks = members.map((member, index) => ({member, index}))
    .sort((a, b) => byName(a.member.zone, b.member.zone) || a.index - b.index)
    .map(({member, index}) => {
      if (zone !== null && zone !== member.zone) from += gap;
      zone = member.zone;
      from += each;
      return {member, index, from: from - each, to: from};
    });
  order = {members, ticks};
  return ticks;
}

/** Return names beside their ticks, moved apart so that none covers another. */
function labels(ticks) {
  const sides = {start: [], end: []};
  for (const {member, from, to} of ticks) {
    const [x, y] = point((from + to) / 2, INNER - 12);
    sides[x < 0 ? "start" : "end"].push({name: member.name, x, y});
  }
  return Object.entries(sides).map(([anchor, found]) => {
    let lowest = -Infinity;
    return found.sort((a, b) => a.y - b.y).map(({name, x, y}) => {
      lowest = Math.max(y, lowest + LINE);
      return svg`<text class="tick-name" text-anchor=${anchor} x=${x} y=${lowest}>${shortName(name)}</text>`;
    });
  });
}

function summary() {
  const {members, ring} = cluster;
  const there = members.filter(member => !isDown(member)).length;
  const zones = new Set(members.map(member => member.zone)).size;
  const bytes = members.reduce((sum, member) => sum + member.bytes, 0);
  return svg`<g class="summary">
    <text class="large" y="-20">${count(there)} of ${count(members.length)}</text>
    <text y="1">${count(zones)} zones · ${size(bytes)}</text>
    ${ring ? svg`<text y="19">${count(ring.partitions)} partitions</text>` : nothing}
  </g>`;
}
