// A small ring that shows where the copies or fragments of one file are.
import {nothing, svg} from "./vendor/lit-html.js";
import {signOf, wordsOf} from "./file_fragments.js";
import {NAMED_MAX, bands, byName, colourOf, curve, point, sector, shortName, spread} from "./ring_shapes.js";

const SHAPE = {outer: 114, depth: 34};
const SLOTS = 64;
const NODE = 16;

/**
 * Draw the ring with the place of a file, and lines to the nodes that have its copies.
 *
 * @param {object} file
 * @param {object} file.ring the answer of `/v1/ring`
 * @param {{name: string}[]} file.members the members of the cluster
 * @param {number} file.partition
 * @param {string[]} file.preference the owners of the file
 * @param {object[]} file.replicas from the answer of `/v1/ring/BUCKET/KEY`, as the two before
 * @param {object[]} file.large its versions that a code concerns. Of a coded one the fragments are drawn.
 */
export function fileRing({ring, members, partition, preference, replicas, large}) {
  const turn = (partition + 0.5) / ring.partitions;
  const coded = large.find(version => version.coded);
  const copies = coded ? holdersOf(coded.fragments) : copiesOf(replicas, preference);
  const known = members.length > NAMED_MAX ? [] : members.map(member => member.name);
  const names = [...new Set([...known, ...copies.map(copy => copy.name)])].sort(byName);
  const places = spread(names, names.length > 8 ? 60 : 52);
  return svg`<svg class="ring file-ring" viewBox="-128 -128 256 256" role="img" aria-label=${said(copies)}>
    ${placesOf(ring, partition)}
    <circle class="mark" cx=${point(turn, 122)[0]} cy=${point(turn, 122)[1]} r="4"></circle>
    ${copies.map(copy => lineTo(copy, point(turn, SHAPE.outer - SHAPE.depth - 1), places.get(copy.name)))}
    ${names.map(name => node(name, places.get(name), copies.find(copy => copy.name === name)))}
  </svg>`;
}

/**
 * Return the copies with what is drawn of each: its number, and if it is there, away or for another.
 * A node that would stand in for an owner is left out until it has something.
 */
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

/** Return the holders of fragments as `copiesOf` returns copies. Old fragments are left out. */
const holdersOf = fragments => fragments.filter(({state}) => state !== "moving").map(fragment => ({
  name: fragment.node, number: signOf(fragment), state: fragment.state === "there" ? "here" : fragment.state, fragment}));

const WORDS = {
  here: copy => `${copy.name} has copy ${copy.number}`,
  missing: copy => `${copy.name} does not have copy ${copy.number} yet`,
  away: copy => `${copy.name}, which has copy ${copy.number}, is away`,
  "stands-in": copy => `${copy.name} keeps a copy for ${copy.for.join(" and ")}`,
};

const said = copies => `${copies.map(copy => (copy.fragment ? `${copy.name} ${wordsOf(copy.fragment)}` : WORDS[copy.state](copy))).join("; ")}.`;

function placesOf(ring, partition) {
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
