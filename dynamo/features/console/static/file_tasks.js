// The task queues, and the tasks that delete files. They continue while other pages are open.
import {get, pathOf, send} from "./api.js";
import {ASKED_MAX, refreshSoon} from "./file_listing.js";
import {isSameState, readListedState, readState, stateOfListed, writeOver} from "./file_state.js";
import {newIdempotencyKey, SILENCE_MS, within} from "./long_requests.js";
import {keepWork} from "./session.js";
import {TaskQueue} from "./task_queue.js";
import {drawTasks, showQueue} from "./task_panel.js";

const PROBE_MS = 3000;
/** The files of one bulk delete. Nodes take 1,000, but Cancel waits for the running requests. */
const BATCH_FILES = 100;

const isAnswering = () => send("GET", "healthz", {signal: AbortSignal.timeout(PROBE_MS)}).then(() => true, () => false);
const queues = [];

function newQueue(doing, did) {
  const queue = new TaskQueue({isAnswering, changed: drawTasks});
  queues.push(queue);
  showQueue(queue, doing, did);
  return queue;
}

export const uploads = newQueue("Uploading", "Uploaded");
export const deletes = newQueue("Deleting", "Deleted");
export const copies = newQueue("Copying", "Copied");
export const renames = newQueue("Renaming", "Renamed");
export const moves = newQueue("Moving", "Moved");

keepWork(() => queues.some(queue => !queue.isQuiet), () => queues.forEach(queue => queue.resume()));

addEventListener("beforeunload", event => {
  if (queues.some(queue => queue.isBusy)) event.preventDefault();
});

/** Delete the files of rows of a list. For a folder, delete all files whose names begin with it. */
export function deleteRows(bucket, rows) {
  const files = rows.filter(row => !row.isFolder && row.seen.exists !== false);
  // A bulk request takes no conditions, so it must not wait behind other tasks.
  const tasks = deleteTasks(bucket, files, deletes.isBusy ? 1 : BATCH_FILES);
  deletes.add([...tasks, ...rows.filter(row => row.isFolder).map(row => deleteAll(bucket, row.name))]);
}

/** Return a task that deletes all files whose names begin with `prefix`. */
export const deleteAll = (bucket, prefix) => folderTask(deletes, bucket, prefix,
  files => deleteTasks(bucket, files.map(file => ({name: file.key, seen: stateOfListed(file)})), BATCH_FILES));

/** Return a task that adds `tasksFor(files)` to `queue` for the listed files after `after` whose names begin with `prefix`. */
export function folderTask(queue, bucket, prefix, tasksFor, after = "") {
  const run = async signal => {
    const asked = new URLSearchParams({prefix, start_after: after, limit: ASKED_MAX});
    const told = await get(`${pathOf(bucket)}/objects?${asked}`, {signal: within(signal)});
    const tasks = tasksFor(told.objects);
    // The rest is listed when these are done, so any number of files fits into memory.
    if (told.next !== null) tasks.push(folderTask(queue, bucket, prefix, tasksFor, told.next));
    queue.add(tasks);
  };
  return {bucket, name: prefix, size: 0, files: 0, run};
}

/** Return a task for each batch of files. All requests of a batch share an idempotency key, so none deletes a write that followed another. */
function deleteTasks(bucket, files, batchFiles) {
  const tasks = [];
  for (let start = 0; start < files.length; start += batchFiles) {
    const batch = files.slice(start, start + batchFiles);
    const headers = {"Idempotency-Key": newIdempotencyKey()};
    tasks.push(batch.length > 1 ? batchDeleteTask(bucket, batch, headers) : deleteTask(bucket, batch[0], headers));
  }
  return tasks;
}

/**
 * Each file that the bulk request does not delete gets a task of its own, with the usual retries and
 * its own error. That also covers proxies that refuse the bulk request, and a batch that has waited out a pause.
 */
function batchDeleteTask(bucket, files, headers) {
  const keys = files.map(file => file.name);
  const task = {bucket, name: keys[0], size: 0, files: keys.length};
  const {pauses} = deletes;
  const sendBatch = () => {
    // Cancel does not abort the request, because only its response says which files are gone.
    const options = {body: JSON.stringify({keys}), headers: {...headers, "Content-Type": "application/json"}, signal: AbortSignal.timeout(SILENCE_MS)};
    return send("DELETE", `${pathOf(bucket)}/objects`, options).then(response => response.json()).then(told => told.deleted, () => []);
  };
  task.run = async signal => {
    const deleted = new Set(await (deletes.pauses === pauses ? sendBatch() : []));
    const remaining = files.filter(file => !deleted.has(file.name));
    deletes.shrink(task, remaining.length);
    if (!signal.aborted) deletes.add(remaining.map(file => deleteTask(bucket, file, headers)));
    refreshSoon(bucket);
  };
  return task;
}

/** Return the state that a delete may replace, or null if the file has been written since it was `seen`. */
async function readDeletable(bucket, key, seen, signal) {
  const present = seen.listed && !seen.etag ? seen : await readState(bucket, key, signal);
  if (present.exists === false) return seen;
  if (present.etag || !seen.listed) return isSameState(seen, present) ? present : null;
  // The file has siblings, or the user cannot read it.
  const {exists, listed} = await readListedState(bucket, key, signal);
  return exists === false || listed === seen.listed ? present : null;
}

/** Return a task that deletes a file. Each attempt first checks that it still has the state `seen`. */
function deleteTask(bucket, {name, seen}, headers) {
  const changedError = () => new Error("Somebody has written this file meanwhile, so it stays. To delete it, select it again.");
  const run = async signal => {
    try {
      const state = await readDeletable(bucket, name, seen, signal);
      if (!state) throw changedError();
      await writeOver(bucket, state, guard => send("DELETE", pathOf(bucket, name), {headers: {...headers, ...guard}, signal: within(signal)}));
    } catch (error) {
      if (error.code === "precondition_failed") throw changedError();
      if (error.code !== "no_such_file") throw error;
    } finally {
      refreshSoon(bucket);
    }
  };
  return {bucket, name, size: 0, run};
}
