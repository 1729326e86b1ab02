// The Node page: one node's disks, replicas, background tasks and events.
import {html, nothing} from "./vendor/lit-html.js";
import {changeNotice} from "./change_progress.js";
import {cluster, memberNamed} from "./cluster_state.js";
import {count, duration, percent, size, time, wait} from "./format.js";
import {eventList} from "./event_list.js";
import {isDown, kindOf, wordsOf} from "./member_state.js";
import {disksCard} from "./node_disks.js";
import {askNode, backgroundWork, repairState} from "./node_tasks.js";
import {planChange} from "./ring_change.js";
import {consoleOf} from "./serving_node.js";
import {managesCluster} from "./session.js";

export const title = "Node";
const ASK_MS = 2000;
const HAPPENED = 12;
let timer = 0;

/** Start polling the local node's background tasks. */
export function enter() {
  askNode();
  timer = setInterval(askNode, ASK_MS);
}

export function leave() {
  clearInterval(timer);
}

export function show([name]) {
  const member = memberNamed(name);
  if (!member) {
    const end = cluster.happened.find(event => event.node === name && ["left", "removed"].includes(event.kind));
    return html`<h1>${name}</h1><p>${cluster.members.length ? end?.text ?? "There is no node with this name." : "Loading…"}
      <a href="#/">All nodes</a></p>`;
  }
  const events = cluster.happened.filter(event => event.node === name).slice(0, HAPPENED);
  return html`<div class="title">
      <h1><i class=${`state ${kindOf(member)}`}></i>${name} <small class="dim">${wordsOf(member)}</small></h1>${changes(member)}
    </div>
    ${changeNotice(name)}
    <section class="card tiles" aria-label="Numbers">${tiles(member)}</section>
    <div class="node-page">
      <section class="card" aria-labelledby="about-title"><h2 id="about-title">Details</h2>${facts(member)}</section>
      <div class="column">
        ${member.disks ? disksCard(member) : member.processes ? processes(member) : nothing}
        ${name === cluster.node ? html`${backgroundWork()}${repairState()}` : elsewhere(member)}
        <section class="card" aria-labelledby="events-title"><h2 id="events-title">Events</h2>${eventList(events)}</section>
      </div>
    </div>`;
}

/** Return the buttons that change the ring. */
function changes(member) {
  const {name, role} = member;
  if (!managesCluster()) return nothing;
  if (isDown(member)) return html`<button @click=${() => planChange("remove", name)}>Remove or replace…</button>`;
  if (role !== "active" || cluster.members.length < 2) return nothing;
  return html`<button @click=${() => planChange("leave", name)}>Decommission…</button>`;
}

function tiles(member) {
  const {disk, objects, bytes, hints, requests_per_second: rate, p99} = member;
  const used = disk && disk.size - disk.free;
  return [
    ["Disk", percent(disk && used / disk.size), disk ? `${size(used)} of ${size(disk.size)}` : ""],
    ["Replicas", count(objects), size(bytes)],
    ["Hints", count(hints), hints ? "held for other nodes" : "none pending"],
    ["Requests/s", count(rate == null ? null : Math.round(rate)), `p99 latency: ${wait(p99)}`],
  ].map(([label, value, more]) => html`<div class="tile"><span class="dim">${label}</span><b>${value}</b><span class="dim">${more}</span></div>`);
}

function facts(member) {
  const total = cluster.ring?.partitions;
  const lines = [
    ["Zone", member.zone],
    ["Partitions", total ? `${count(member.partitions)} of ${count(total)}` : count(member.partitions)],
    ["Weight", member.weight],
    [`Ping from ${cluster.node}`, wait(member.round_trip)],
    ["Disk sync latency", wait(member.sync)],
    ["Version", member.version ?? "–"],
    ["Started", time(member.started)],
    ["API address", member.api],
    ["Cluster address", member.cluster],
  ];
  if (member.refill) lines.push(["Recovery", `${count(member.refill.partitions_left)} partitions left, ${duration(member.refill.seconds_left)}`]);
  return html`<dl class="facts">${lines.map(([label, value]) => html`<div><dt>${label}</dt><dd>${value}</dd></div>`)}</dl>`;
}

/** Render the process table of a multi-process node. */
function processes(member) {
  const row = process => html`<tr>
    <th scope="row"><i class=${`state ${kindOf({...process, name: null, disk: null})}`}></i>${process.name.split("/")[1] ?? 1}</th>
    <td>${wordsOf({...process, name: null, disk: null})}</td><td class="number">${count(process.objects)}</td>
    <td class="number wide">${count(process.requests_per_second == null ? null : Math.round(process.requests_per_second))}</td>
    <td class="wide dim">${process.cluster}</td></tr>`;
  return html`<section class="card" aria-labelledby="processes-title">
    <div class="card-head"><h2 id="processes-title">Processes</h2><span class="dim">each holds some of the replicas</span></div>
    <table class="nodes"><thead><tr><th>Process</th><th>State</th><th class="number">Replicas</th>
      <th class="number wide">Requests/s</th><th class="wide">Cluster address</th></tr></thead>
      <tbody>${member.processes.map(row)}</tbody></table></section>`;
}

const elsewhere = member => html`<section class="card"><h2>Background work and repair</h2>
  <p class="dim">Only ${member.name} itself reports these. ${isDown(member) ? "It is not responding."
    : html`<a href=${consoleOf(member)}>Open its own console</a>`}</p></section>`;
