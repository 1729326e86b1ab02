// The disks of one node, with their state and capacity.
import {html} from "./vendor/lit-html.js";
import {count, size} from "./format.js";
import {isNearlyFull} from "./member_state.js";
import {diskMeter} from "./nodes_table.js";

const WORDS = {well: "healthy", joining: "joining", leaving: "leaving", restoring: "recovering", away: "down", full: "full"};

export function disksCard(member) {
  return html`<section class="card" aria-labelledby="disks-title">
    <div class="card-head"><h2 id="disks-title">Disks</h2><span class="dim">weighted by size</span></div>
    <table class="nodes disks"><thead><tr><th>Directory</th><th>State</th><th>Used</th>
      <th class="number wide">Free</th><th class="number">Size</th><th class="number wide">Replicas</th></tr></thead>
      <tbody>${member.disks.map(row)}</tbody></table></section>`;
}

function row(disk) {
  const isFilling = disk.state === "well" && isNearlyFull(disk);
  const words = isFilling ? "nearly full" : (disk.state === "away" && disk.fault) || WORDS[disk.state];
  return html`<tr>
    <th scope="row"><i class=${`state ${isFilling ? "full" : disk.state}`}></i>${disk.folder ?? disk.name}</th>
    <td>${words}</td><td>${diskMeter(disk.free == null ? null : disk)}</td>
    <td class="number wide">${size(disk.free)}</td><td class="number">${size(disk.size)}</td>
    <td class="number wide">${count(disk.objects)}</td></tr>`;
}
