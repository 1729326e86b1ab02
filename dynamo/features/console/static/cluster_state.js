// The cluster state, kept current by the node's event stream, or by polling if no stream is
// available. Hidden pages close the stream, because a browser allows only six connections per node
// across all tabs.
import {get, send} from "./api.js";
import {followEvents} from "./event_stream.js";
import {acceptAge} from "./node_requests.js";
import {byName, meetNodes} from "./ring_shapes.js";

const TICK_MS = 1000;
const ASK_MS = 2000;
const ASK_MANY_MS = 10000;
const MANY_MEMBERS = 100;
const SILENT_MS = 5000;
const ANSWER_MS = 3000;
const STREAM_AGAIN_MS = 30000;
const HAPPENED_MAX = 500;
const HISTORY_MAX = 90;
const RETURN_MS = 4000;
const SAME_MS = 3000;
const MEASURE = /[\d.,]+ (s|min|hours?|days?|bytes?|[kMGT]B)\b/g;
const AWAY = new Set(["dead", "left"]);

/** The latest state. Fields are null until loaded. */
export const cluster = {
  name: null,
  node: null,
  members: [],
  /** The names of the evicted members, and the last state of the evicted nodes that are down. */
  evicted: [],
  evictedMembers: [],
  change: null,
  /** The nodes that have no space for the replicas that they are to receive. */
  lackingSpace: [],
  problems: [],
  /** True while the reports of some nodes are awaited. */
  isChecking: false,
  partitions: null,
  /** How many more nodes may fail: `durability` and `availability`. */
  tolerance: null,
  ring: null,
  traffic: null,
  /** Events, newest first. */
  happened: [],
  /** True once past events have been requested. */
  hasPast: false,
  /** The traffic of the last seconds, the latest last. */
  history: [],
  /** Nodes that just came back up, with the number of hints that each other node held. */
  returned: new Map(),
  /** The version of the node, and whether the page comes from an older or newer one. */
  version: null,
  outdated: false,
  /** The connection error, or "" while the node responds. */
  lost: "",
  /** True if that error is the node's refusal of the user's credential. */
  isDenied: false,
  /** The node's last words if it has left the cluster, or "". */
  farewell: "",
  /** The browser time of the node's last response, in milliseconds. */
  heard: 0,
  /** Milliseconds by which the node's clock is ahead of the browser's. */
  ahead: 0,
};

const listeners = new Set();
/** The function that closes the stream, or null. */
let stream = null;
/** The node that sends the stream, or null. Behind a load balancer, other nodes answer the other requests. */
let streamNode = null;
/** The last event id, so that a page that was hidden receives the events it missed. */
const seen = {id: null};
let streamAfter = 0;
/** True if the stream has reported a ring change. Another process or node may answer a poll before it knows of it. */
let isChanging = false;
let isConnected = false;
/** The first ring request. It does not wait for the stream, which saves a round trip. */
let firstRing = null;
let asked = 0;
let asking = false;
let doubtful = false;

/** Call `listener` on every state change, and every second for texts such as "41 s ago". */
export function onChange(listener) {
  listeners.add(listener);
}

function changed() {
  for (const listener of listeners) listener();
}

/** Return the time of the node's clock, in milliseconds since the epoch. */
export const now = () => Date.now() + cluster.ahead;

/** Return all nodes. `members` omits those that are evicted and down. */
export const allNodes = () => [
  ...cluster.members,
  ...cluster.evictedMembers.filter(({name}) => !cluster.members.some(member => member.name === name)),
];

export const memberNamed = name => allNodes().find(member => member.name === name);

/** Load the state, and follow the node's events while the page is visible. */
export function connect() {
  if (isConnected) return;
  isConnected = true;
  document.addEventListener("visibilitychange", () => {
    if (document.hidden) return hangUp();
    follow();
    readPast(); // The stream may be unavailable.
  });
  setInterval(tick, TICK_MS);
  firstRing = readRing();
  follow();
  readPast();
}

function tick() {
  if (document.hidden) return;
  if (cluster.traffic && !cluster.lost) {
    cluster.history.push(cluster.traffic);
    cluster.history.splice(0, cluster.history.length - HISTORY_MAX);
  }
  for (const [name, {at}] of cluster.returned) {
    if (Date.now() - at > RETURN_MS) cluster.returned.delete(name);
  }
  if (!stream && Date.now() >= streamAfter) follow();
  ask();
  changed();
}

// The stream.

function follow() {
  if (stream || document.hidden) return;
  const take = kind => told => {
    answered();
    EVENTS[kind](told);
    changed();
  };
  const lost = () => {
    streamNode = null;
    doubtful = true;
    ask();
  };
  const refused = () => {
    hangUp();
    streamAfter = Date.now() + STREAM_AGAIN_MS;
    lost();
  };
  const handlers = Object.fromEntries(Object.keys(EVENTS).map(kind => [kind, take(kind)]));
  stream = followEvents("v1/events", handlers, {seen, lost, refused});
}

function hangUp() {
  stream?.();
  stream = null;
  streamNode = null;
}

const withoutPing = member => ({...member, round_trip: null});

/** Return a member from another node's answer, as the node of the stream sees it. */
const asStreamed = member => cluster.members.find(({name}) => name === member.name) ?? withoutPing(member);

const EVENTS = {
  hello(told) {
    cluster.outdated ||= cluster.version !== null && cluster.version !== told.version;
    if (cluster.node !== told.node) cluster.members = cluster.members.map(withoutPing);
    streamNode = told.node;
    Object.assign(cluster, {name: told.cluster, node: told.node, version: told.version});
  },
  reset() {
    cluster.members = [];
    readPast();
    if (cluster.evicted.length) readAll();
  },
  members: takeMembers,
  health: takeProblems,
  ring(told) {
    cluster.farewell = told.left ?? "";
    renewRing(told);
    isChanging = told.stage !== "steady";
    if (!isChanging) cluster.change = null;
    if (isChanging || told.evicted || cluster.evicted.length) readAll();
  },
  traffic: told => void (cluster.traffic = told),
  happened: told => addHappened([told]),
};

/**
 * Return true for duplicate events. Each process of a node records an event at a slightly different
 * time.
 */
function isSame(one, other) {
  if (one.at === other.at) return one.text === other.text;
  const gist = ({text}) => text.replace(MEASURE, "");
  return one.kind === other.kind && (one.isPast || other.isPast) && Math.abs(Date.parse(one.at) - Date.parse(other.at)) < SAME_MS && gist(one) === gist(other);
}

/** Merge events into the list. The stream and the history may overlap. */
function addHappened(events) {
  const isKnown = event => cluster.happened.some(known => isSame(known, event));
  const added = events.filter(event => !isKnown(event));
  // Events of other nodes may come late. The sort keeps the order of those with the same time.
  cluster.happened = [...added, ...cluster.happened]
    .sort((a, b) => (a.at < b.at) - (a.at > b.at))
    .slice(0, HAPPENED_MAX);
}

function takeMembers({members}) {
  const places = new Map(cluster.members.map((member, index) => [member.name, index]));
  const count = cluster.members.length;
  const isBack = member => AWAY.has(cluster.members[places.get(member.name)]?.liveness) && member.liveness === "alive";
  members.filter(isBack).forEach(member => noteReturn(member.name));
  for (const member of members) cluster.members[places.get(member.name) ?? cluster.members.length] = member;
  if (cluster.members.length > count) sortMembers();
}

function sortMembers() {
  cluster.members.sort((a, b) => byName(a.name, b.name));
  meetNodes(cluster.members.map(member => member.name));
}

function noteReturn(name) {
  const kept = cluster.members.filter(member => member.hints).map(member => [member.name, member.hints]);
  cluster.returned.set(name, {at: Date.now(), kept: new Map(kept)});
}

function takeProblems(told) {
  const pending = (told.nodes ?? []).filter(node => node.state === "pending").map(node => node.name);
  cluster.isChecking = pending.length > 0;
  cluster.problems = told.problems.filter(found => found.code !== "health_unknown" || !pending.includes(found.about));
  cluster.partitions = told.partitions;
  cluster.tolerance = told.tolerance ?? null;
}

// Polling, for data that the stream lacks and for when it is unavailable.

function answered() {
  doubtful = false;
  cluster.heard = Date.now();
  cluster.lost = "";
}

/** Poll the node if there is no stream, the ring is changing, or the stream is idle. */
async function ask() {
  const pause = cluster.members.length > MANY_MEMBERS ? ASK_MANY_MS : ASK_MS;
  const silent = doubtful || Date.now() - cluster.heard > SILENT_MS;
  const wanting = !stream || isChanging || cluster.change || !cluster.members.length;
  if (asking || !(silent || (wanting && Date.now() - asked > pause))) return;
  asking = true;
  asked = Date.now();
  await (wanting ? readAll() : greet());
  asking = false;
  changed();
}

async function greet() {
  try {
    const response = await send("GET", "healthz", {signal: AbortSignal.timeout(ANSWER_MS)});
    setClock(response);
    answered();
  } catch (error) {
    lose(error);
  }
}

function setClock(response) {
  const ahead = Date.parse(response.headers.get("Date")) - Date.now();
  // The header has whole seconds, so a small difference means nothing.
  cluster.ahead = Math.abs(ahead) > 2000 ? ahead : 0;
}

function lose(error) {
  cluster.lost = error.name === "TimeoutError" ? "The node is not responding." : error.message;
  cluster.isDenied = error.status === 403;
}

async function readAll() {
  const options = {signal: AbortSignal.timeout(ANSWER_MS * 3), headers: acceptAge(ASK_MS)};
  try {
    const [told, problems] = await Promise.all([get("v1/cluster", options), streamNode ? null : get("v1/cluster/health", options)]);
    const node = streamNode ?? told.node;
    const members = node === told.node ? told.members : told.members.map(asStreamed);
    Object.assign(cluster, {name: told.cluster, node, change: told.change, members});
    Object.assign(cluster, {evicted: told.evicted ?? [], evictedMembers: told.evicted_members ?? [], lackingSpace: told.paused_transfers ?? []});
    sortMembers();
    if (problems) takeProblems(problems);
    answered();
    if (!cluster.ring) await readRing();
  } catch (error) {
    lose(error);
  }
}

/** Reload the ring after a ring event, unless the first request returned that version. */
async function renewRing({version, stage}) {
  const first = firstRing;
  firstRing = null;
  await first;
  if (!first || stage !== "steady" || version !== cluster.ring?.version) await readRing();
}

async function readRing() {
  const ring = await get("v1/ring").catch(() => null);
  // A small cluster has fewer replicas than configured.
  if (ring) cluster.ring = {...ring, copies: Math.max(...ring.owners.map(row => row.length))};
  changed();
}

async function readPast() {
  const told = await get("v1/events?past=200").catch(() => null);
  if (told?.events) addHappened(told.events.map(event => ({...event, isPast: true})));
  cluster.hasPast = true;
  changed();
}
