// Two versions of a file side by side, because two clients wrote it at once. A person keeps one.
import {html, nothing} from "./vendor/lit-html.js";
import {copyButton} from "./copy_button.js";
import {nameOnDisk, quoted} from "./file_names.js";
import {preview} from "./file_preview.js";
import {keepVersion, KEPT_BYTES_MAX, storedHeaders} from "./file_tasks.js";
import {size, time} from "./format.js";
import {may, session} from "./session.js";

/** Return all versions of the open file, each with a button that keeps it. */
export function versionChoice({bucket, key, versions, context}, done) {
  const isMine = may("write", bucket, key);
  return html`<p class="notice">${versions.length > 2 ? "Several" : "Two"} clients wrote this file at the same time, and the store kept all versions.
      ${isMine ? "Choose the one that stays." : "Somebody who may write it can choose the one that stays."}</p>
    <div class="versions">${versions.map(version => html`<article>
      <h3>${time(version.modified)}</h3>
      <p class="dim">written through ${version.node} · ${size(version.size)}</p>
      <div class="links">
        ${isMine && canKeep(version)
          ? html`<button class="main" @click=${() => keepVersion(bucket, key, version, context, done)}>Keep this one</button>`
          : nothing}
        <a class="button" href=${version.link} download=${nameOnDisk(key)}>Download</a>
      </div>
      ${preview(version)}
      ${!isMine || canKeep(version) ? nothing : byHand(version, context)}
    </article>`)}</div>`;
}

/** The browser has to read the version and write it again, which some files do not survive. */
function canKeep({size: bytes, headers}) {
  return bytes <= KEPT_BYTES_MAX && !headers.get("Content-Encoding");
}

function byHand({path, headers}, context) {
  const from = new URL(path, document.baseURI).href;
  const to = from.replace(/\?.*/, "");
  const told = storedHeaders(headers).map(([name, value]) => ` -H ${quoted(`${name}: ${value}`)}`);
  const user = session.key ? `-u ${quoted(session.key.id)} ` : "";
  const line = `curl ${user}${quoted(from)} | curl ${user}-T - -H ${quoted(`X-Dynamo-Context: ${context}`)}${told.join("")} ${quoted(to)}`;
  return html`<p class="dim">It is too large to go through the browser, or is stored compressed. This keeps it:</p>
    <p class="command"><code>${line}</code> ${copyButton(line)}</p>`;
}
