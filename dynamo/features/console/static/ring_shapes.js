// Geometry, colours and labels for ring diagrams. Angles are in turns: 0 is the top and 0.25 the
// right. The centre is at 0, 0.

/** Up to this many nodes are circles with names. More of them are ticks. */
export const NAMED_MAX = 12;
const COLOURS = 12;

/** Return the point at an angle and a distance from the centre. */
export function point(turn, radius) {
  const angle = turn * 2 * Math.PI;
  return [round(Math.sin(angle) * radius), round(-Math.cos(angle) * radius)];
}

const round = number => Math.round(number * 10) / 10;

/** Return the path of a piece of a ring, between two angles and two distances. */
export function sector(from, to, inner, outer) {
  const arc = (radius, sweep, end) => `A${radius} ${radius} 0 ${to - from > 0.5 ? 1 : 0} ${sweep} ${end}`;
  return `M${point(from, outer)}${arc(outer, 1, point(to, outer))}`
    + `L${point(to, inner)}${arc(inner, 0, point(from, inner))}Z`;
}

/** Return the path of a line between two points that bends towards the centre, a long one more. */
export function curve([x1, y1], [x2, y2], reach = 500) {
  const bend = Math.min(0.9, Math.hypot(x2 - x1, y2 - y1) / reach);
  const middle = [round((x1 + x2) / 2 * (1 - bend)), round((y1 + y2) / 2 * (1 - bend))];
  return `M${x1} ${y1}Q${middle} ${x2} ${y2}`;
}

/** Return the position of each node on a circle inside the ring. */
export function spread(names, radius) {
  const turn = index => (index + 0.5) / names.length;
  return new Map(names.map((name, index) => [name, point(names.length > 1 ? turn(index) : 0, names.length > 1 ? radius : 0)]));
}

/**
 * Return the inner and outer radius of each replica's band, outermost first. `depth` is the width
 * of all bands together.
 */
export function bands(copies, {outer, depth}) {
  const each = depth / Math.max(copies, 3);
  return Array.from({length: copies}, (_, band) => {
    const edge = outer - band * each;
    return {outer: round(edge), inner: round(edge - each * 0.87)};
  });
}

const colours = new Map();
/** The domain that the names of all nodes end in, such as `.example.com`. */
let domain = "";

/** Give each node a pale colour, which it keeps while the page is open. `names` has all nodes. */
export function meetNodes(names) {
  for (const name of names) if (!colours.has(name)) colours.set(name, colours.size % COLOURS);
  domain = domainOf(names);
}

function domainOf([first, ...others]) {
  if (!first || /^[\d.]+$/.test(first)) return ""; // An IP address has none.
  const parts = first.split(".");
  const ends = parts.map((_, index) => parts.slice(index).map(part => `.${part}`).join("")).slice(1);
  return ends.find(end => others.every(name => name.endsWith(end))) ?? "";
}

/** Return the class of a node's pale colour. */
export const colourOf = name => `own${colours.get(name) ?? 0}`;

/** Compare names in natural order: n2 before n10. */
export const byName = new Intl.Collator("en", {numeric: true}).compare;

/** Return a name that fits into a circle. The end tells nodes apart, as in storage-17. */
export function shortName(name) {
  const own = name.endsWith(domain) ? name.slice(0, name.length - domain.length) : name;
  return own.length > 6 ? `…${own.slice(-4)}` : own;
}
