// Copies and renames files and folders. The node does both, so no content passes through the browser.
import {html, nothing} from "./vendor/lit-html.js";
import {ApiError, pathOf} from "./api.js";
import {buckets} from "./bucket_list.js";
import {openDialog} from "./dialog.js";
import {isVersioned, refreshSoon} from "./file_listing.js";
import {folderOf, readable, withoutSigns, withSigns} from "./file_names.js";
import {copies, folderTask, renames} from "./file_tasks.js";
import {newIdempotencyKey, postAndWait} from "./long_requests.js";
import {may} from "./session.js";

const COPY = {verb: "Copy", route: "copy", queue: copies};
const RENAME = {verb: "Rename", route: "move", queue: renames};

/** Selects the last segment of the name, so that typing keeps the folder. */
const SELECT_OWN_NAME = {
  once: true,
  handleEvent({target: field}) {
    const name = field.value.replace(/\/$/, "");
    field.setSelectionRange(folderOf(name).length, name.length);
  },
};

/** Render the buttons for a file or folder. `renamed()` is called when its renaming has begun. */
export function copyAndRenameButtons(bucket, row, renamed) {
  const targets = [...new Set([bucket, ...(buckets.list ?? []).map(({name}) => name)])].filter(name => may("write", name, null));
  return html`${targets.length ? html`<button @click=${() => askForTarget(COPY, bucket, row, targets)}>Copy…</button>` : nothing}
    ${may("write", bucket, row.name) ? html`<button @click=${() => askForTarget(RENAME, bucket, row, [bucket], renamed)}>Rename…</button>` : nothing}`;
}

function askForTarget(action, bucket, {name, isFolder}, targetBuckets, started = () => {}) {
  const source = {bucket, key: name};
  const targetOf = fields => ({
    bucket: targetBuckets[fields.bucket ?? 0],
    key: completeName(withoutSigns(fields.name ?? name, name), name, isFolder),
  });
  const outlook = target => findObstacle(source, target, isFolder)
    || html`${action === COPY ? "The copy" : "It"} will be <b><bdi>${readable(`${target.bucket}/${target.key}`)}</bdi></b>`;
  openDialog({
    title: html`${action.verb} <bdi>${readable(name)}</bdi>`,
    button: action.verb,
    isReady: fields => !findObstacle(source, targetOf(fields), isFolder),
    content: ({fields}) => html`
      ${action === COPY ? html`<label>To the bucket <select name="bucket">
        ${targetBuckets.map((each, index) => html`<option value=${index}>${readable(each)}</option>`)}</select></label>` : nothing}
      <label>New name, with its folder <input name="name" autofocus autocomplete="off" spellcheck="false" value=${withSigns(name)}
        @focus=${SELECT_OWN_NAME}></label>
      <p class="effect" role="status">${outlook(targetOf(fields))}</p>
      ${action === RENAME ? html`<p><b>Renaming is not atomic.</b> ${isFolder ? "Each" : "The"} file is copied and then deleted, so others may
        see both names for a while. If it is interrupted, rename again to finish.</p>` : nothing}
      <p class="dim">You are asked before an existing file is replaced. An ACL is not kept.
        ${isFolder ? "With erasure coding, large files take the space of full replicas until they are converted again." : ""}
        ${isVersioned() ? "Old versions stay under the present name." : ""}</p>`,
    act: fields => {
      action.queue.add([(isFolder ? wholeFolderTask : fileTask)(action, source, targetOf(fields))]);
      started();
    },
  });
}

/** End a folder's new name with a slash. A file keeps its own name if only a folder is given. */
function completeName(typedText, oldName, isFolder) {
  const text = typedText.replace(/\/\.$/, "/");
  if (isFolder) return !text || text.endsWith("/") ? text : `${text}/`;
  return text.endsWith("/") ? text + oldName.slice(folderOf(oldName).length) : text;
}

const isInside = (file, folder) => file.bucket === folder.bucket && file.key.startsWith(folder.key);

/** Return why a target is not possible, or "". */
function findObstacle(source, target, isFolder) {
  if (!target.key) return "Type a name.";
  if (/(^|\/)\.\.?\/?$/.test(target.key)) return "Dots do not stand for a folder here. Type the whole name.";
  if (!isInside(target, source)) return "";
  if (target.key === source.key) return "This is its present name. Type another one.";
  return isFolder ? "A folder cannot go into itself. Type a name outside it." : "";
}

function wholeFolderTask(action, source, target) {
  return folderTask(action.queue, source.bucket, source.key, key => {
    const fileTarget = {bucket: target.bucket, key: target.key + key.slice(source.key.length)};
    if (!isInside(fileTarget, source)) return fileTask(action, {bucket: source.bucket, key}, fileTarget);
    // From a/b/ to a/, the file a/b/b/x would replace a/b/x before its turn, or be listed a second time.
    const error = new ApiError(400, "into_itself", `Its new name would be in the same folder again. ${action.verb} it separately.`);
    return {name: key, size: 0, run: async () => { throw error; }};
  });
}

function fileTask(action, source, target) {
  const task = {name: source.key, target: target.key, size: 0, exists: true, mayReplace: false};
  let retryKey = newIdempotencyKey();
  // With the old key, the node would repeat its answer.
  const startOver = () => {
    retryKey = newIdempotencyKey();
    task.mayReplace = false;
  };
  task.run = async signal => {
    try {
      const path = pathOf(target.bucket, target.key, action.route);
      const result = await postAndWait(path, {...source, overwrite: task.mayReplace}, {"Idempotency-Key": retryKey}, signal);
      if (result.source_deleted !== false) return true;
      throw new ApiError(409, "source_changed", `It was copied to “${readable(target.key)}”, but somebody wrote to it meanwhile, so both files stay.`);
    } catch (error) {
      if (error.status === 409) startOver();
      if (error.code === "file_exists") return false;
      if (error.code === "concurrent_versions") throw new Error("This file has siblings. Open it, and choose the one to keep first.");
      throw error;
    } finally {
      refreshSoon(target.bucket);
    }
  };
  return task;
}
