// The bucket list, as a full table or as a sidebar.
import {html, nothing} from "./vendor/lit-html.js";
import {once} from "./actions.js";
import {get} from "./api.js";
import {migrationNotice} from "./bucket_access.js";
import {redraw} from "./drawing.js";
import {deleteBucket, makeBucket, showPrograms} from "./bucket_dialogs.js";
import {showPermissions} from "./bucket_permissions.js";
import {loadDeletedBuckets} from "./deleted_buckets.js";
import {linkTo, readable} from "./file_names.js";
import {count, day, files, size} from "./format.js";
import {hasQuota, isNearQuota, quotaShare, quotaUse} from "./quotas.js";
import {foldersIn, mayMakeBuckets, owns, readPermissions, session} from "./session.js";

/** The maximum number of buckets shown. Above `MANY`, a search field appears. */
const SHOWN = 100;
const MANY = 15;

/** The buckets, sorted by name. `list` is null until loaded. `isPartial` means that the user may not see others. */
export const buckets = {list: null, isPartial: false, error: "", begin: ""};

export async function loadBuckets() {
  try {
    const [told] = await Promise.all([get("v1/buckets"), readPermissions(), loadDeletedBuckets().catch(() => null)]);
    buckets.list = told.buckets;
    buckets.isPartial = Boolean(told.partial);
    buckets.error = "";
  } catch (error) {
    buckets.error = error.message;
  }
  redraw();
}

export const bucketNamed = name => buckets.list?.find(bucket => bucket.name === name);

const migratingBadge = html`<span class="badge">migrating</span>`;

/** Return the address of a bucket, or of the user's own folder in it if that is personal or their only one. */
function entranceOf(name) {
  const folders = foldersIn(name);
  return linkTo(name, folders.length === 1 || folders[0]?.personal ? folders[0].prefix : "");
}

/** Render the New bucket button, if the user may create buckets. */
export function newBucketButton(text, kind) {
  if (!mayMakeBuckets()) return nothing;
  return html`<button class=${kind} @click=${once(() => makeBucket(loadBuckets))}>${text}</button>`;
}

/** Return the buckets that match the search text, and the search field. */
function filtered() {
  const filter = event => {
    buckets.begin = event.target.value;
    redraw();
  };
  const found = (buckets.list ?? []).filter(({name}) => name.includes(buckets.begin));
  return {
    found: found.slice(0, SHOWN),
    field: buckets.list?.length > MANY ? html`<input type="search" aria-label="Find a bucket" placeholder="Find a bucket"
      .value=${buckets.begin} @input=${filter}>` : nothing,
    rest: found.length > SHOWN ? html`<p class="dim">and ${count(found.length - SHOWN)} more</p>` : nothing,
  };
}

/** Return the card with all buckets. `open` is the name of the open one. */
export function bucketList(open) {
  const {found, field, rest} = filtered();
  return html`<nav class="card buckets" aria-label="Buckets">
    <div class="row"><h2>Buckets</h2>${newBucketButton("New", "quiet")}</div>
    ${buckets.error ? html`<p class="notice bad" role="alert">${buckets.error}</p>` : nothing}
    ${field}
    <ul>${found.map(bucket => html`<li>
      <a href=${entranceOf(bucket.name)} aria-current=${bucket.name === open ? "true" : "false"}>
        <bdi class="cut">${readable(bucket.name)}</bdi>${bucket.migrating ? migratingBadge : isNearQuota(bucket) ? html`<span class="warn">${quotaShare(bucket)} full</span>`
          : html`<span class="dim">${bucket.bytes == null ? "" : size(bucket.bytes)}</span>`}</a></li>`)}
    </ul>${rest}
  </nav>`;
}

/** Return a table of all buckets, for users who have not opened one. */
export function bucketTable() {
  const {found, field, rest} = filtered();
  const isShared = found.some(bucket => bucket.anonymous_access?.summary);
  const hasFileAcls = isShared && found.some(bucket => bucket.anonymous_access?.file_acls);
  const openTo = ({anonymous_access: access}) => (access?.summary ? html`<td class="open-to">everybody: ${access.summary}</td>` : html`<td data-label="Open to" class="open-to dim">${access ? "keys" : "not shown"}</td>`);
  const hasQuotas = found.some(hasQuota);
  const quota = bucket => html`<td class="number ${isNearQuota(bucket) ? "warn" : "dim"}" data-label="Quota">${hasQuota(bucket) ? quotaUse(bucket) : "–"}</td>`;
  return html`<div class="tools">${field}</div><table class="bucket-table stacked">
    <thead><tr><th>Name</th><th class="number count">Files</th><th class="number">Size</th>
      ${hasQuotas ? html`<th class="number quota">Quota</th>` : nothing}${isShared ? html`<th class="open-to">Open to</th>` : nothing}<th class="number wide">Created</th></tr></thead>
    <tbody>${found.map(bucket => html`<tr>
      <th scope="row"><a href=${entranceOf(bucket.name)}><bdi>${readable(bucket.name)}</bdi></a> ${bucket.migrating ? migratingBadge : nothing}</th>
      <td class="number" data-label="Files">${bucket.exact || !bucket.objects ? "" : "about "}${count(bucket.objects)}</td><td class="number" data-label="Size">${bucket.exact || !bucket.bytes ? "" : "about "}${size(bucket.bytes)}</td>
      ${hasQuotas ? quota(bucket) : nothing}${isShared ? openTo(bucket) : nothing}
      <td class="number wide dim">${day(bucket.created)}</td></tr>`)}</tbody>
  </table>${rest}${buckets.isPartial ? html`<p class="dim table-note">Only the buckets that you may see are listed.</p>` : nothing}${hasFileAcls ? html`<p class="dim table-note">A single file may also be public through its own S3 ACL.</p>` : nothing}`;
}

/** Describe what clients without a key may do in a bucket. Return "" if nothing, or if access control is off. */
export function opennessOf(name) {
  const summary = bucketNamed(name)?.anonymous_access?.summary;
  return summary ? `anybody ${summary === "read" ? "with the link " : ""}can ${summary}` : "";
}

/** Return true if the plain address of each file works without a key. */
export const isReadableByAll = name => bucketNamed(name)?.anonymous_access?.activities.read === "yes";

/** Return the card with the properties of the open bucket. */
export function bucketCard(name) {
  const bucket = bucketNamed(name);
  if (!bucket) return nothing;
  const {objects, versions, bytes, exact, n, conflicts} = bucket;
  const hasKeys = session.client !== "everybody";
  return html`<section class="card bucket" aria-labelledby="bucket">
    <h2 id="bucket"><bdi>${readable(name)}</bdi></h2>
    ${migrationNotice(bucket)}
    ${objects == null ? nothing : html`<p>${exact || !objects ? "" : "about "}${files(objects)}, ${size(bytes)}${versions > objects ? " with old versions" : ""}</p>`}
    ${hasQuota(bucket) ? html`<p class=${isNearQuota(bucket) ? "warn" : "dim"}>Quota: ${quotaUse(bucket)}.${isNearQuota(bucket) ? " Uploads beyond it are refused." : ""}</p>` : nothing}
    <p class="dim">${n ? `${n === 1 ? "One replica" : `${n} replicas`} of each file. ` : ""}
      ${conflicts === "latest" ? "Concurrent writes: the last write wins."
        : "Concurrent writes are kept as siblings."}</p>
    <div class="links">
      ${owns(name) ? html`<a class="button quiet" href="#/settings/${encodeURIComponent(name)}">Settings</a>` : nothing}
      ${owns(name) && hasKeys ? html`<button class="quiet" @click=${once(() => showPermissions(name, loadBuckets))}>Permissions</button>` : nothing}
      <button class="quiet" @click=${() => showPrograms(name)}>Use it from programs</button>
      ${owns(name) ? html`<button class="quiet" @click=${once(() => deleteBucket(name, loadBuckets))}>Delete bucket</button>` : nothing}
    </div>
  </section>`;
}
