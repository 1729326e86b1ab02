// Draws the nodes inside the ring, with lines for hints and transfers.
import {nothing, svg} from "./vendor/lit-html.js";
import {cluster} from "./cluster_state.js";
import {count} from "./format.js";
import {isDown, kindOf, wordsOf} from "./member_state.js";
import {colourOf, curve, shortName, spread} from "./ring_shapes.js";

const CIRCLE = 22;
/** With more nodes than this, the hint counts do not fit. */
const LABELLED_MAX = 8;

/** Return the nodes as circles with their names. `point` is called with the name that has the focus. */
export function innerNodes(point) {
  const {members} = cluster;
  const places = spread(members.map(member => member.name), members.length > 8 ? 126 : 112);
  const lines = [...keepers(), ...returning(), ...movers()];
  return svg`${lines.map(({from, to, kind}) => line(places.get(from), places.get(to), kind))}
    ${members.map(member => node(member, places.get(member.name), point))}`;
}

/** Return lines from members that hold hints to members that are down. */
function keepers() {
  const away = cluster.members.filter(isDown);
  const keeping = cluster.members.filter(member => member.hints && !isDown(member));
  return away.flatMap(gone => keeping.map(member => ({from: member.name, to: gone.name, kind: "keeps"})));
}

/** Return lines for the hinted handoff to members that just came back up. */
function returning() {
  return [...cluster.returned].flatMap(([to, {kept}]) =>
    [...kept.keys()].filter(from => from !== to).map(from => ({from, to, kind: "returns"})));
}

/** Return lines along which a change of the ring moves data. */
function movers() {
  if (!cluster.change) return [];
  const {joining, leaving, transfers} = cluster.change;
  const pairs = new Set(transfers.filter(move => move.from !== move.to).map(move => JSON.stringify([move.from, move.to])));
  if (pairs.size) return [...pairs].map(JSON.parse).map(([from, to]) => ({from, to, kind: "moves"}));
  const others = cluster.members.map(member => member.name).filter(name => ![...joining, ...leaving].includes(name));
  return [
    ...joining.flatMap(to => others.map(from => ({from, to, kind: "moves"}))),
    ...leaving.flatMap(from => others.map(to => ({from, to, kind: "moves"}))),
  ];
}

const line = (from, to, kind) => (from && to ? svg`<path class=${`line ${kind}`} d=${curve(from, to)}></path>` : nothing);

function node(member, [x, y], point) {
  const {name} = member;
  const leave = () => point(null);
  return svg`<a class=${`node ${colourOf(name)} ${kindOf(member)}`} href=${`#/node/${encodeURIComponent(name)}`}
    transform=${`translate(${x} ${y})`} aria-label=${`${name}, ${wordsOf(member)}`}
    @pointerenter=${() => point(name)} @pointerleave=${leave} @focus=${() => point(name)} @blur=${leave}>
    <circle r=${CIRCLE}></circle><text>${shortName(name)}</text>
    ${member.hints && !isDown(member) && cluster.members.length <= LABELLED_MAX ? svg`<text class="keeps" y=${CIRCLE + 14}>hints: ${count(member.hints)}</text>` : nothing}
  </a>`;
}
