// Requests that may take any time, as long as bytes move: uploads, completions, copies and moves.
import {ApiError, authorized, errorOf, manageHeaders, watchRefusal} from "./api.js";

/** The inactivity timeout of a request. */
export const SILENCE_MS = 60000;
/** The slowest rate at which a proxy may pass on an upload that it has spooled. The browser sees nothing of that. */
const FORWARDED_BYTES_PER_MS = 512;

// `crypto.randomUUID` is missing on pages without TLS.
const PAGE_KEY = Array.from(crypto.getRandomValues(new Uint32Array(4)), part => part.toString(36)).join("-");
let retryKeys = 0;

/** Return a new idempotency key. */
export function newIdempotencyKey() {
  retryKeys += 1;
  return `${PAGE_KEY}-${retryKeys}`;
}

/** Add the timeout of a short request to `signal`. */
export const within = signal => AbortSignal.any([signal, AbortSignal.timeout(SILENCE_MS)]);

/** Throw `error`, unless it says that an earlier attempt succeeded and has since been overwritten. */
export function ignoreReplaced(error) {
  if (error.code !== "replaced") throw error;
}

/**
 * Return the same bytes, in a form that fails before its last byte if the file changes while it is sent.
 * A browser compares the modification time only when it opens the file, which it does for each slice.
 */
const checkedAtEnd = blob => new Blob([blob.slice(0, -1), blob.slice(-1)], {type: blob.type});

/** Send a file or a part with PUT, and call `progress` with the bytes sent so far. */
export const put = (path, body, headers, signal, progress) => transfer("PUT", path, checkedAtEnd(body), headers, signal, progress);

/** POST `value` as JSON to a route that sends spaces while it works, and return its result. */
export async function postAndWait(path, value, headers, signal) {
  const url = `${path}${path.includes("?") ? "&" : "?"}keepalive=true`;
  const report = watchRefusal();
  const result = await transfer("POST", url, JSON.stringify(value), {...headers, "Content-Type": "application/json"}, signal);
  if (!result) throw noAnswer();
  // The status was sent before the outcome was known.
  if (result.code) throw report(errorOf(result.status, result));
  return result;
}

const noAnswer = () => new ApiError(0, "no_answer", "The node is not responding.");

/** Return the JSON response. `fetch` cannot tell how much was sent, so this is an XMLHttpRequest. */
function transfer(method, path, body, headers, signal, progress = () => {}) {
  return new Promise((done, fail) => {
    signal.throwIfAborted();
    const report = watchRefusal();
    const request = new XMLHttpRequest();
    request.open(method, path);
    request.responseType = "json";
    const fields = authorized(path, {...manageHeaders(method, path), ...headers});
    for (const [name, value] of Object.entries(fields)) request.setRequestHeader(name, value);
    const abort = () => request.abort();
    let timer = setTimeout(abort, SILENCE_MS);
    const restartTimer = extraMs => {
      clearTimeout(timer);
      timer = setTimeout(abort, SILENCE_MS + extraMs);
    };
    request.onprogress = () => restartTimer(0);
    request.upload.onprogress = event => {
      restartTimer(event.loaded < event.total ? 0 : event.total / FORWARDED_BYTES_PER_MS);
      progress(event.loaded);
    };
    request.onloadend = () => {
      clearTimeout(timer);
      signal.removeEventListener("abort", abort);
      if (!request.status) fail(signal.reason ?? noAnswer());
      else if (request.status < 300) done(request.response);
      else fail(report(errorOf(request.status, request.response, request.getResponseHeader("Retry-After"))));
    };
    signal.addEventListener("abort", abort);
    request.send(body);
  });
}
