// Which node the page asks, and what to do if it does not answer.
import {html, nothing} from "./vendor/lit-html.js";
import {cluster} from "./cluster_state.js";
import {duration} from "./format.js";
import {isAway} from "./member_state.js";
import {menu} from "./menu.js";

const OFFERED = 8;

/** Return the address of a member's own console, at the page that is open here. */
export const consoleOf = (member, page = location.hash) => `${location.protocol}//${member.api}/${page}`;

/** Return other members that seem to be up, at most a few. */
const others = () => cluster.members.filter(member => member.name !== cluster.node && !isAway(member)).slice(0, OFFERED);

/** Return the menu that says which node tells all this, and offers the views of others. */
export function seenBy() {
  if (!cluster.node) return nothing;
  const found = others();
  const label = html`<span class="dim">seen by</span> <b class="cut">${cluster.node}</b>`;
  if (!found.length) return html`<span class="seen-by">${label}</span>`;
  return menu(label, html`<p>Each node tells what it sees. Look from another one:</p>
    ${found.map(member => html`<a href=${consoleOf(member)}>${member.name} <span class="dim">${member.api}</span></a>`)}`, "seen-by");
}

/** Return a line that says that the node does not answer, and where else to look. */
export function lostNode() {
  if (cluster.outdated) {
    return html`<p class="notice" role="status">${cluster.node} runs another version now.
      <button @click=${() => location.reload()}>Load the page again</button></p>`;
  }
  if (!cluster.lost) return nothing;
  const found = others();
  const ago = cluster.heard ? ` What you see is ${duration((Date.now() - cluster.heard) / 1000)} old.` : "";
  return html`<p class="notice bad" role="alert"><b>${cluster.node ?? "The node"} does not answer.</b>${ago}
    ${found.length ? html`Look from ${found.slice(0, 3).map((member, index) => html`${index ? " or " : ""}<a href=${consoleOf(member)}>${member.name}</a>`)}.` : nothing}</p>`;
}
