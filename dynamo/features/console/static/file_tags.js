// The tags of the open file, and the dialog that changes them.
import {html, nothing} from "./vendor/lit-html.js";
import {once} from "./actions.js";
import {encodeKey, get, pathOf, post} from "./api.js";
import {openDialog} from "./dialog.js";
import {redraw} from "./drawing.js";
import {readable} from "./file_names.js";
import {mayChange} from "./file_state.js";

const TAGS_MAX = 10;

/** The tags of the open file. `told` is null until loaded. */
const shown = {bucket: "", key: null, told: null, error: null};

const pathTo = (bucket, key) => `${pathOf(bucket)}/tags/${encodeKey(key)}`;

export async function readTags(bucket, key) {
  const isShown = () => bucket === shown.bucket && key === shown.key;
  if (!isShown()) Object.assign(shown, {bucket, key, told: null, error: null});
  const found = await get(pathTo(bucket, key)).then(told => ({told, error: null}), error => ({told: null, error}));
  if (isShown()) Object.assign(shown, found);
  redraw();
}

/** Return the tags of a file, if the user may see them. */
export function fileTags(bucket, key) {
  const {told, error} = shown;
  if (bucket !== shown.bucket || key !== shown.key) return nothing;
  if (error && ![401, 403, 404].includes(error.status)) return html`<p class="dim">The tags cannot be read. ${error.message}
    <button @click=${() => readTags(bucket, key)}>Try again</button></p>`;
  const tags = Object.entries(told?.tags ?? {});
  const isMine = mayChange(bucket, key);
  if (!told || (!tags.length && !isMine)) return nothing;
  return html`<section class="tags" aria-labelledby="tags">
    <div class="row"><h3 id="tags">Tags</h3>
      ${isMine ? html`<button class="quiet" @click=${once(async () => editTags(bucket, key, await get(pathTo(bucket, key))))}>${tags.length ? "Edit" : "Add"} tags…</button>` : nothing}</div>
    <ul>${tags.map(([name, value]) => html`<li class="wrap"><b><bdi>${readable(name)}</bdi></b>${
      value ? html` <bdi>${readable(value)}</bdi>` : nothing}</li>`)}</ul>
  </section>`;
}

const isEqual = (tags, others) => tags.size === others.size && [...tags].every(([name, value]) => others.get(name) === value);

/** Return the `present` tags, with the changes that turn `before` into `edited`. */
const merge = (before, edited, present) => new Map([
  ...[...present].filter(([name]) => edited.has(name) || !before.has(name)),
  ...[...edited].filter(([name, value]) => before.get(name) !== value)]);

function editTags(bucket, key, told) {
  const tagsOf = ({tags}) => new Map(Object.entries(tags));
  // A removed row keeps its place as null, so that the fields of the others keep what was typed.
  let rows = [...tagsOf(told)];
  const left = () => rows.filter(Boolean).length;
  const focus = selector => document.querySelector(`dialog ${selector}`).focus();
  const add = () => {
    rows.push(["", ""]);
    dialog.draw();
    focus(`[name=key${rows.length - 1}]`);
  };
  const remove = at => {
    rows[at] = null;
    dialog.draw();
    focus(".add");
  };
  const fields = ([name, value], at) => html`<div class="tag-fields">
    <input name="key${at}" value=${name} aria-label="Key" placeholder="Key" autocomplete="off" autocapitalize="off">
    <input name="value${at}" value=${value} aria-label="Value" placeholder="Value" autocomplete="off" autocapitalize="off">
    <button type="button" class="quiet" aria-label="Remove this tag" @click=${() => remove(at)}>✕</button></div>`;
  if (!rows.length) rows.push(["", ""]);
  const dialog = openDialog({
    title: html`Tags of <bdi>${readable(key)}</bdi>`,
    button: "Save",
    content: () => html`${rows.map((row, at) => (row ? fields(row, at) : nothing))}
      <div><button type="button" class="add" ?disabled=${left() >= TAGS_MAX} @click=${add}>Add a tag</button></div>
      <p class="dim">A file has at most ${TAGS_MAX} tags. The bucket's policy and lifecycle rules can refer to them.</p>`,
    act: async typed => {
      const pairs = rows.map((_, at) => [typed[`key${at}`], typed[`value${at}`]]).filter(([name, value]) => name || value);
      const edited = new Map(pairs);
      if (edited.size < pairs.length) throw new Error("Two tags have the same key.");
      try {
        if (!isEqual(edited, tagsOf(told))) await post(pathTo(bucket, key), {tags: Object.fromEntries(edited), seen: told.seen}, "PUT");
      } catch (error) {
        if (error.code !== "precondition_failed") throw error;
        const present = await get(pathTo(bucket, key));
        rows = [...merge(tagsOf(told), edited, tagsOf(present))];
        told = present;
        dialog.draw();
        document.querySelector("dialog .add").form.reset();
        throw new Error("Somebody has changed the file or its tags meanwhile, so nothing was saved. "
          + "These are its present tags with your changes. Check them, and save again.");
      } finally {
        if (bucket === shown.bucket && key === shown.key) readTags(bucket, key);
      }
    },
  });
}
