// The dialog that shows who can use a bucket, and adds and removes its grants.
import {html, nothing} from "./vendor/lit-html.js";
import {once} from "./actions.js";
import {get, pathOf, send} from "./api.js";
import {accessReport, readAccess} from "./bucket_access.js";
import {openDialog} from "./dialog.js";
import {readable} from "./file_names.js";
import {putGrant, rawPrefixChoice} from "./key_permissions.js";
import {accountLabel, accountsOf, offerToTakeGrant} from "./service_accounts.js";
import {session} from "./session.js";

const VERBS = {read: "has a grant to read", write: "has a grant to write", owner: "has a grant as an owner"};

/** `closed()` is called when the dialog has closed. */
export function showPermissions(bucket, closed) {
  const path = `${pathOf(bucket)}/keys`;
  const state = {told: null, access: null, latestRead: null, keys: [], names: new Map(), error: ""};
  const attempt = async work => {
    state.error = "";
    const report = error => (state.error ||= error.message);
    await work().catch(report);
    try {
      // A request that has failed may still have taken effect.
      const read = (state.latestRead = Promise.all([get(path), readAccess(bucket)]));
      const [told, access] = await read;
      if (read === state.latestRead) Object.assign(state, {told, access});
    } catch (error) {
      report(error);
    }
    dialog.draw();
  };
  const reload = () => attempt(async () => {});
  /** Return the id of the key with this id or name. */
  const idOf = (text = "") => {
    const named = state.keys.filter(({name}) => name && name === text.trim());
    return named.length === 1 && !state.names.has(text.trim()) ? named[0].id : text.trim();
  };
  const take = ({key, right, prefix}) => attempt(async () => {
    const takeFrom = id => send("DELETE", `${path}/${encodeURIComponent(id)}?${new URLSearchParams({right, prefix: prefix ?? ""})}`);
    await takeFrom(key);
    offerToTakeGrant(accountsOf(key, state.keys), takeFrom, reload);
  });
  const dialog = openDialog({
    title: html`Permissions on <bdi>${readable(bucket)}</bdi>`,
    button: "Allow",
    staysOpen: true,
    isWide: true,
    closed,
    isReady: ({key}) => Boolean(key?.trim()),
    content: ({fields}) => html`
      <h3>Who can use this bucket</h3>
      <div>${state.error && !state.access ? nothing : accessReport(state.access)}</div>
      <h3>Grants</h3>
      ${state.error ? html`<p class="notice bad" role="alert">${state.error}</p>` : nothing}
      ${state.told ? list(state, take) : html`<p class="dim">Loading…</p>`}
      <label>Allow this key <input name="key" list="known-keys" autocomplete="off" placeholder=${session.hasToken ? "its id or name" : "its id"}></label>
      <datalist id="known-keys">${[...state.names].map(([id, name]) => html`<option value=${id}>${name}</option>`)}</datalist>
      ${state.told?.rights.some(({key}) => key === idOf(fields.key))
        ? html`<p class="notice">This key keeps the grants that are listed above. To give it less, remove those.</p>` : nothing}
      <label>It may <select name="right"><option value="read">read</option><option value="write">write</option><option value="owner">own the bucket</option></select></label>
      <label>Only files that begin with <input name="prefix" autocomplete="off" placeholder="all files"></label>
      ${rawPrefixChoice()}`,
    act: ({key, ...grant}) => putGrant(`${path}/${encodeURIComponent(idOf(key))}`, grant).finally(reload),
  });
  attempt(async () => {
    // Only the admin sees the names of all keys.
    state.keys = session.hasToken ? (await get("v1/keys")).keys : [session.key];
    state.names = new Map(state.keys.map(({id, name}) => [id, name]));
  });
}

function list({told, keys, names}, take) {
  const labelOf = id => keys.filter(key => key.id === id && key.service_account).map(key => html` ${accountLabel(key)}`);
  const name = id => html`<b><bdi>${readable(names.get(id) || id)}</bdi></b>${labelOf(id)}`;
  const rights = told.rights.filter(({key, right}) => key !== told.owner || right !== "owner");
  return html`<ul class="holders-of-rights">
    ${told.owner ? html`<li><span>${name(told.owner)} created the bucket and owns it</span></li>` : nothing}
    ${rights.map(found => html`<li><span>${name(found.key)} ${VERBS[found.right]}${found.prefix ? html` what begins with <bdi>${readable(found.prefix)}</bdi>` : nothing}</span>
      <button type="button" class="quiet" aria-label="Revoke this permission from ${names.get(found.key) || found.key}" @click=${once(() => take(found))}>✕</button></li>`)}
    ${told.in_all_buckets.map(found => html`<li><span>${name(found.key)} ${VERBS[found.right]}${found.prefix ? html` what begins with <bdi>${readable(found.prefix)}</bdi>` : nothing}, as in all buckets</span></li>`)}
    ${told.owner || rights.length || told.in_all_buckets.length ? nothing : html`<li class="dim">No key has a grant in this bucket yet.</li>`}
  </ul>`;
}
