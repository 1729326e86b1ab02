// A button that copies a text.
import {html} from "./vendor/lit-html.js";

const SAID_MS = 2000;

/** Render a button that copies `text` and briefly confirms it. */
export function copyButton(text, label = "Copy") {
  return html`<button type="button" @click=${event => copy(text, event.currentTarget)}>${label}</button>`;
}

async function copy(text, button) {
  try {
    // Browsers have a clipboard only for pages with TLS, or from this machine.
    if (navigator.clipboard) await navigator.clipboard.writeText(text);
    else copySelected(text, button);
  } catch {
    copySelected(text, button);
  }
  button.classList.add("copied");
  setTimeout(() => button.classList.remove("copied"), SAID_MS);
}

function copySelected(text, button) {
  const field = document.createElement("textarea");
  field.value = text;
  field.className = "unseen";
  button.after(field);
  field.select();
  document.execCommand("copy");
  field.remove();
  button.focus();
}
