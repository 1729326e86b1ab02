// Shows which node serves the page, with links to other nodes in case it fails.
import {html, nothing} from "./vendor/lit-html.js";
import {cluster, memberNamed} from "./cluster_state.js";
import {duration} from "./format.js";
import {isDown} from "./member_state.js";
import {menu} from "./menu.js";

const OFFERED = 8;

/** Return the address of a member's own console, at the page that is open here. */
export const consoleOf = (member, page = location.hash) => `${location.protocol}//${member.api}/${page}`;

/** Return other members that seem to be up, at most a few. */
const others = () => cluster.members.filter(member => member.name !== cluster.node && !isDown(member)).slice(0, OFFERED);

/** Render the menu that names the serving node and links to the consoles of others. */
export function seenBy() {
  if (!cluster.node) return nothing;
  const found = others();
  const label = html`<span class="dim">seen by</span> <b class="cut">${cluster.node}</b>`;
  if (!found.length) return html`<span class="seen-by">${label}</span>`;
  return menu(label, html`<p>Each node reports its own view. Switch to another node:</p>
    ${found.map(member => html`<a href=${consoleOf(member)}>${member.name} <span class="dim">${member.api}</span></a>`)}`, "seen-by");
}

/** Return true if the serving node has stopped during or after its decommission. What it has last reported is void. */
export const hasDeparted = () => Boolean(cluster.lost && (cluster.farewell || memberNamed(cluster.node)?.role === "leaving"));

const linksTo = (members, page) => members.slice(0, 3).map((member, index) => html`${index ? " or " : ""}<a href=${consoleOf(member, page)}>${member.name}</a>`);

/** Render the end of the serving node's decommission. A hidden tab has no event stream, and misses the node's last words. */
export function departure() {
  const {node, farewell} = cluster;
  return html`<section class="headline is-note" role="status"><div>
    <h1>${farewell ? `${node} has left the cluster.` : `${node} was leaving the cluster, and no longer responds.`}</h1>
    <p>${farewell || "A node stops when it has left. It has left if the other nodes no longer list it."}</p>
    <p>Keep its data directory until all other nodes are up, and <code>dynamo wait</code> has returned.</p>
    ${others().length ? html`<p>Continue at ${linksTo(others(), "#/")}.</p>` : nothing}</div></section>`;
}

/** Render a banner if the serving node is unresponsive, refuses the user or has been upgraded. */
export function lostNode() {
  if (cluster.outdated) {
    return html`<p class="notice" role="status">${cluster.node} runs another version now.
      <button @click=${() => location.reload()}>Reload the page</button></p>`;
  }
  if (!cluster.lost) return nothing;
  const found = others();
  const ago = cluster.heard ? ` What you see is ${duration((Date.now() - cluster.heard) / 1000)} old.` : "";
  if (cluster.isDenied) return html`<p class="notice bad" role="alert">${cluster.lost}${ago}</p>`;
  return html`<p class="notice bad" role="alert"><b>${cluster.node ?? "The node"} is not responding.</b>${ago}
    ${found.length ? html`Switch to ${linksTo(found)}.` : nothing}</p>`;
}
