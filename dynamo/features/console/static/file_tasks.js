// Bulk uploads, bulk deletes and sibling resolution. They continue while other pages are open.
import {ApiError, ask, authorized, errorOf, get, pathOf, send} from "./api.js";
import {refreshSoon} from "./file_listing.js";
import {keepWork} from "./session.js";
import {TaskQueue} from "./task_queue.js";
import {drawTasks, showQueue} from "./task_panel.js";

/** The largest sibling that the browser rewrites to resolve a conflict. */
export const KEPT_BYTES_MAX = 1e9;
/** The listing page size when deleting a folder. */
const NAMES = 1000;

// `crypto.randomUUID` is missing on pages without TLS.
const PAGE_KEY = Array.from(crypto.getRandomValues(new Uint32Array(4)), part => part.toString(36)).join("-");
let retryKeys = 0;

/** The inactivity timeout of a request. */
const SILENCE_MS = 60000;
const PROBE_MS = 3000;

const within = signal => AbortSignal.any([signal, AbortSignal.timeout(SILENCE_MS)]);
const isAnswering = () => send("GET", "healthz", {signal: AbortSignal.timeout(PROBE_MS)}).then(() => true, () => false);
const shared = {isAnswering, changed: drawTasks};
export const uploads = new TaskQueue(shared);
export const deletes = new TaskQueue(shared);
showQueue(uploads, "Uploading", "Uploaded");
showQueue(deletes, "Deleting", "Deleted");

keepWork(() => !uploads.isQuiet || !deletes.isQuiet, () => {
  uploads.resume();
  deletes.resume();
});

addEventListener("beforeunload", event => {
  if (uploads.isBusy || deletes.isBusy) event.preventDefault();
});

/** Upload files to a folder. Each has a `path` below the folder, and the `file` itself. */
export function upload(bucket, folder, files) {
  uploads.add(files.map(({path, file}) => uploadTask(bucket, folder + path, file)));
}

function uploadTask(bucket, key, file) {
  const task = {bucket, name: key, size: file?.size ?? 0, retryKey: newIdempotencyKey()};
  task.run = async (signal, progress) => {
    // The causal context limits what the upload replaces, so a concurrent write becomes a sibling.
    // A retry must reuse the context of the first attempt.
    task.context ??= await look(task, signal);
    if (task.exists !== false && !task.mayReplace) return false;
    await readableFile(file);
    const headers = {"Idempotency-Key": task.retryKey};
    if (task.context) headers["X-Dynamo-Context"] = task.context;
    if (file.type) headers["Content-Type"] = file.type;
    await put(pathOf(bucket, key), file, headers, signal, progress);
    refreshSoon(bucket);
    return true;
  };
  return task;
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

async function readableFile(file) {
  try {
    await file.slice(0, 1).arrayBuffer();
  } catch {
    throw new ApiError(400, "unreadable", "This file cannot be read. It may have been moved or changed.");
  }
}

/** Send a file with PUT. `fetch` cannot tell how much was sent, so this is an XMLHttpRequest. */
export function put(path, body, headers, signal, progress) {
  return new Promise((done, fail) => {
    const request = new XMLHttpRequest();
    request.open("PUT", path);
    request.responseType = "json";
    for (const [name, value] of Object.entries(authorized(path, headers))) request.setRequestHeader(name, value);
    const silent = () => {
      request.abort();
      fail(new ApiError(0, "no_answer", "The node is not responding."));
    };
    let timer = setTimeout(silent, SILENCE_MS);
    request.upload.onprogress = event => {
      clearTimeout(timer);
      timer = setTimeout(silent, SILENCE_MS);
      progress(event.loaded);
    };
    request.onloadend = () => clearTimeout(timer);
    request.onload = () => {
      if (request.status < 300) return done(request.response);
      const told = request.response;
      // An earlier attempt succeeded and has since been overwritten.
      if (told?.code === "replaced") return done(told);
      fail(errorOf(request.status, told, request.getResponseHeader("Retry-After")));
    };
    request.onerror = () => fail(new ApiError(0, "no_answer", "The node is not responding."));
    signal.addEventListener("abort", () => {
      request.abort();
      fail(signal.reason);
    });
    request.send(body);
  });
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
    await put(pathOf(bucket, key), body, headers, signal, progress);
    refreshSoon(bucket);
    done();
  };
  uploads.add([{bucket, name: key, size: version.size, run}]);
}

/** Delete the files of rows of a list. For a folder, delete all files whose names begin with it. */
export function deleteRows(bucket, rows) {
  const task = ({name, isFolder}) => (isFolder ? deleteAll(bucket, name) : deleteTask(bucket, name));
  deletes.add(rows.map(task));
}

/** Return a task that deletes the next files after `after` whose names begin with `prefix`. */
export function deleteAll(bucket, prefix, after = "") {
  const run = async signal => {
    const asked = new URLSearchParams({prefix, start_after: after, limit: NAMES});
    const told = await get(`${pathOf(bucket)}/objects?${asked}`, {signal: within(signal)});
    const tasks = told.objects.map(({key}) => deleteTask(bucket, key));
    // The rest is listed when these are deleted, so any number of files fits into memory.
    if (told.next !== null) tasks.push(deleteAll(bucket, prefix, told.next));
    deletes.add(tasks);
  };
  return {bucket, name: prefix, size: 0, files: 0, run};
}

function deleteTask(bucket, key) {
  const headers = {"Idempotency-Key": newIdempotencyKey()};
  const run = async signal => {
    await send("DELETE", pathOf(bucket, key), {headers, signal: within(signal)});
    refreshSoon(bucket);
  };
  return {bucket, name: key, size: 0, run};
}

/** Return the headers that a version was stored with, as pairs of name and value. */
export function storedHeaders(headers) {
  const stored = /^(content-(type|encoding|language|disposition)|cache-control|expires|x-dynamo-meta-.*)$/;
  return [...headers].filter(([name]) => stored.test(name));
}

/** Return a new idempotency key. */
function newIdempotencyKey() {
  retryKeys += 1;
  return `${PAGE_KEY}-${retryKeys}`;
}
