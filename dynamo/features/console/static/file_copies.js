// Copies, moves and renames files and folders. The node does the work, so no content passes through the browser.
import {html, nothing} from "./vendor/lit-html.js";
import {ApiError, pathOf} from "./api.js";
import {buckets} from "./bucket_list.js";
import {openDialog} from "./dialog.js";
import {isVersioned, refreshSoon} from "./file_listing.js";
import {folderOf, readable, withoutSigns, withSigns} from "./file_names.js";
import {copies, folderTask, moves, renames} from "./file_tasks.js";
import {count} from "./format.js";
import {newIdempotencyKey, postAndWait} from "./long_requests.js";
import {may} from "./session.js";

const COPY = {verb: "Copy", route: "copy", queue: copies};
const RENAME = {verb: "Rename", route: "move", queue: renames};
const MOVE = {verb: "Move", route: "move", queue: moves};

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
  const targets = listWritableBuckets(bucket);
  return html`${targets.length ? html`<button @click=${() => askForTarget(COPY, bucket, row, targets)}>Copy…</button>` : nothing}
    ${may("write", bucket, row.name) ? html`<button @click=${() => askForTarget(RENAME, bucket, row, [bucket], renamed)}>Rename…</button>` : nothing}`;
}

/** Render the buttons for several rows of a folder, which `chosen()` returns. `moved()` is called when their move has begun. */
export function copyAndMoveButtons(bucket, folder, chosen, moved) {
  const targets = listWritableBuckets(bucket);
  if (!targets.length) return nothing;
  const origin = {bucket, key: folder};
  return html`<button @click=${() => askForFolder(COPY, origin, chosen(), targets)}>Copy…</button>
    ${chosen().every(row => may("write", bucket, row.name)) ? html`<button @click=${() => askForFolder(MOVE, origin, chosen(), targets, moved)}>Move…</button>` : nothing}`;
}

const listWritableBuckets = first => [...new Set([first, ...(buckets.list ?? []).map(({name}) => name)])].filter(name => may("write", name, null));

const bucketField = names => html`<label>To the bucket <select name="bucket">
  ${names.map((name, index) => html`<option value=${index}>${readable(name)}</option>`)}</select></label>`;

const notes = (action, isMany) => html`
  ${action === COPY ? nothing : html`<p><b>${action === MOVE ? "Moving" : "Renaming"} is not atomic.</b> ${isMany ? "Each" : "The"} file is copied and then deleted,
    so others may see both names for a while. If it is interrupted, ${action.verb.toLowerCase()} again to finish.</p>`}
  <p class="dim">You are asked before an existing file is replaced. An ACL is not kept.
    ${isMany ? "With erasure coding, large files take the space of full replicas until they are converted again." : ""}
    ${isVersioned() ? "Old versions stay under the present name." : ""}</p>`;

function askForFolder(action, origin, rows, targetBuckets, started = () => {}) {
  const targetOf = fields => {
    const key = completeName(withoutSigns(fields.name ?? origin.key, origin.key), origin.key, true);
    return {bucket: targetBuckets[fields.bucket ?? 0], key: key === "/" && origin.key !== "/" ? "" : key};
  };
  const outlook = target => findFolderObstacle(origin, rows, target)
    || html`${action === COPY ? "The copies" : "They"} will be in <b><bdi>${readable(`${target.bucket}/${target.key}`)}</bdi></b>`;
  openDialog({
    title: `${action.verb} ${count(rows.length)} selected items`,
    button: action.verb,
    isReady: fields => !findFolderObstacle(origin, rows, targetOf(fields)),
    content: ({fields}) => html`${bucketField(targetBuckets)}
      <label>To the folder <input name="name" autofocus autocomplete="off" spellcheck="false" placeholder="The top of the bucket"
        value=${withSigns(origin.key)} @focus=${SELECT_OWN_NAME}></label>
      <p class="effect" role="status">${outlook(targetOf(fields))}</p>
      ${notes(action, true)}`,
    act: fields => {
      action.queue.add(listTasks(action, origin, rows, targetOf(fields)));
      started();
    },
  });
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
      ${action === COPY ? bucketField(targetBuckets) : nothing}
      <label>New name, with its folder <input name="name" autofocus autocomplete="off" spellcheck="false" value=${withSigns(name)}
        @focus=${SELECT_OWN_NAME}></label>
      <p class="effect" role="status">${outlook(targetOf(fields))}</p>
      ${notes(action, isFolder)}`,
    act: fields => {
      action.queue.add(listTasks(action, source, [{name, isFolder}], targetOf(fields)));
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

/** Return why the rows of the folder `origin` cannot go into the folder `target`, or "". */
function findFolderObstacle(origin, rows, target) {
  if (/(^|\/)\.\.?\//.test(target.key)) return "Dots do not stand for a folder here. Type the whole name.";
  if (target.bucket !== origin.bucket) return "";
  if (target.key === origin.key) return "This is their present folder. Type another one.";
  return isAmong(target.key, rows) ? "A folder cannot go into itself. Type one that is not selected." : "";
}

const isAmong = (key, rows) => rows.some(({name, isFolder}) => (isFolder ? key.startsWith(name) : key === name));

/** Return a task for each row, which replaces the beginning `source.key` of its names by `target.key`. */
function listTasks(action, source, rows, target) {
  const taskFor = key => {
    const fileTarget = {bucket: target.bucket, key: target.key + key.slice(source.key.length)};
    if (target.bucket !== source.bucket || !isAmong(fileTarget.key, rows)) return fileTask(action, {bucket: source.bucket, key}, fileTarget);
    // From a/b/ to a/, the file a/b/b/x would replace a/b/x before its turn, or be listed a second time.
    const place = rows.length > 1 ? "among the selected ones" : "in the same folder again";
    const error = new ApiError(400, "into_itself", `Its new name would be ${place}. ${action.verb} it separately.`);
    return {name: key, size: 0, run: async () => { throw error; }};
  };
  return rows.map(({name, isFolder}) => (isFolder ? folderTask(action.queue, source.bucket, name, taskFor) : taskFor(name)));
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
