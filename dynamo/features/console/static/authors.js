// Shows who wrote or deleted a version of a file.
import {html, nothing} from "./vendor/lit-html.js";
import {readable} from "./file_names.js";

const KINDS = {nobody: "a client without a key", lifecycle: "a lifecycle rule", mirror: "a mirror"};

/** Return words such as "by app", or nothing if the author is not known. Two keys may have one name, so `withId` adds the id. */
export function byAuthor(author, withId = true) {
  if (!author) return nothing;
  const {kind, key, name} = author;
  const id = withId && name && name !== key ? html` (<bdi>${readable(key)}</bdi>)` : nothing;
  const named = key ? html`<bdi title=${key}>${readable(name || key)}</bdi>${id}` : nothing;
  return kind === "key" ? html`by ${named}` : html`by ${KINDS[kind] ?? kind}${key ? html`, with ${named}` : nothing}`;
}
