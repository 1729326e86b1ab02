// Dialogs for creating and deleting buckets.
import {html, nothing} from "./vendor/lit-html.js";
import {get, pathOf, post, send} from "./api.js";
import {properties, propertyFields} from "./bucket_properties.js";
import {sendAndWarn} from "./change_warnings.js";
import {clientExamples} from "./client_examples.js";
import {undoHint} from "./deleted_buckets.js";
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
  openDialog({
    title: "New bucket",
    button: "Create",
    isReady: ({name}) => Boolean(name),
    content: ({fields}) => html`<label>Name <input name="name" required autofocus autocomplete="off"></label>
      <label class="choice"><input type="checkbox" name="s3"><span><b>For S3 applications</b>
        <span class="dim">Behaves as on Amazon S3: the last write wins, and conditional writes work.
          Without this, concurrent writes are kept as siblings.</span></span></label>
      <label class="choice"><input type="checkbox" name="versions"><span><b>Keep old versions</b>
        <span class="dim">What is replaced or deleted can be restored for ${KEPT_DAYS} days.</span></span></label>
      <details><summary>Replication</summary>${propertyFields({}, {onlyNumbers: Boolean(fields.s3)})}</details>`,
    act: async fields => {
      if (fields.s3 && !S3_NAME.test(fields.name)) {
        throw new Error("S3 does not accept this name. Use 3 to 63 lowercase letters, digits, dots and hyphens, such as my-uploads.");
      }
      // A PUT for a bucket that exists with these properties would succeed.
      const known = (await get("v1/buckets")).buckets.some(({name}) => name === fields.name);
      if (known) throw new Error(`There is a bucket “${readable(fields.name)}” already.`);
      const path = pathOf(fields.name);
      const implied = fields.s3 ? S3_PROPERTIES : fields.versions ? {conflicts: "latest"} : {};
      await sendAndWarn("PUT", path, properties({}, {...fields, ...implied}));
      if (fields.versions) await post(`${path}/settings`, {versioning: "on", old_versions: {days: KEPT_DAYS}}, "PUT");
      // The admin token created the bucket, so the user's key has no permission on it yet.
      if (session.hasToken && session.key) await letKeyOwn(fields.name);
      location.hash = linkTo(fields.name);
      await changed();
    },
  });
}

/** Make the user's key an owner of a bucket. That needs the admin token. */
export const letKeyOwn = name => post(`${pathOf(name)}/keys/${encodeURIComponent(session.key.id)}`, {right: "owner"}, "PUT");

/** Delete a bucket after confirmation. */
export async function deleteBucket({name, objects, versions}, changed) {
  const hasFiles = async () => (await get(`${pathOf(name)}/objects?limit=1`)).objects.length > 0;
  // Unless the bucket is known to be empty, the user must type its name.
  const isEmpty = !versions && !(await hasFiles().catch(() => true));
  const shown = readable(name);
  const files = objects > 1 ? `all ${count(objects)} files` : "all files";
  const what = versions > objects ? `${files} and all old versions` : files;
  openDialog({
    title: html`Delete <bdi>${shown}</bdi>?`,
    button: "Delete bucket",
    isDangerous: true,
    isReady: ({typed}) => isEmpty || typed === name || typed === shown,
    content: () => (isEmpty
      ? html`<p>The bucket is empty.</p>`
      : html`<p>This deletes ${what} in it, on all nodes. ${undoHint()}</p>
        <label>Type <b><bdi>${shown}</bdi></b> to confirm
          <input name="typed" autofocus autocomplete="off"></label>`),
    act: async () => {
      if (isEmpty && (await hasFiles())) throw new Error("The bucket is no longer empty.");
      await send("DELETE", `${pathOf(name)}?recursive=true`);
      closeFolder();
      location.hash = "#/files/";
      await changed();
    },
  });
}

/** Show example client commands for a bucket. */
export function showPrograms(name) {
  const temporary = temporaryCredentials();
  const lines = clientExamples({bucket: name, key: session.key?.id, ...temporary}, () => dialog.draw());
  const content = () => html`${temporary ? html`<p class="notice">These are your own temporary credentials. They expire at ${time(session.expires)}.</p>` : nothing}${lines()}`;
  const dialog = openDialog({title: html`Use <bdi>${readable(name)}</bdi> from programs`, isWide: true, content});
}
