// Saves a file under its own name. A browser would prefer a name in the file's Content-Disposition,
// which its uploader chose.
import {html, nothing} from "./vendor/lit-html.js";
import {send} from "./api.js";
import {openDialog} from "./dialog.js";
import {nameOnDisk} from "./file_names.js";
import {session} from "./session.js";
import {linkFor} from "./share.js";

/** The longest `download_name`. */
const NAME_LETTERS_MAX = 255;

/** Return a URL that overrides the stored Content-Disposition, or null for an anonymous user. */
export async function namedLinkFor(bucket, key, path, version) {
  const name = [...nameOnDisk(key)].slice(-NAME_LETTERS_MAX).join("");
  if (session.client === "nobody") return null;
  return linkFor(bucket, key, path, version, name);
}

/** Render a link that saves a file. Without a URL in `file.download`, the content passes through this page. */
export function downloadLink(file, text, kind = "") {
  return html`<a class=${kind} href=${file.download ?? file.link} download=${nameOnDisk(file.name)}
    @click=${file.download ? nothing : event => fetchAndSave(event, file)}>${text}</a>`;
}

async function fetchAndSave(event, {path, name}) {
  event.preventDefault();
  const stop = new AbortController();
  let error = "";
  const dialog = openDialog({
    title: "Download",
    content: () => html`<p role="status">${error || "Reading the file. Keep this open until it is saved."}</p>`,
    closed: () => stop.abort(),
  });
  try {
    const content = await (await send("GET", path, {signal: stop.signal})).blob();
    const href = URL.createObjectURL(new Blob([content], {type: "application/octet-stream"}));
    Object.assign(document.createElement("a"), {href, download: nameOnDisk(name)}).click();
    URL.revokeObjectURL(href);
    dialog.close();
  } catch (caught) {
    error = `The file was not saved. ${caught.message}`;
    dialog.draw();
  }
}
