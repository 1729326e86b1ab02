// Shows the siblings of a file side by side, so that the user can choose one.
import {html, nothing} from "./vendor/lit-html.js";
import {copyButton} from "./copy_button.js";
import {downloadLink} from "./file_download.js";
import {quoted} from "./file_names.js";
import {preview} from "./file_preview.js";
import {keepSibling, KEPT_BYTES_MAX, storedHeaders} from "./file_tasks.js";
import {size, time} from "./format.js";
import {may, session} from "./session.js";

export function siblingChoice({bucket, key, versions, context}, done) {
  const isMine = may("write", bucket, key);
  return html`<p class="notice">${versions.length > 2 ? "Several" : "Two"} clients wrote this file at the same time, and the store kept the writes as siblings.
      ${isMine ? "Choose the one to keep." : "A user with write permission can choose the one to keep."}</p>
    <div class="versions">${versions.map(version => html`<article>
      <h3>${time(version.modified)}</h3>
      <p class="dim">written through ${version.node} · ${size(version.size)}</p>
      <div class="links">
        ${isMine && canKeep(version)
          ? html`<button class="main" @click=${() => keepSibling(bucket, key, version, context, done)}>Keep this one</button>`
          : nothing}
        ${downloadLink(version, "Download", "button")}
      </div>
      ${preview(version)}
      ${!isMine || canKeep(version) ? nothing : byHand(version, context)}
    </article>`)}</div>`;
}

/**
 * The browser must download and rewrite the sibling, which fails for large or content-encoded
 * files.
 */
function canKeep({size: bytes, headers}) {
  return bytes <= KEPT_BYTES_MAX && !headers.get("Content-Encoding");
}

function byHand({path, headers}, context) {
  const from = new URL(path, document.baseURI).href;
  const to = from.replace(/\?.*/, "");
  const told = storedHeaders(headers).map(([name, value]) => ` -H ${quoted(`${name}: ${value}`)}`);
  const user = session.key ? `-u ${quoted(session.key.id)} ` : "";
  const line = `curl ${user}${quoted(from)} | curl ${user}-T - -H ${quoted(`X-Dynamo-Context: ${context}`)}${told.join("")} ${quoted(to)}`;
  return html`<p class="dim">It is too large to go through the browser, or is stored compressed. To keep it, run:</p>
    <p class="command"><code>${line}</code> ${copyButton(line)}</p>`;
}
