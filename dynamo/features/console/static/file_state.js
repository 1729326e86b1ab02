// The present state of one file, and writes that replace only the state that the user has seen.
import {ask, errorOf, get, listsSiblings, pathOf, send} from "./api.js";
import {bucketNamed} from "./bucket_list.js";
import {within} from "./long_requests.js";
import {may} from "./session.js";
import {isTemporary} from "./task_queue.js";

/**
 * @typedef {object} FileState
 * @property {boolean | null} exists Null if the user's key may not read the file.
 * @property {string} context The causal context, or "".
 * @property {string} [etag] Without quotes. A file with siblings has none.
 * @property {number} [size]
 * @property {string} [modified]
 * @property {string} [listed] What identifies the state in a listing, if it comes from one.
 */
/** @typedef {{key: string, etag: string, size: number, modified: string, versions?: number, unreadable?: boolean}} ListedFile */

/** @type {FileState} */
export const ABSENT = {exists: false, context: ""};

/**
 * Return false if the user certainly cannot change a file or folder. A `name` of null means any.
 * @param {string} bucket
 * @param {string | null} name
 */
export const mayChange = (bucket, name) => may("write", bucket, /** @type {string} */ (name)) && !bucketNamed(bucket)?.migrating;

/**
 * @param {string} bucket
 * @param {string} key
 * @param {AbortSignal} [signal]
 * @returns {Promise<FileState>}
 */
export async function readState(bucket, key, signal = new AbortController().signal) {
  const path = pathOf(bucket, key);
  const {headers, status, ok} = await ask("HEAD", path, {signal: within(signal)});
  const context = headers.get("X-Dynamo-Context");
  if (context && !ok) return {exists: listsSiblings({status, headers}), context};
  if (context) {
    const etag = headers.get("ETag")?.replaceAll('"', "");
    return {exists: true, context, etag, size: Number(headers.get("Content-Length")), modified: headers.get("Last-Modified") ?? ""};
  }
  try {
    // A response to HEAD has no text, so ask again for the reason.
    if (!isTemporary({status})) await send("GET", path, {headers: {Range: "bytes=0-0"}, signal: within(signal)});
  } catch (error) {
    if (codeOf(error) !== "access_denied") throw error;
    return {exists: null, context: ""};
  }
  throw errorOf(status, null, headers.get("Retry-After"));
}

/**
 * @param {ListedFile} file
 * @returns {FileState}
 */
export function stateOfListed({etag, size, modified, versions = 1, unreadable}) {
  const state = {exists: unreadable ? null : true, context: "", listed: `${versions} ${etag}`};
  return unreadable || versions > 1 ? state : {...state, etag, size, modified};
}

/**
 * Return a file's state as a listing shows it, which needs no permission to read the file.
 * @param {string} bucket
 * @param {string} key
 * @param {AbortSignal} [signal]
 */
export async function readListedState(bucket, key, signal = new AbortController().signal) {
  const {objects: [file]} = await get(`${pathOf(bucket)}/objects?${new URLSearchParams({prefix: key, limit: "1"})}`, {signal: within(signal)});
  return file?.key === key ? stateOfListed(file) : ABSENT;
}

/**
 * Return true if two states have the same content, or the same siblings.
 * @param {FileState} one
 * @param {FileState} other
 */
export const isSameState = (one, other) =>
  one.exists === other.exists && (!one.exists || (one.etag ?? one.context) === (other.etag ?? other.context));

/** @param {unknown} error */
export const codeOf = error => /** @type {{code?: string}} */ (error).code;

/**
 * Return true if `writeOver` can protect a concurrent write in this bucket.
 * @param {string} bucket
 */
export const hasGuard = bucket => bucketNamed(bucket)?.conflicts === "siblings" || isStrict(bucket);

/** @param {string} bucket */
const isStrict = bucket => bucketNamed(bucket)?.conflicts === "latest" && bucketNamed(bucket)?.quorum === "strict";

/**
 * Call `write` with the headers that limit it to the state `seen`, as far as the bucket can.
 * That is a condition in a strict bucket, and else the context, which makes a concurrent write a sibling.
 * @template Result
 * @param {string} bucket
 * @param {FileState} seen
 * @param {(headers: Record<string, string>, isConditional: boolean) => Promise<Result>} write
 */
export async function writeOver(bucket, seen, write) {
  if (isStrict(bucket) && (seen.etag || seen.exists === false)) {
    try {
      return await write(seen.etag ? {"If-Match": `"${seen.etag}"`} : {"If-None-Match": "*"}, true);
    } catch (error) {
      if (codeOf(error) !== "not_implemented") throw error; // The bucket's write quorum may be too small.
    }
  }
  return write(seen.context ? {"X-Dynamo-Context": seen.context} : {}, false);
}
