// Captions for the ring diagram.
import {html} from "./vendor/lit-html.js";
import {cluster} from "./cluster_state.js";
import {count, names} from "./format.js";
import {isDown} from "./member_state.js";
import {ownersOf} from "./ring_partitions.js";

const NUMBERS = ["no", "one", "two", "three", "four", "five", "six", "seven"];
const spelled = number => NUMBERS[number] ?? count(number);

/** Return a short caption for the node or sector under the pointer, or else for the bands. */
export function hint({name, slot}, many) {
  if (!cluster.ring) return "";
  if (name) return html`partitions of <b>${name}</b>`;
  if (slot !== null) return html`replicas on <b>${names(ownersOf(cluster.ring, slot))}</b>`;
  if (many) return "inside, one tick is one node";
  const {copies} = cluster.ring;
  return copies > 1 ? `${spelled(copies)} bands: ${spelled(copies)} replicas` : "one band: one replica";
}

/** Return one or two sentences that explain what the ring shows now. */
export function explain(many) {
  const {change, members, returned, ring} = cluster;
  if (!ring) return "";
  const away = members.filter(isDown).map(member => member.name);
  if (returned.size) return back();
  if (change) return moving(change);
  if (away.length) return missing(away, many);
  if (many) return "Each file belongs to a partition, with one replica in each band. Only nodes that need attention are labelled. Point at a tick to see the others.";
  if (ring.copies < 2 || members.length < 2) return "Every file belongs to a partition of this ring. The node has the only replica of each. Replicas are added when more nodes join.";
  return `Every file belongs to a partition of this ring, and its replicas are on the ${spelled(ring.copies)} nodes that own the partition. Point at a node to see what it owns.`;
}

function missing(away, many) {
  if (cluster.partitions?.unreadable) {
    return html`<b class="bad">Red</b>: replicas on ${names(away, 3)} in partitions without a read quorum.
      The files there can be read when one of these nodes is back.`;
  }
  const where = html`<b class="warn">Orange</b>: replicas on ${names(away, 3)}.`;
  if (many) return html`${where} Other nodes store hints for them.`;
  return html`A file is stored on the nodes that own its partition. ${where} ${standIns(away)}`;
}

const standIns = away => (cluster.members.length - away.length >= cluster.ring?.copies
  ? "Fallback nodes accept their writes."
  : "No fallback node is left, so the other owners keep hints of the writes that they accept.");

function back() {
  const writes = [...cluster.returned.values()].flatMap(({kept}) => [...kept.values()]).reduce((a, b) => a + b, 0);
  const what = writes ? `the ${count(writes)} writes that it missed` : "what it missed";
  return html`<b class="accent">${names([...cluster.returned.keys()], 3)}</b> is back. The others are delivering ${what}.`;
}

function moving({joining, leaving, regrouping = []}) {
  if (regrouping.length && !joining.length && !leaving.length) {
    return html`Replicas are moving between the processes of <b class="accent">${names(regrouping, 3)}</b>. They stay on their node, so the ring looks the same.`;
  }
  if (joining.length) {
    return html`<b class="accent">Filled</b>: copied to ${names(joining, 3)}.
      <b class="accent">Outlined</b>: still to copy, and reads still go to the old owner. They switch when the transfer is complete.`;
  }
  return html`<b class="accent">Filled</b>: copied ${leaving.length ? `from ${names(leaving, 3)} ` : ""}to its new owner.
    <b class="accent">Outlined</b>: still to copy. No file has fewer replicas meanwhile.`;
}
