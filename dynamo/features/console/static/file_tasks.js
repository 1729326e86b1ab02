// The task queues, with uploads, deletes and sibling resolution. They continue while other pages are open.
import {ApiError, ask, errorOf, get, pathOf, send} from "./api.js";
import {ASKED_MAX, refreshSoon} from "./file_listing.js";
import {ignoreReplaced, newIdempotencyKey, put, SILENCE_MS, within} from "./long_requests.js";
import {choosePartBytes, MultipartUpload} from "./multipart_upload.js";
import {keepWork} from "./session.js";
import {TaskQueue} from "./task_queue.js";
import {drawTasks, showQueue} from "./task_panel.js";

/** The largest sibling that the browser rewrites to resolve a conflict. */
export const KEPT_BYTES_MAX = 1e9;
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

/** Upload files to a folder. Each has a `path` below the folder, and the `file` itself. */
export function upload(bucket, folder, files) {
  uploads.add(files.map(({path, file}) => uploadTask(bucket, folder + path, file)));
}

function uploadTask(bucket, key, file) {
  const task = {bucket, name: key, size: file?.size ?? 0, keptBytes: 0, retryKey: newIdempotencyKey()};
  task.discard = () => task.multipart?.discard();
  task.run = async (signal, progress) => {
    if (!task.multipart) {
      const partBytes = await choosePartBytes(task.size, within(signal));
      if (partBytes) task.multipart = new MultipartUpload(bucket, key, file, partBytes);
    }
    // The causal context limits what the upload replaces, so a concurrent write becomes a sibling.
    // A retry must reuse the context of the first attempt.
    task.context ??= await look(task, signal);
    if (task.exists !== false && !task.mayReplace) return false;
    await requireUnchanged(task, file);
    const headers = {"Idempotency-Key": task.retryKey};
    if (task.context) headers["X-Dynamo-Context"] = task.context;
    if (file.type) headers["Content-Type"] = file.type;
    const sending = task.multipart ? sendInParts(task, headers, signal, progress) : put(pathOf(bucket, key), file, headers, signal, progress);
    await sending.catch(async error => {
      // The browser reports a changed file as a network error.
      if (error.status === 0) await requireUnchanged(task, file);
      ignoreReplaced(error);
    });
    refreshSoon(bucket);
    return true;
  };
  return task;
}

async function sendInParts(task, headers, signal, progress) {
  try {
    await task.multipart.send(headers, signal, progress);
  } finally {
    // An upload of hours may meet many failures. Only those without progress add up.
    if (task.multipart.storedBytes > task.keptBytes) task.tries = 0;
    task.keptBytes = task.multipart.storedBytes;
  }
}

/**
 * Return a file's causal context and set `task.exists`. Without read permission, the context is ""
 * and `exists` is null.
 */
async function look(task, signal) {
  const path = pathOf(task.bucket, task.name);
  const response = await ask("HEAD", path, {signal: within(signal)});
  task.exists = response.ok || response.status === 300;
  const context = response.headers.get("X-Dynamo-Context");
  if (context) return context;
  try {
    // A response to HEAD has no text, so ask again for the reason.
    await send("GET", path, {headers: {Range: "bytes=0-0"}, signal: within(signal)});
  } catch (error) {
    if (error.code !== "access_denied") throw error;
    task.exists = null;
    return "";
  }
  throw errorOf(response.status, null, response.headers.get("Retry-After"));
}

async function requireUnchanged(task, file) {
  try {
    await file.slice(0, 1).arrayBuffer();
  } catch {
    await task.discard();
    throw new ApiError(400, "unreadable", "This file cannot be read. It may have been moved or changed. Choose it again.");
  }
}

/**
 * Resolve a conflict by rewriting one sibling with a context that covers all siblings. Then call
 * `done`.
 */
export function keepSibling(bucket, key, version, context, done) {
  const retryKey = newIdempotencyKey();
  let body = null;
  const run = async (signal, progress) => {
    body ??= await (await send("GET", version.path, {signal})).blob();
    const headers = {"Idempotency-Key": retryKey, "X-Dynamo-Context": context};
    for (const [name, value] of storedHeaders(version.headers)) headers[name] = value;
    await put(pathOf(bucket, key), body, headers, signal, progress).catch(ignoreReplaced);
    refreshSoon(bucket);
    done();
  };
  uploads.add([{bucket, name: key, size: version.size, run}]);
}

/** Delete the files of rows of a list. For a folder, delete all files whose names begin with it. */
export function deleteRows(bucket, rows) {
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

function deleteTask(bucket, key, headers) {
  const run = async signal => {
    await send("DELETE", pathOf(bucket, key), {headers, signal: within(signal)});
    refreshSoon(bucket);
  };
  return {bucket, name: key, size: 0, run};
}

/** Return the headers that a version was stored with, as pairs of name and value. */
export function storedHeaders(headers) {
  const stored = /^(content-(type|encoding|language|disposition)|cache-control|expires|x-dynamo-meta-.*)$/;
  const isDefault = (name, value) => name === "cache-control" && value === "private, dynamo-default";
  return [...headers].filter(([name, value]) => stored.test(name) && !isDefault(name, value));
}
