// A key's permissions on each bucket, as a table of checkboxes.
import {html, nothing} from "./vendor/lit-html.js";
import {once} from "./actions.js";
import {pathOf, send} from "./api.js";
import {sendAndWarn} from "./change_warnings.js";
import {redraw} from "./drawing.js";
import {readable} from "./file_names.js";
import {count} from "./format.js";
import {offerToTakeGrant} from "./service_accounts.js";

const RIGHTS = ["read", "write", "owner"];
const WORDS = {read: "Read", write: "Write", owner: "Own"};
/** The maximum number of buckets shown. Above it, a search field appears. */
const SHOWN = 30;

const state = {begin: ""};

/** Return a listener that leaves its control as it is. A box then changes only when the node reports the new state. */
export const onceWithoutDefault = action => event => {
  event.preventDefault();
  return once(action)(event);
};

/** Render the permissions of a key, which has its service `accounts`. `changed()` reloads the keys after each change. */
export function keyPermissions(key, buckets, changed) {
  const given = rightsOf(key).filter(({prefix}) => prefix);
  const found = buckets.filter(name => name.includes(state.begin));
  const places = [...[null, ...found.slice(0, SHOWN)].map(bucket => ({bucket, prefix: null})), ...foldersOf(given)];
  const find = event => {
    state.begin = event.target.value;
    redraw();
  };
  return html`
    ${buckets.length > SHOWN ? html`<input type="search" placeholder="Find a bucket" aria-label="Find a bucket" .value=${state.begin} @input=${find}>` : nothing}
    <table class="rights"><thead><tr><th>Bucket</th>${RIGHTS.map(right => html`<th>${WORDS[right]}</th>`)}</tr></thead>
      <tbody>${places.map(place => row(key, place, changed))}</tbody></table>
    ${found.length > SHOWN ? html`<p class="dim">and ${count(found.length - SHOWN)} more buckets</p>` : nothing}
    ${buckets.length ? folderForm(key, buckets, changed) : html`<p class="dim">There are no buckets yet.</p>`}`;
}

/** Return all grants of a key. Grants on all buckets have a null bucket. */
const rightsOf = key => [...key.in_all_buckets.map(each => ({...each, bucket: null})), ...key.rights];

/** Return the distinct bucket and prefix pairs of these grants. */
function foldersOf(rights) {
  return [...new Map(rights.map(({bucket, prefix}) => [JSON.stringify([bucket, prefix]), {bucket, prefix}])).values()];
}

function row(key, {bucket, prefix}, changed) {
  const heldIn = (name, begin) => rightsOf(key).filter(found => found.bucket === name && found.prefix === begin).map(({right}) => right);
  const [held, everywhere] = [heldIn(bucket, prefix), bucket === null ? [] : heldIn(null, null)];
  const place = readable(`${bucket ?? "all buckets"}${prefix ? `/${prefix}` : ""}`);
  const box = right => {
    const isImplied = (right !== "owner" && held.includes("owner")) || everywhere.includes(right) || everywhere.includes("owner");
    return html`<td>${right === "owner" && prefix ? nothing : html`<input type="checkbox" aria-label="${WORDS[right]} ${place}"
      .checked=${isImplied || held.includes(right)} ?disabled=${isImplied}
      @click=${onceWithoutDefault(() => change(key, {bucket, right, prefix, raw: Boolean(prefix)}, !held.includes(right), changed))}>`}</td>`;
  };
  return html`<tr><th scope="row">${bucket === null ? html`<i>${place}</i>` : html`<bdi>${place}</bdi>`}</th>${RIGHTS.map(box)}</tr>`;
}

/** Render the checkbox that accepts a prefix without a final slash. */
export const rawPrefixChoice = () =>
  html`<label class="check"><input type="checkbox" name="raw"> Raw prefix: without a final slash, a1 also covers a17/</label>`;

/** Grant a permission. `raw` is the value of `rawPrefixChoice`. */
export const putGrant = (path, {right, prefix, raw}) =>
  sendAndWarn("PUT", path, {right, prefix: prefix || null, ...(raw ? {raw_prefix: true} : {})});

/** Render the form that grants a permission on a prefix. */
function folderForm(key, buckets, changed) {
  const submit = onceWithoutDefault(async ({target: form}) => {
    await change(key, Object.fromEntries(new FormData(form)), true, changed);
    form.reset();
  });
  return html`<details><summary>Only files in a folder</summary><form class="folder-right" @submit=${submit}>
    <select name="bucket" aria-label="Bucket">${buckets.map(name => html`<option>${name}</option>`)}</select>
    <input name="prefix" required placeholder="2026/" aria-label="Prefix">
    <select name="right" aria-label="Permission"><option value="read">Read</option><option value="write">Write</option></select>
    <button>Allow</button>${rawPrefixChoice()}</form></details>`;
}

/** Grant or revoke a permission. */
async function change(key, {bucket, right, prefix, raw}, isGiven, changed) {
  const pathOfGrants = id => (bucket === null ? `v1/keys/${encodeURIComponent(id)}/rights` : `${pathOf(bucket)}/keys/${encodeURIComponent(id)}`);
  const take = id => send("DELETE", `${pathOfGrants(id)}?${new URLSearchParams({right, prefix: prefix ?? ""})}`);
  try {
    if (isGiven) await putGrant(pathOfGrants(key.id), {right, prefix, raw});
    else await take(key.id).then(() => offerToTakeGrant(key.accounts, take, changed));
  } catch (error) {
    // The user may have opened another key by now.
    throw new Error(`The permissions of ${readable(key.name || key.id)} may be unchanged. ${error.message}`, {cause: error});
  } finally {
    await changed();
  }
}
