// What the ring shows now, in words.
import {html} from "./vendor/lit-html.js";
import {cluster} from "./cluster_state.js";
import {count, names} from "./format.js";
import {isAway} from "./member_state.js";
import {ownersOf} from "./ring_places.js";

const NUMBERS = ["no", "one", "two", "three", "four", "five", "six", "seven"];
const spelled = number => NUMBERS[number] ?? count(number);

/** Return a few words about the node or the place that somebody points at, or about the bands. */
export function hint({name, slot}, many) {
  if (!cluster.ring) return "";
  if (name) return html`places of <b>${name}</b>`;
  if (slot !== null) return html`copies on <b>${names(ownersOf(cluster.ring, slot))}</b>`;
  if (many) return "inside, one tick is one node";
  const {copies} = cluster.ring;
  return copies > 1 ? `${spelled(copies)} bands: ${spelled(copies)} copies` : "one band: one copy";
}

/** Return one or two sentences that explain what the ring shows now. */
export function explain(many) {
  const {change, members, returned, ring} = cluster;
  if (!ring) return "";
  const away = members.filter(isAway).map(member => member.name);
  if (returned.size) return back();
  if (change) return moving(change);
  if (away.length) return missing(away, many);
  if (many) return "Each file has a place on the ring, and one node in each band has a copy. Only nodes that need you have a name. Point at a tick to see the others.";
  if (ring.copies < 2 || members.length < 2) return "Every file has a place on this ring. The node has the only copy of each. Copies appear when more nodes join.";
  return `Every file has a place on this ring, and its copies are on the ${spelled(ring.copies)} nodes that own the place. Point at a node to see what it owns.`;
}

function missing(away, many) {
  if (cluster.partitions?.unreadable) {
    return html`<b class="bad">Red</b>: copies on ${names(away, 3)} in places where too few others are left.
      The files there can be read when one of these nodes is back.`;
  }
  const where = html`<b class="warn">Orange</b>: copies on ${names(away, 3)}.`;
  if (many) return html`${where} Other nodes keep what is written for them meanwhile.`;
  return html`A file has its copies on the nodes that own its place on the ring. ${where} ${standIns(away)}`;
}

const standIns = away => (cluster.members.length - away.length >= cluster.ring?.copies
  ? "For each of them another node stands in."
  : "The others have all files, and keep what is written meanwhile.");

function back() {
  const writes = [...cluster.returned.values()].flatMap(({kept}) => [...kept.values()]).reduce((a, b) => a + b, 0);
  const what = writes ? `the ${count(writes)} writes that it missed` : "what it missed";
  return html`<b class="accent">${names([...cluster.returned.keys()], 3)}</b> is back. The others hand over ${what}.`;
}

function moving({joining, leaving, regrouping = []}) {
  if (regrouping.length && !joining.length && !leaving.length) {
    return html`Copies move between the processes of <b class="accent">${names(regrouping, 3)}</b>. They stay on their node, so the ring looks the same.`;
  }
  if (joining.length) {
    return html`<b class="accent">Filled</b>: ${names(joining, 3)} has it already.
      <b class="accent">Outlined</b>: on its way, and reads still go to the old owner. They move over when all has arrived.`;
  }
  return html`<b class="accent">Filled</b>: copied ${leaving.length ? `from ${names(leaving, 3)} ` : ""}to its new owner.
    <b class="accent">Outlined</b>: on its way. No file has fewer copies meanwhile.`;
}
