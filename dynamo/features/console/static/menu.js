// A drop-down menu. It closes on selection, on loss of focus and with Escape.
import {html} from "./vendor/lit-html.js";

/**
 * Return a menu.
 * @param {unknown} label what the button says
 * @param {unknown} content
 * @param {string} kind further classes of the menu
 */
export function menu(label, content, kind = "") {
  return html`<details class=${`menu ${kind}`} @focusout=${left} @keydown=${closeWithEscape} @click=${chosen}>
    <summary class="button">${label}</summary>
    <div class="menu-list">${content}</div>
  </details>`;
}

/** Close the menu if the focus goes elsewhere. */
function left(event) {
  const menu = event.currentTarget;
  if (event.relatedTarget && !menu.contains(event.relatedTarget)) menu.open = false;
}

function closeWithEscape(event) {
  if (event.key !== "Escape" || !event.currentTarget.open) return;
  event.currentTarget.open = false;
  event.currentTarget.querySelector("summary").focus();
}

function chosen(event) {
  if (event.target.closest(".menu-list a, .menu-list button")) event.currentTarget.open = false;
}

addEventListener("pointerdown", event => {
  for (const menu of document.querySelectorAll("details.menu[open]")) {
    if (!menu.contains(event.target)) menu.open = false;
  }
});
