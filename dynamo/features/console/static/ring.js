// A small ring diagram with the replicas or fragments of one file.
import {nothing, svg} from "./vendor/lit-html.js";
import {signOf, wordsOf} from "./file_fragments.js";
import {NAMED_MAX, bands, byName, colourOf, curve, point, sector, shortName, spread} from "./ring_shapes.js";

const SHAPE = {outer: 114, depth: 34};
const SLOTS = 64;
const NODE = 16;

/**
 * Draw a file's partition, with lines to the nodes that hold its replicas or fragments. `ring` is
 * the response of `/v1/ring`, `members` lists the cluster's members, and the rest comes from
 * `locate`.
 */
export function fileRing({ring, members, partition, preference, replicas, large}) {
  const turn = (partition + 0.5) / ring.partitions;
  const coded = large.find(version => version.coded);
  const copies = coded ? holdersOf(coded.fragments) : copiesOf(replicas, preference);
  const known = members.length > NAMED_MAX ? [] : members.map(member => member.name);
  const names = [...new Set([...known, ...copies.map(copy => copy.name)])].sort(byName);
  const places = spread(names, names.length > 8 ? 60 : 52);
  return svg`<svg class="ring file-ring" viewBox="-128 -128 256 256" role="img" aria-label=${said(copies)}>
    ${partitionsOf(ring, partition)}
    <circle class="mark" cx=${point(turn, 122)[0]} cy=${point(turn, 122)[1]} r="4"></circle>
    ${copies.map(copy => lineTo(copy, point(turn, SHAPE.outer - SHAPE.depth - 1), places.get(copy.name)))}
    ${names.map(name => node(name, places.get(name), copies.find(copy => copy.name === name)))}
  </svg>`;
}

/** Return the number and state of each replica. Fallbacks that hold nothing are omitted. */
function copiesOf(replicas, preference) {
  const shown = replicas.filter(({name, versions}) => preference.includes(name) || versions.length);
  return shown.map(replica => {
    const number = preference.indexOf(replica.name) + 1;
    const standsIn = !number;
    const away = Boolean(replica.error) || !["alive", "suspect"].includes(replica.liveness);
    const state = away ? "away" : standsIn ? "stands-in" : replica.versions.length ? "here" : "missing";
    return {name: replica.name, number: number || null, state, for: replica.hint_for};
  });
}

/** Return the fragment holders in the format of `copiesOf`, omitting outgoing fragments. */
const holdersOf = fragments => fragments.filter(({state}) => state !== "moving").map(fragment => ({
  name: fragment.node, number: signOf(fragment), state: fragment.state === "there" ? "here" : fragment.state, fragment}));

const WORDS = {
  here: copy => `${copy.name} has replica ${copy.number}`,
  missing: copy => `${copy.name} does not have replica ${copy.number} yet`,
  away: copy => `${copy.name}, which has replica ${copy.number}, is down`,
  "stands-in": copy => `${copy.name} holds a hint for ${copy.for.join(" and ")}`,
};

const said = copies => `${copies.map(copy => (copy.fragment ? `${copy.name} ${wordsOf(copy.fragment)}` : WORDS[copy.state](copy))).join("; ")}.`;

function partitionsOf(ring, partition) {
  const slots = Math.min(SLOTS, ring.owners.length);
  const rows = Array.from({length: slots}, (_, slot) => ring.owners[slot * ring.owners.length / slots]);
  const own = Math.floor(partition / ring.partitions * slots);
  rows[own] = ring.owners[Math.floor(partition / ring.partitions * ring.owners.length)];
  const drawn = new Map();
  const edges = bands(ring.copies, SHAPE);
  rows.forEach((row, slot) => row.forEach((owner, band) => {
    const kind = `${colourOf(ring.members[owner])}${slot === own ? " chosen" : ""}`;
    const {inner, outer} = edges[band];
    drawn.set(kind, (drawn.get(kind) ?? "") + sector(slot / slots, (slot + 1) / slots, inner, outer));
  }));
  return [...drawn].map(([kind, path]) => svg`<path class="place ${kind}" d=${path}></path>`);
}

const lineTo = (copy, from, to) => svg`<path class="line ${copy.state}" d=${curve(from, to, 130)}></path>`;

function node(name, [x, y], copy) {
  return svg`<g class="node ${colourOf(name)} ${copy?.state ?? "idle"}" transform="translate(${x} ${y})">
    <circle r=${NODE}></circle>
    <text>${shortName(name)}</text>
    ${copy?.number ? svg`<g class="number" transform="translate(12 -12)"><circle r="6.5"></circle><text>${copy.number}</text></g>` : nothing}
  </g>`;
}
