// A stream of server-sent events. The browser's own `EventSource` cannot send the user's credential.
import {ask, errorOf, watchRefusal} from "./api.js";

const AGAIN_MS = 2000;
/** The idle timeout. A node sends a heartbeat at least every 20 seconds. */
const QUIET_MS = 45000;

/**
 * Subscribe to the events at `path`, and return a function that closes the stream. `handlers` maps
 * event types to functions. `seen.id` tracks the last event id, so a later stream with the same
 * `seen` resumes there. On a disconnect, call `lost()` and reconnect. On an error response, call
 * `refused()` and stop.
 */
export function followEvents(path, handlers, {seen, lost, refused}) {
  const stop = new AbortController();
  const {signal} = stop;
  const take = ({kind, data, id}) => {
    if (signal.aborted) return;
    seen.id = id ?? seen.id;
    if (data) handlers[kind]?.(JSON.parse(data));
  };
  const run = async () => {
    while (!signal.aborted) {
      const quiet = new AbortController();
      let timer = 0;
      const heard = () => {
        clearTimeout(timer);
        timer = setTimeout(() => quiet.abort(), QUIET_MS);
      };
      try {
        heard();
        const headers = seen.id === null ? {} : {"Last-Event-ID": seen.id};
        const report = watchRefusal();
        const response = await ask("GET", path, {headers, signal: AbortSignal.any([signal, quiet.signal])});
        if (!response.ok) {
          report(errorOf(response.status, await response.json().catch(() => null)));
          return signal.aborted || refused();
        }
        // An exception in a handler must not end the stream.
        for await (const event of read(response.body, heard)) queueMicrotask(() => take(event));
      } catch {
        if (signal.aborted) return;
      } finally {
        clearTimeout(timer);
      }
      lost();
      await new Promise(done => setTimeout(done, AGAIN_MS));
    }
  };
  run();
  return () => stop.abort();
}

/** Yield each event of a response's body as `{kind, data, id}`. Call `heard` whenever anything arrives. */
async function* read(body, heard) {
  const decoder = new TextDecoder();
  const reader = body.getReader();
  let text = "";
  for (let {done, value} = await reader.read(); !done; {done, value} = await reader.read()) {
    heard();
    text += decoder.decode(value, {stream: true});
    const events = text.split("\n\n");
    text = events.pop();
    yield* events.map(parse);
  }
}

function parse(text) {
  const event = {};
  for (const line of text.split("\n")) {
    const colon = line.indexOf(":");
    if (colon > 0) event[line.slice(0, colon)] = line.slice(colon + 1).trimStart();
  }
  return {kind: event.event, data: event.data, id: event.id};
}
