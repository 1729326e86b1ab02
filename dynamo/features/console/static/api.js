// Requests to the node that served this page. All data comes from the documented /v1 API.

/** Error codes that require the user to log in again. */
export const LOGGED_OUT = new Set(["no_credentials", "unknown_key", "key_expired", "wrong_secret", "wrong_token",
  "session_expired", "session_revoked", "bad_session"]);

/** Routes that need an access key rather than the admin token. */
const OF_FILES = /^v1\/(links|limits|ring\/[^/]+\/|buckets\/[^/]+\/(objects|versions|deleted|restore|tags|retention|legal-hold|zip|fragments|uploads|parts|copy|move))/;

/** Routes that refuse the header Dynamo-Manage, as in `dynamo/text/manage_header.py`. */
const FILE_PATH = /^v1\/buckets\/[^/?]+\/(objects|uploads|parts|copy|move|tags|zip)($|[/?])/;

let credentials = {};
let refused = () => {};

/** Use an access `key`, the admin `token`, both or none from now on. */
export function authorize(given) {
  credentials = given;
}

/** Add the Authorization header that `path` needs to `headers`. */
export function authorized(path, headers) {
  const {key, token} = credentials;
  const credential = OF_FILES.test(path) ? key || token : token || key;
  return credential ? {Authorization: `Bearer ${credential}`, ...headers} : {...headers};
}

/** Return the header that a request needs if it may change more than files. */
export function manageHeaders(method, path) {
  const isChange = ["PUT", "POST", "DELETE"].includes(method) && path.startsWith("v1/");
  return isChange && !FILE_PATH.test(path) ? {"Dynamo-Manage": "true"} : {};
}

/** Call `listener` with the error when a node rejects the user's credential. */
export function onRefusal(listener) {
  refused = listener;
}

/**
 * Call this when sending a request. The result takes the request's error, and returns it.
 * It reports a rejected credential, unless the user has logged in or out meanwhile.
 */
export function watchRefusal() {
  const sentWith = credentials;
  return error => {
    if (LOGGED_OUT.has(error.code) && sentWith === credentials) refused(error);
    return error;
  };
}

/** An error response, with a human-readable message. */
export class ApiError extends Error {
  constructor(status, code, message, retryAfter = null) {
    super(message);
    this.status = status;
    this.code = code;
    /** The Retry-After header in seconds, or null. */
    this.retryAfter = retryAfter;
  }
}

/** Return the relative API path of a bucket, or of a file under `route`. */
export function pathOf(bucket, key, route = "objects") {
  const path = `v1/buckets/${segment(bucket)}`;
  return key === undefined ? path : `${path}/${route}/${encodeKey(key)}`;
}

/** Percent-encode a key. Slashes are kept unless the browser would normalize the path. */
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
  const text = `Browsers cannot request the name “${name}”. Use the dynamo CLI.`;
  throw new ApiError(400, "unreachable_name", text);
}

/** Return the node's response, never a cached one, whatever its status. Throw only on a network error. */
export async function ask(method, path, {body, headers, signal} = {}) {
  try {
    const fields = authorized(path, {...manageHeaders(method, path), ...headers});
    return await fetch(path, {method, body, headers: fields, signal, cache: "no-store"});
  } catch (error) {
    if (error.name === "AbortError") throw error;
    throw new ApiError(0, "no_answer", "The node is not responding.");
  }
}

/** Return true if a read has got the list of a file's siblings. A node of 1.0.0 sends it with status 300. */
export const listsSiblings = ({status, headers}) => [300, 409].includes(status) && headers.has("X-Dynamo-Siblings");

/** Send a request and return the response. Throw an `ApiError` if it is not a success. */
export async function send(method, path, options) {
  const report = watchRefusal();
  const response = await ask(method, path, options);
  if (response.ok || listsSiblings(response)) return response;
  const told = await response.json().catch(() => null);
  throw report(errorOf(response.status, told, response.headers.get("Retry-After")));
}

/** Build the `ApiError` for an error response with the JSON body `told`. */
export function errorOf(status, told, retryAfter) {
  const text = told?.detail ?? `The node responded with status ${status}.`;
  return new ApiError(status, told?.code ?? told?.error ?? "", text, Number(retryAfter) || null);
}

/** GET `path` and return the parsed JSON. */
export async function get(path, options) {
  return (await send("GET", path, options)).json();
}

/** Like `get`, but return null for status 403. */
export const getIfAllowed = path => get(path).catch(error => (error.status === 403 ? null : Promise.reject(error)));

/** Send `value` as JSON and return the parsed response. */
export async function post(path, value = {}, method = "POST") {
  const headers = {"Content-Type": "application/json"};
  const response = await send(method, path, {body: JSON.stringify(value), headers});
  return response.status === 204 ? null : response.json();
}
