// Shows which node serves the page, with links to other nodes in case it fails.
import {html, nothing} from "./vendor/lit-html.js";
import {cluster} from "./cluster_state.js";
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

/** Render a banner if the serving node is unresponsive or has been upgraded. */
export function lostNode() {
  if (cluster.outdated) {
    return html`<p class="notice" role="status">${cluster.node} runs another version now.
      <button @click=${() => location.reload()}>Reload the page</button></p>`;
  }
  if (!cluster.lost) return nothing;
  const found = others();
  const ago = cluster.heard ? ` What you see is ${duration((Date.now() - cluster.heard) / 1000)} old.` : "";
  return html`<p class="notice bad" role="alert"><b>${cluster.node ?? "The node"} is not responding.</b>${ago}
    ${found.length ? html`Switch to ${found.slice(0, 3).map((member, index) => html`${index ? " or " : ""}<a href=${consoleOf(member)}>${member.name}</a>`)}.` : nothing}</p>`;
}
