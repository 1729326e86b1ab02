// Dialogs for creating and deleting buckets.
import {html, nothing} from "./vendor/lit-html.js";
import {openChange} from "./actions.js";
import {get, getIfAllowed, pathOf, post, send} from "./api.js";
import {properties, propertyFields} from "./bucket_properties.js";
import {showWarnings} from "./change_warnings.js";
import {clientExamples} from "./client_examples.js";
import {isRestorable, loadDeletedBuckets, undoHint} from "./deleted_buckets.js";
import {openDialog} from "./dialog.js";
import {closeFolder} from "./file_listing.js";
import {linkTo, readable} from "./file_names.js";
import {count, time} from "./format.js";
import {session, temporaryCredentials} from "./session.js";

/** Days for which a new bucket keeps old versions. Its settings can change them. */
const KEPT_DAYS = 30;

/** The names that S3's CreateBucket accepts, and the properties that it sets, as in dynamo/text/bucket_kinds.py. */
const S3_NAME = /^(?=.{3,63}$)(?!xn--|sthree-)(?!([0-9]+\.){3}[0-9]+$)(?!.*(-s3alias|--[a-z]+-s3|\.mrap)$)[a-z0-9]([a-z0-9-]*[a-z0-9])?(\.[a-z0-9]([a-z0-9-]*[a-z0-9])?)*$/;
const S3_PROPERTIES = {conflicts: "latest", quorum: "strict"};

/** Open the New bucket dialog. `changed()` reloads the bucket list. */
export function makeBucket(changed) {
  const dialog = openDialog({
    title: "New bucket",
    button: "Create",
    isReady: ({name}) => Boolean(name),
    content: ({fields: {name}}) => html`<label>Name <input name="name" required autofocus autocomplete="off"></label>
      <p class="dim">${name && !S3_NAME.test(name) ? "S3 clients may not accept this name. They need" : "For S3 clients, use"}
        3 to 63 lowercase letters, digits, dots and hyphens.</p>
      ${isRestorable(name) ? html`<p class="notice" role="status">A deleted bucket has this name. It cannot be restored while the new one exists.</p>` : nothing}
      <label class="choice"><input type="checkbox" name="versions"><span><b>Keep old versions</b>
        <span class="dim">What is replaced or deleted can be restored for ${KEPT_DAYS} days.</span></span></label>
      <details><summary>Replication</summary>
        <p class="dim">The bucket is strict, as on Amazon S3: the last write wins, and conditional writes work.
          Choose siblings only for an application that merges them.</p>${propertyFields(S3_PROPERTIES)}</details>`,
    act: async fields => {
      const {name, versions, conflicts} = fields;
      if (versions && conflicts !== "latest") throw new Error("A bucket cannot keep both old versions and siblings. Choose “last write wins”.");
      const path = pathOf(name);
      const options = {body: JSON.stringify(properties({}, fields)), headers: {"Content-Type": "application/json"}};
      const response = await send("PUT", path, options)
        .catch(error => (error.code === "bucket_exists" ? null : Promise.reject(error)));
      // A PUT also succeeds for a bucket that exists with these properties, which may be somebody else's.
      if (response?.status !== 201) throw new Error(`There is a bucket “${readable(name)}” already.`);
      const {warnings = []} = await response.json();
      const orWarn = (request, text) => request.catch(error => warnings.push({message: `The bucket was created, but ${text} ${error.message}`}));
      if (versions) {
        await orWarn(post(`${path}/settings`, {versioning: "on", old_versions: {days: KEPT_DAYS}}, "PUT"), "may not keep old versions. Switch them on in its settings.");
      }
      // The admin token created the bucket, so the user's key has no permission on it yet.
      if (session.hasToken && session.key) await orWarn(letKeyOwn(name), "your key may not own it yet.");
      location.hash = linkTo(name);
      await changed();
      if (warnings.length) showWarnings(warnings);
    },
  });
  loadDeletedBuckets().then(dialog.draw, () => null);
}

/** Make the user's key an owner of a bucket. That needs the admin token. */
export const letKeyOwn = name => post(`${pathOf(name)}/keys/${encodeURIComponent(session.key.id)}`, {right: "owner"}, "PUT");

/** Delete a bucket after confirmation. */
export function deleteBucket(name, changed) {
  let counts;
  const read = async () => {
    // The admin token may not list files.
    const list = query => getIfAllowed(`${pathOf(name)}/${query}`);
    const [bucket, page, deleted] = await Promise.all([get(pathOf(name)), list("objects?limit=1"), list("deleted?scan_limit=1"), loadDeletedBuckets()]);
    counts = bucket; // They are not compared, or a bucket that is in use could never be deleted.
    // Unless the bucket is known to be empty, the user must type its name. The count of old versions lags.
    return {created: bucket.created, isEmpty: !bucket.versions && deleted?.versioning === "off" && page?.objects.length === 0, hint: undoHint()};
  };
  const shown = readable(name);
  return openChange(read, ({isEmpty, hint}) => {
    const {objects, versions} = counts;
    const files = objects > 1 ? `all ${count(objects)} files` : "all files";
    return {
      title: html`Delete <bdi>${shown}</bdi>?`,
      button: "Delete bucket",
      isDangerous: true,
      isReady: ({typed}) => isEmpty || typed === name || typed === shown,
      content: () => (isEmpty
        ? html`<p>The bucket is empty.</p>`
        : html`<p>This deletes ${files}${versions > objects ? " and all old versions" : ""} in it, on all nodes. ${hint}</p>
          <label>Type <b><bdi>${shown}</bdi></b> to confirm
            <input name="typed" autofocus autocomplete="off"></label>`),
      act: async () => {
        await send("DELETE", `${pathOf(name)}?recursive=true`);
        closeFolder();
        location.hash = "#/files/";
        await changed();
      },
    };
  });
}

/** Show example client commands for a bucket. */
export function showPrograms(name) {
  const temporary = temporaryCredentials();
  const lines = clientExamples({bucket: name, key: session.key?.id, ...temporary}, () => dialog.draw());
  const content = () => html`${temporary ? html`<p class="notice">These are your own temporary credentials. They expire at ${time(session.expires)}.</p>` : nothing}${lines()}`;
  const dialog = openDialog({title: html`Use <bdi>${readable(name)}</bdi> from programs`, isWide: true, content});
}
