// Who can use a bucket. The node evaluates the grants and policies, and words the result.
import {html, nothing} from "./vendor/lit-html.js";
import {get, pathOf} from "./api.js";
import {readable, withSigns} from "./file_names.js";
import {count, day} from "./format.js";
import {accountLabel} from "./service_accounts.js";

const CLIENTS_SHOWN = 10;
/** These only say that an activity has several actions, of which some are allowed. */
const ACTION_UNKNOWNS = ["the action", "the setting"];

/** Return the report on a bucket, or `{error}`. */
export const readAccess = bucket => get(`${pathOf(bucket)}/access`).catch(error => ({error: error.message}));

/** Return the notice for a bucket that is being migrated, or nothing. */
export const migrationNotice = ({migrating}) => (migrating
  ? html`<p class="notice migrating">This bucket is being migrated from another store. It may be incomplete, and its files are read-only until an operator finishes the migration.</p>`
  : nothing);

/** Render a result of `readAccess`, which is null until loaded. */
export function accessReport(report) {
  if (!report) return html`<p class="dim">Loading…</p>`;
  if (report.error) return html`<p class="warn">This cannot be shown. ${report.error}</p>`;
  const list = clients => html`<ul class="bucket-clients">${clients.map(clientRow)}</ul>`;
  const rest = report.clients.slice(CLIENTS_SHOWN);
  return html`${list(report.clients.slice(0, CLIENTS_SHOWN))}
    ${rest.length ? html`<details><summary>${count(rest.length)} more</summary>${list(rest)}</details>` : nothing}
    <p class="dim">${report.notes.join(" ")}</p>`;
}

function clientRow(client) {
  const {key, name, state, expires, summary, permissions} = client;
  const {see = [], ...others} = permissions;
  const rules = Object.values(others).flat();
  const isConditional = ({depends_on: unknowns}) => unknowns.some(unknown => !ACTION_UNKNOWNS.includes(unknown));
  const badge = (isShown, text, kind = "") => (isShown ? html`<span class="badge ${kind}">${text}</span>` : nothing);
  return html`<li><div class="links">
      ${key === null ? html`<b><i>Anonymous clients</i></b>` : html`<b><bdi>${readable(name || key)}</bdi></b>`}
      ${name && name !== key ? html`<code class="dim">${readable(key)}</code>` : nothing}
      ${accountLabel(client)}
      ${badge(key === null && [...rules, ...see].some(({allowed}) => allowed !== "no"), "public")}
      ${badge(rules.some(isConditional), "conditional")}
      ${badge(rules.some(({prefix}) => prefix), "by prefix", "calm")}
      ${badge(state !== "active" || expires, state === "active" ? `expires ${day(expires)}` : state, "calm")}
    </div>${summary.map(sentence => html`<p>${withSigns(sentence)}</p>`)}</li>`;
}
