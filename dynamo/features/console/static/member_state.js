// Derives the displayed state of a member, and its urgency.
import {cluster, now} from "./cluster_state.js";
import {duration} from "./format.js";

const NEARLY_FULL = 0.1;
/** The member states, most urgent first. */
const RANKS = ["away", "silent", "partial", "slow", "full", "restoring", "joining", "leaving", "well"];

/** Count a node's processes that are not alive. A single-process node lists none. */
const missingProcesses = ({processes = []}) => processes.filter(process => process.liveness !== "alive").length;

const IMPAIRMENTS = {
  node_slow: "slow", processors_starved: "overloaded", disk_slow: "slow disk", disk_hangs: "disk hung",
  disk_fails: "disk failing", disk_full: "disk full", directory_outdated: "outdated", health_unknown: "unknown",
  cluster_secret_wrong: "wrong secret",
};

/** Why a node that is running seems to be down or unresponsive. */
const CAUSES = {
  secret_differs: "other secret", certificate_differs: "untrusted", address_lost: "wrong address",
  directory_outdated: "outdated",
};

/** Return how a member is impaired although it is up, or undefined. */
const impairmentOf = ({name}) => cluster.problems.filter(found => found.about === name).map(labelOf).find(Boolean);

const labelOf = ({code, severity}) =>
  code.endsWith("certificate_ends") && severity === "bad" ? "certificate expired" : IMPAIRMENTS[code];

/** Return how many disks of a node cannot be used. */
const missingDisks = ({disks = []}) => disks.filter(disk => disk.state === "away").length;

export const isNearlyFull = disk => disk?.free != null && disk.free < disk.size * NEARLY_FULL;

/** Return the kind of a member's state, one of `RANKS`. */
export function kindOf(member) {
  if (member.liveness === "dead" || member.liveness === "left") return "away";
  if (member.liveness === "suspect") return "silent";
  if (missingDisks(member) || missingProcesses(member)) return "partial";
  if (impairmentOf(member)) return "slow";
  if ([member.disk, ...(member.disks ?? [])].some(isNearlyFull)) return "full";
  if (member.refill) return "restoring";
  return member.role === "active" ? "well" : member.role;
}

/** Return true if a member is down or unresponsive. */
export const isDown = member => ["away", "silent"].includes(kindOf(member));

const WORDS = {
  away: member => {
    const since = cluster.problems.find(found => found.about === member.name && found.code === "node_away")?.since;
    const word = member.liveness === "left" ? "stopped" : "down";
    return since ? `${word} for ${secondsSince(since)}` : word;
  },
  silent: () => "unresponsive",
  partial: member => (missingDisks(member) ? `${missingDisks(member)} of ${member.disks.length} disks down`
    : `${missingProcesses(member)} of ${member.processes.length} processes down`),
  slow: impairmentOf,
  full: () => "disk nearly full",
  restoring: () => "recovering",
  joining: () => "joining",
  leaving: () => "leaving",
  well: member => (member.started ? `up ${secondsSince(member.started)}` : "healthy"),
};

const secondsSince = iso => duration(Math.max(0, (now() - Date.parse(iso)) / 1000));

/** Return a member's state label, such as "down for 41 s". */
export function wordsOf(member) {
  const kind = kindOf(member);
  const cause = CAUSES[cluster.problems.find(found => found.about === member.name && found.code in CAUSES)?.code];
  const words = cause ?? WORDS[kind](member);
  if (!cluster.evicted.includes(member.name)) return words;
  return `evicted, ${kind === "joining" ? "up" : words}`;
}

/** Sort members by urgency. The sort is stable. */
export function byUrgency(members) {
  return members
    .map(member => [RANKS.indexOf(kindOf(member)), member])
    .sort(([a], [b]) => a - b)
    .map(([, member]) => member);
}
