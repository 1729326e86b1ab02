// The node table. Nodes that need attention come first.
import {html, nothing} from "./vendor/lit-html.js";
import {allNodes, cluster} from "./cluster_state.js";
import {redraw} from "./drawing.js";
import {count, percent, wait} from "./format.js";
import {byUrgency, kindOf, wordsOf} from "./member_state.js";
import {managesCluster} from "./session.js";

const PAGE = 50;
const FEW = 12;
const SHORT = 8;
let first = 0;
let short = true;
let wanted = "";

/** Render the table. A large cluster shows a few nodes until expanded, and then 50 per page. */
export function nodesTable() {
  const all = byUrgency(allNodes().filter(matches));
  const many = cluster.members.length > FEW;
  const page = many && short && !wanted ? SHORT : PAGE;
  first = Math.min(first, Math.floor(Math.max(all.length - 1, 0) / page) * page);
  return html`<section class="card" aria-labelledby="nodes-title">
    <div class="card-head"><h2 id="nodes-title">Nodes</h2>${many ? filter() : nothing}</div>
    <table class="nodes">
      <thead><tr><th>Name</th><th class="wide">Zone</th><th>State</th><th>Disk</th>
        <th class="number" title="Round-trip time from the node that serves this page">Ping</th>
        <th class="number wide">Replicas</th><th class="number wide">Hints</th><th class="number wide">Requests/s</th>
        <th class="number wide">p99 latency</th></tr></thead>
      <tbody>${all.slice(first, first + page).map(row)}</tbody>
    </table>
    ${all.length > page ? (page === SHORT ? showAll(all.length) : pager(all.length)) : nothing}
    ${managesCluster() ? html`<details class="add-node"><summary>How to add a node</summary>
      <p>Install dynamo on the new machine. Then run <code>dynamo invite</code> on the machine of any node.
        It prints the command that starts the new one, which then appears here and receives its share of the data.</p></details>` : nothing}
  </section>`;
}

const matches = member => !wanted || member.name.includes(wanted) || member.zone === wanted;

function row(member) {
  const {name, zone, disk, objects, hints, requests_per_second: rate, round_trip: ping, p99} = member;
  return html`<tr>
    <th scope="row"><i class=${`state ${kindOf(member)}`}></i><a href=${`#/node/${encodeURIComponent(name)}`}>${name}</a></th>
    <td class="wide dim">${zone}</td><td class="words">${keepUnit(wordsOf(member))}</td><td>${diskMeter(disk)}</td><td class="number">${wait(ping)}</td>
    <td class="number wide">${count(objects)}</td><td class="number wide">${count(hints || null)}</td>
    <td class="number wide">${count(rate == null ? null : Math.round(rate))}</td><td class="number wide">${wait(p99)}</td>
  </tr>`;
}

/** Keep a final number and its unit, as in "down for 21 s", on one line. */
function keepUnit(words) {
  const [, start, measure] = words.match(/^(.* )(\d+ \w+)$/) ?? [];
  return measure ? html`${start}<span class="measure">${measure}</span>` : words;
}

/** Return how full a disk is, as a bar and in percent. */
export function diskMeter(disk) {
  if (!disk) return "–";
  const used = 1 - disk.free / disk.size;
  return html`<span class="disk"><meter min="0" max="1" high="0.9" value=${used} aria-hidden="true"></meter>${percent(used)}</span>`;
}

function filter() {
  const typed = event => {
    wanted = event.target.value.trim();
    first = 0;
    redraw();
  };
  return html`<input type="search" placeholder="Name or zone" aria-label="Show only nodes with this name or zone" @input=${typed}>`;
}

function showAll(total) {
  const show = () => {
    short = false;
    redraw();
  };
  return html`<div class="pager"><button @click=${show}>Show all ${count(total)}</button></div>`;
}

function pager(total) {
  const go = to => () => {
    first = to;
    redraw();
  };
  return html`<nav class="pager" aria-label="More nodes">
    <button ?disabled=${first === 0} @click=${go(first - PAGE)}>Back</button>
    <span class="dim">${count(first + 1)} to ${count(Math.min(first + PAGE, total))} of ${count(total)}</span>
    <button ?disabled=${first + PAGE >= total} @click=${go(first + PAGE)}>Next</button>
  </nav>`;
}
