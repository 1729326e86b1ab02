// Requests to the node that served this page. All data comes from the documented /v1 API.

/** Codes of refusals after which the visitor has to log in again. */
export const LOGGED_OUT = new Set(["no_credentials", "unknown_key", "key_expired", "wrong_secret", "wrong_token"]);

/** The routes that the admin token does not open. */
const OF_FILES = /^v1\/(links|ring\/[^/]+\/|buckets\/[^/]+\/(objects|versions|deleted|restore|tags|zip|fragments))/;

let credentials = {};
let refused = () => {};

/** Use an access `key`, the admin `token`, both or none from now on. */
export function authorize(given) {
  credentials = given;
}

/** Return these headers together with the visitor's credential for a path. */
export function authorized(path, headers) {
  const {key, token} = credentials;
  const credential = OF_FILES.test(path) ? key || token : token || key;
  return credential ? {Authorization: `Bearer ${credential}`, ...headers} : {...headers};
}

/** Call `listener` with the error if a node does not accept the visitor's credential any more. */
export function onRefusal(listener) {
  refused = listener;
}

/** An answer other than success. Its message is a sentence for people. */
export class ApiError extends Error {
  constructor(status, code, message, retryAfter = null) {
    super(message);
    this.status = status;
    this.code = code;
    /** Seconds after which the node wants to be asked again, null if it did not say. */
    this.retryAfter = retryAfter;
  }
}

/** Return the path of a bucket, or of a file in it, below the page's own address. */
export function pathOf(bucket, key) {
  const path = `v1/buckets/${segment(bucket)}`;
  return key === undefined ? path : `${path}/objects/${encodeKey(key)}`;
}

/** Return a key as the end of a path. Slashes stay readable where no browser would drop one. */
export function encodeKey(key) {
  const parts = key.split("/");
  const isPlain = parts.length > 1 && !parts.some(part => ["", ".", ".."].includes(part));
  return isPlain ? parts.map(encodeURIComponent).join("/") : segment(key);
}

/**
 * Return a name as one segment of a path. Throw an `ApiError` for "." and "..": browsers take them
 * for directories, even escaped. To delete the file ".." would then delete its bucket.
 */
function segment(name) {
  if (name !== "." && name !== "..") return encodeURIComponent(name);
  const text = `No browser can ask for the name “${name}”. Use the command dynamo.`;
  throw new ApiError(400, "unreachable_name", text);
}

/** Send a request and return the response, also if it is an error. Throw if there is none. */
export async function ask(method, path, {body, headers, signal} = {}) {
  try {
    return await fetch(path, {method, body, headers: authorized(path, headers), signal});
  } catch (error) {
    if (error.name === "AbortError") throw error;
    throw new ApiError(0, "no_answer", "The node does not answer.");
  }
}

/** Send a request and return the response. Throw an `ApiError` if it is not a success. */
export async function send(method, path, options) {
  const response = await ask(method, path, options);
  if (response.ok || response.status === 300) return response;
  const told = await response.json().catch(() => null);
  throw errorOf(response.status, told, response.headers.get("Retry-After"));
}

/** Return the error for an answer with the JSON `told`. */
export function errorOf(status, told, retryAfter) {
  const text = told?.detail ?? `The node answered with status ${status}.`;
  const error = new ApiError(status, told?.code ?? told?.error ?? "", text, Number(retryAfter) || null);
  if (LOGGED_OUT.has(error.code)) refused(error);
  return error;
}

/** Return the JSON that the node answers to a GET. */
export async function get(path, options) {
  return (await send("GET", path, options)).json();
}

/** Send `value` as JSON and return the JSON of the answer. */
export async function post(path, value = {}, method = "POST") {
  const headers = {"Content-Type": "application/json"};
  const response = await send(method, path, {body: JSON.stringify(value), headers});
  return response.status === 204 ? null : response.json();
}
