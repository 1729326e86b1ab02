// The task queues, and the tasks that delete files. They continue while other pages are open.
import {get, pathOf, send} from "./api.js";
import {ASKED_MAX, refreshSoon} from "./file_listing.js";
import {writeOver} from "./file_state.js";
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
  const [{name, seen}] = rows;
  // The bulk request takes no conditions.
  if (rows.length === 1 && seen) return deletes.add(seen.exists === false ? [] : [deleteTask(bucket, name, {"Idempotency-Key": newIdempotencyKey()}, seen)]);
  const keys = rows.filter(row => !row.isFolder).map(row => row.name);
  deletes.add([...rows.filter(row => row.isFolder).map(row => deleteAll(bucket, row.name)), ...deleteTasks(bucket, keys)]);
}

/** Return a task that deletes all files whose names begin with `prefix`. */
export const deleteAll = (bucket, prefix) => folderTask(deletes, bucket, prefix, keys => deleteTasks(bucket, keys));

/** Return a task that adds `tasksFor(keys)` to `queue` for the files after `after` whose names begin with `prefix`. */
export function folderTask(queue, bucket, prefix, tasksFor, after = "") {
  const run = async signal => {
    const asked = new URLSearchParams({prefix, start_after: after, limit: ASKED_MAX});
    const told = await get(`${pathOf(bucket)}/objects?${asked}`, {signal: within(signal)});
    const tasks = tasksFor(told.objects.map(({key}) => key));
    // The rest is listed when these are done, so any number of files fits into memory.
    if (told.next !== null) tasks.push(folderTask(queue, bucket, prefix, tasksFor, told.next));
    queue.add(tasks);
  };
  return {bucket, name: prefix, size: 0, files: 0, run};
}

/** Return a task for each batch of files. All requests of a batch share an idempotency key, so none deletes a write that followed another. */
function deleteTasks(bucket, keys) {
  const tasks = [];
  for (let start = 0; start < keys.length; start += BATCH_FILES) {
    const batch = keys.slice(start, start + BATCH_FILES);
    const headers = {"Idempotency-Key": newIdempotencyKey()};
    tasks.push(batch.length > 1 ? batchDeleteTask(bucket, batch, headers) : deleteTask(bucket, batch[0], headers));
  }
  return tasks;
}

/**
 * Each file that the bulk request does not delete gets a task of its own, with the usual retries and
 * its own error. That also covers proxies that refuse the bulk request.
 */
function batchDeleteTask(bucket, keys, headers) {
  const task = {bucket, name: keys[0], size: 0, files: keys.length};
  task.run = async signal => {
    // Cancel does not abort the request, because only its response says which files are gone.
    const options = {body: JSON.stringify({keys}), headers: {...headers, "Content-Type": "application/json"}, signal: AbortSignal.timeout(SILENCE_MS)};
    const deleted = new Set(await send("DELETE", `${pathOf(bucket)}/objects`, options).then(response => response.json()).then(told => told.deleted, () => []));
    const remaining = keys.filter(key => !deleted.has(key));
    deletes.shrink(task, remaining.length);
    if (!signal.aborted) deletes.add(remaining.map(key => deleteTask(bucket, key, headers)));
    refreshSoon(bucket);
  };
  return task;
}

/** Return a task that deletes a file, unless the node notices that it differs from the state `seen`. */
function deleteTask(bucket, key, headers, seen = {exists: null}) {
  const run = async signal => {
    try {
      await writeOver(bucket, seen, guard => send("DELETE", pathOf(bucket, key), {headers: {...headers, ...guard}, signal: within(signal)}));
    } catch (error) {
      if (error.code === "precondition_failed") throw new Error("Somebody has changed this file meanwhile, so it was not deleted.");
      if (error.code !== "no_such_file") throw error;
    } finally {
      refreshSoon(bucket);
    }
  };
  return {bucket, name: key, size: 0, run};
}
