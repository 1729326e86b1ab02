// One entry of the audit log: who did what, and the old and new values.
import {html, nothing} from "./vendor/lit-html.js";
import {readable, withSigns} from "./file_names.js";
import {exactTime, time} from "./format.js";

/** Longer values are folded. */
const INLINE_LETTERS = 100;
const OUTCOMES = {refused: "refused", failed: "failed", unknown: "outcome unknown"};

const name = text => html`<bdi>${readable(text)}</bdi>`;

export function auditEntry(entry) {
  const {outcome, status, version, changes = [], warnings = []} = entry;
  return html`<li>
    <time class="dim" datetime=${entry.time} title=${exactTime(entry.time)}>${time(entry.time)}</time>
    <div>${client(entry)} <p class="dim">${entry.address ? html`from ${name(entry.address)} ` : nothing}on ${entry.node}</p></div>
    <div><p><b>${name(entry.target_text || entry.file || entry.target)}</b>
        ${outcome === "done" ? nothing : html`<span class="badge">${OUTCOMES[outcome] ?? outcome}${status ? ` (${status})` : ""}</span>`}</p>
      <p class="dim">${withSigns(entry.action_text || entry.action)}${version ? html`, version ${name(version)}` : nothing}</p>
      ${changes.map(change)}
      ${warnings.map(text => html`<p class="warn">${withSigns(text)}</p>`)}</div>
  </li>`;
}

function client({key, name: keyName, subject, display_name: displayName, issuer, issuer_name: issuerName = issuer, claimed_key: claimedKey, claimed_name: claimedName}) {
  const holder = subject ? html`${name(subject)}${issuerName ? html` at ${name(issuerName)}` : nothing}${displayName ? html` (${name(displayName)})` : nothing} as ` : nothing;
  const claim = claimedKey ? html` claiming ${name(claimedName || claimedKey)} ${id(claimedKey, claimedName)}` : nothing;
  return html`<p>${holder}<b>${name(keyName || key)}</b> ${id(key, keyName)}${claim}</p>`;
}

const id = (key, keyName) => (keyName && keyName !== key ? html`<code class="dim">${name(key)}</code>` : nothing);

function change({setting, old: before, new: after}) {
  const text = (value, indent) => (value == null ? "not set" : JSON.stringify(value, null, indent).split("\n").map(withSigns).join("\n"));
  if (text(before).length + text(after).length <= INLINE_LETTERS) {
    return html`<p>${name(setting)}: <code><bdi>${text(before)}</bdi></code> → <code><bdi>${text(after)}</bdi></code></p>`;
  }
  return html`<details><summary>${name(setting)}: old and new value</summary><div class="versions">
    ${[["Old", before], ["New", after]].map(([label, value]) => html`<div><span class="dim">${label}</span><pre class="policy" tabindex="0">${text(value, 2)}</pre></div>`)}
  </div></details>`;
}
