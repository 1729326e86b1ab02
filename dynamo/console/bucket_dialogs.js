// Making, changing and deleting buckets.
import {html, nothing} from "./vendor/lit-html.js";
import {get, pathOf, post, send} from "./api.js";
import {clientLines} from "./client_lines.js";
import {openDialog} from "./dialog.js";
import {closeFolder} from "./file_listing.js";
import {linkTo, readable} from "./file_names.js";
import {count} from "./format.js";
import {session} from "./session.js";

const GB = 1e9;

/** Ask for a name and make the bucket. `changed()` reads the buckets again. */
export function makeBucket(changed) {
  openDialog({
    title: "New bucket",
    button: "Create",
    isReady: ({name}) => Boolean(name),
    content: () => html`<label>Name <input name="name" required autofocus autocomplete="off"></label>
      <details><summary>Copies and versions</summary>${propertyFields({})}</details>`,
    act: async fields => {
      // A PUT for a bucket that exists would change its properties.
      const known = (await get("v1/buckets")).buckets.some(({name}) => name === fields.name);
      if (known) throw new Error(`There is a bucket “${readable(fields.name)}” already.`);
      await post(pathOf(fields.name), properties({}, fields), "PUT");
      location.hash = linkTo(fields.name);
      await changed();
    },
  });
}

/** Ask for new properties of a bucket. */
export function changeBucket(bucket, changed) {
  openDialog({
    title: html`Settings of <bdi>${readable(bucket.name)}</bdi>`,
    button: "Save",
    content: () => propertyFields(bucket),
    act: async fields => {
      await post(pathOf(bucket.name), properties(bucket, fields), "PUT");
      await changed();
    },
  });
}

/** Return the fields for a bucket's properties. An empty number means the cluster's default. */
function propertyFields({n, r, w, conflicts, quorum, public: open, max_bytes: most}) {
  const number = (name, label, value) => html`<label>${label}
    <input name=${name} type="number" min="1" max="1024" placeholder="as in the cluster's settings" .value=${value ?? ""}></label>`;
  const quorumSize = (name, label, value) => html`<label>${label}, or “quorum” for more than half
    <input name=${name} pattern="quorum|[1-9][0-9]{0,3}" placeholder="as in the cluster's settings" .value=${value ?? ""}></label>`;
  const choice = (name, label, value, options) => html`<label>${label}
    <select name=${name}>${options.map(([key, text]) => html`
      <option value=${key} ?selected=${key === (value ?? "")}>${text}</option>`)}</select></label>`;
  return html`
    ${session.client === "everybody" ? nothing : choice("public", "Who may read it without a key", open, [
      ["", "nobody"], ["read", "anybody who knows the address of a file"], ["list", "anybody, who may also see the list of files"]])}
    ${most === undefined ? nothing : html`<label>Largest size of all files, in GB
      <input name="most" type="number" min="0" step="any" placeholder="no limit" .value=${most === null ? "" : most / GB}></label>`}
    ${number("n", "Copies of each file", n)}
    ${quorumSize("w", "Copies on disk before a write succeeds", w)}
    ${quorumSize("r", "Copies that must answer a read", r)}
    ${choice("conflicts", "If two clients write a file at once", conflicts, [
      ["siblings", "keep both versions until somebody chooses"], ["latest", "keep only the newest"]])}
    ${choice("quorum", "If a node with a copy is away", quorum, [
      ["", "as in the cluster's settings"], ["sloppy", "another node takes its place"],
      ["strict", "count only the nodes that are there"]])}`;
}

/** Return the properties that differ from those of `bucket`. Others may have changed the rest since. */
function properties(bucket, {n, r, w, conflicts, quorum, public: open, most}) {
  const number = text => (text === "quorum" ? text : text ? Number(text) : null);
  const changed = {n: number(n), r: number(r), w: number(w), conflicts, quorum: quorum || null};
  // These two fields are not always in the form.
  if (open !== undefined) changed.public = open || null;
  if (most !== undefined) changed.max_bytes = most ? Math.round(most * GB) : null;
  return Object.fromEntries(Object.entries(changed).filter(([name, value]) => value !== (bucket[name] ?? null)));
}

/** Ask, and then delete a bucket. */
export async function deleteBucket({name, objects, versions}, changed) {
  const hasFiles = async () => (await get(`${pathOf(name)}/objects?limit=1`)).objects.length > 0;
  // If nobody can say that the bucket is empty, its name must be typed.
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
      : html`<p>This deletes ${what} in it, on all nodes. Nobody can bring them back.</p>
        <label>Type <b><bdi>${shown}</bdi></b> to confirm
          <input name="typed" autofocus autocomplete="off"></label>`),
    act: async () => {
      if (isEmpty && (await hasFiles())) throw new Error("Somebody has put files into it meanwhile.");
      await send("DELETE", pathOf(name));
      closeFolder();
      location.hash = "#/files/";
      await changed();
    },
  });
}

/** Show lines that use a bucket from other programs. */
export function showPrograms(name) {
  const lines = clientLines({bucket: name, key: session.key?.id}, () => dialog.draw());
  const dialog = openDialog({title: html`Use <bdi>${readable(name)}</bdi> from programs`, isWide: true, content: lines});
}
