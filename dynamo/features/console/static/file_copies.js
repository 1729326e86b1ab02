// Copies, moves and renames files and folders. The node does the work, so no content passes through the browser.
import {html, nothing} from "./vendor/lit-html.js";
import {ApiError, pathOf} from "./api.js";
import {buckets} from "./bucket_list.js";
import {openDialog} from "./dialog.js";
import {isVersioned, refreshSoon} from "./file_listing.js";
import {addsDots, folderOf, NO_DOTS, parentOf, readable, withoutSigns, withSigns} from "./file_names.js";
import {ABSENT, isSameState, mayChange, readState, writeOver} from "./file_state.js";
import {copies, folderTask, moves, renames} from "./file_tasks.js";
import {folderPicker} from "./folder_picker.js";
import {count} from "./format.js";
import {newIdempotencyKey, postAndWait} from "./long_requests.js";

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

/** Render the buttons for a file or folder. `renamed()` is called when its renaming or its move has begun. */
export function copyAndRenameButtons(bucket, row, renamed) {
  const targets = listWritableBuckets(bucket);
  return html`${targets.length ? html`<button @click=${() => askForTarget(COPY, bucket, row, targets)}>Copy…</button>` : nothing}
    ${mayChange(bucket, row.name) ? html`<button @click=${() => askForTarget(RENAME, bucket, row, [bucket], renamed)}>Rename…</button>
      <button @click=${() => askForTarget(MOVE, bucket, row, targets, renamed)}>Move…</button>` : nothing}`;
}

/** Render the buttons for several rows of a folder, which `chosen()` returns. `moved()` is called when their move has begun. */
export function copyAndMoveButtons(bucket, folder, chosen, moved) {
  const targets = listWritableBuckets(bucket);
  if (!targets.length) return nothing;
  const origin = {bucket, key: folder};
  return html`<button @click=${() => askForFolder(COPY, origin, chosen(), targets)}>Copy…</button>
    ${chosen().every(row => mayChange(bucket, row.name)) ? html`<button @click=${() => askForFolder(MOVE, origin, chosen(), targets, moved)}>Move…</button>` : nothing}`;
}

const listWritableBuckets = first => [...new Set([first, ...(buckets.list ?? []).map(({name}) => name)])].filter(name => mayChange(name, null));

const bucketField = names => html`<label>To the bucket <select name="bucket">
  ${names.map((name, index) => html`<option value=${index}>${readable(name)}</option>`)}</select></label>`;

const notes = (action, isMany) => html`
  ${action === COPY ? nothing : html`<p><b>${action === MOVE ? "Moving" : "Renaming"} is not atomic.</b> ${isMany ? "Each" : "The"} file is copied and then deleted,
    so others may see both names for a while. If it is interrupted, ${action.verb.toLowerCase()} again to finish.</p>`}
  <p class="dim">You are asked before an existing file is replaced. An ACL is not kept.
    ${isVersioned() ? "Old versions stay under the present name." : ""}</p>`;

/**
 * Ask for a target in a dialog. `start` is the name in its field. `complete(name)` returns the key
 * that a name stands for, `findObstacle(target)` why a target is not possible, and `act(target)` begins the work.
 * `ownName` follows the folder that the user picks, unless several rows keep their names.
 */
function openTargetDialog(action, {title, label, prompt, outcome, bucket, start, targetBuckets, isMany, complete, findObstacle, ownName = "", act}) {
  let picked = start; // A name as it is stored. The field shows hidden characters as signs.
  const typedName = fields => withoutSigns(fields.name ?? withSigns(start), picked);
  const targetOf = fields => ({bucket: targetBuckets[fields.bucket ?? 0], key: complete(typedName(fields))});
  const outlook = fields => {
    const target = targetOf(fields);
    if (target.bucket === bucket && typedName(fields) === start) return prompt;
    return findObstacle(target) || html`${outcome} <b><bdi>${readable(`${target.bucket}/${target.key}`)}</bdi></b>`;
  };
  const choose = (folder, form) => {
    picked = folder + ownName;
    form.elements.name.value = withSigns(picked);
    form.dispatchEvent(new Event("input"));
    form.querySelector(".folder-picker").focus(); // The pressed button is gone.
  };
  const folders = folderPicker(() => dialog.draw());
  const dialog = openDialog({
    title,
    button: action.verb,
    isReady: fields => !findObstacle(targetOf(fields)),
    content: ({fields}) => html`${action !== RENAME ? bucketField(targetBuckets) : nothing}
      <label>${label} <input name="name" ?autofocus=${Boolean(ownName)} autocomplete="off" spellcheck="false" placeholder=${ownName ? nothing : "The top of the bucket"}
        value=${withSigns(start)} @focus=${SELECT_OWN_NAME}></label>
      ${folders(targetOf(fields).bucket, (ownName.endsWith("/") ? parentOf : folderOf)(typedName(fields)), choose)}
      <p class="effect" role="status">${outlook(fields)}</p>
      ${notes(action, isMany)}`,
    act: fields => act(targetOf(fields)),
  });
}

function askForFolder(action, origin, rows, targetBuckets, started = () => {}) {
  openTargetDialog(action, {
    title: `${action.verb} ${count(rows.length)} selected items`,
    label: "To the folder",
    prompt: "Choose a folder, or type the name of a new one.",
    outcome: `${action === COPY ? "The copies" : "They"} will be in`,
    bucket: origin.bucket, start: origin.key, targetBuckets, isMany: true,
    complete: name => {
      const key = completeName(name, origin.key, true);
      return key === "/" && origin.key !== "/" ? "" : key;
    },
    findObstacle: target => findFolderObstacle(origin, rows, target),
    act: target => {
      action.queue.add(listTasks(action, origin, rows, target));
      started();
    },
  });
}

function askForTarget(action, bucket, {name, isFolder}, targetBuckets, started = () => {}) {
  const source = {bucket, key: name};
  openTargetDialog(action, {
    title: html`${action.verb} <bdi>${readable(name)}</bdi>`,
    label: "New name, with its folder",
    prompt: action === MOVE ? "Choose another bucket or folder." : "Type a new name, or choose another folder.",
    outcome: `${action === COPY ? "The copy" : "It"} will be`,
    bucket, start: name, targetBuckets, isMany: isFolder,
    complete: typed => completeName(typed, name, isFolder),
    findObstacle: target => findObstacle(source, target, isFolder),
    ownName: name.slice(parentOf(name).length),
    act: target => {
      action.queue.add(listTasks(action, source, [{name, isFolder}], target));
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
  if (addsDots(target.key, parentOf(source.key))) return NO_DOTS;
  if (!isInside(target, source)) return "";
  if (target.key === source.key) return "This is its present name. Type another one.";
  return isFolder ? "A folder cannot go into itself. Type a name outside it." : "";
}

/** Return why the rows of the folder `origin` cannot go into the folder `target`, or "". */
function findFolderObstacle(origin, rows, target) {
  if (addsDots(target.key, origin.key)) return NO_DOTS;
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
  return rows.map(({name, isFolder}) => (isFolder ? folderTask(action.queue, source.bucket, name, files => files.map(({key}) => taskFor(key))) : taskFor(name)));
}

/** Return a task that replaces a target only if it still is what the user was asked about. */
function fileTask(action, source, target) {
  const task = {bucket: target.bucket, name: source.key, target: target.key, size: 0, seen: ABSENT, mayReplace: false};
  const path = () => pathOf(target.bucket, target.key, action.route);
  const look = signal => readState(target.bucket, target.key, signal);
  let retryKey = newIdempotencyKey();
  const send = async signal => {
    // If the target has changed, that may be an earlier attempt, which the node recognizes by its key.
    const replaces = task.mayReplace && isSameState(task.seen, await look(signal));
    const post = (guard, isConditional) =>
      postAndWait(path(), {...source, overwrite: replaces || isConditional}, {"Idempotency-Key": retryKey, ...guard}, signal);
    // A move takes no condition, but itself refuses a target that changes while it runs.
    return action === COPY ? writeOver(target.bucket, replaces ? task.seen : ABSENT, post) : post({}, false);
  };
  task.run = async signal => {
    try {
      if ((await send(signal)).source_deleted !== false) return true;
      throw new ApiError(409, "source_changed", `It was copied to “${readable(target.key)}”, but somebody wrote to it meanwhile, so both files stay.`);
    } catch (error) {
      const hasChanged = task.mayReplace;
      if ([409, 412].includes(error.status)) {
        retryKey = newIdempotencyKey(); // With the old key, the node would repeat its answer.
        task.mayReplace = false;
      }
      if (error.code === "concurrent_versions") throw new Error("This file has siblings. Open it, and choose the one to keep first.");
      if (!["file_exists", "precondition_failed", "target_changed"].includes(error.code)) throw error;
      Object.assign(task, {seen: await look(signal), hasChanged});
      return false;
    } finally {
      refreshSoon(source.bucket);
      refreshSoon(target.bucket);
    }
  };
  return task;
}
