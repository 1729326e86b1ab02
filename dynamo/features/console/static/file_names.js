// Names of files and folders. A name is any text, and a slash in it has no meaning to the store.
// The pages show the part of a name up to a slash as a folder.
import {html} from "./vendor/lit-html.js";

/** Invisible and bidirectional control characters. */
const HIDDEN = /[\u0000-\u001f\u007f-\u009f\u00ad\u061c\u200b\u200e\u200f\u2028-\u202e\u2060-\u206f\ufeff]/g;

const SIGNS = {"\n": "↵", "\t": "⇥"};

/**
 * Make hidden characters and leading or trailing spaces visible, so that different names look
 * different.
 */
export function readable(name) {
  return withSigns(name).replace(/^ | $/g, "␣");
}

/** Replace hidden characters with visible symbols, such as ↵ for a newline. */
export function withSigns(name) {
  const code = hidden => hidden.charCodeAt(0).toString(16).toUpperCase().padStart(4, "0");
  return name.replace(HIDDEN, hidden => SIGNS[hidden] ?? `[U+${code(hidden)}]`);
}

/** Undo `withSigns(original)` in a text that the user has edited. A field would drop line breaks. */
export function withoutSigns(text, original) {
  if (text === withSigns(original)) return original;
  return (original.match(HIDDEN) ?? []).reduce((name, hidden) => name.replaceAll(withSigns(hidden), hidden), text);
}

/** The number of trailing characters that are never elided. Names often differ only there. */
const END_LETTERS = 16;
const letters = new Intl.Segmenter();

/** Return a readable name for one line. If it does not fit, its middle is left out. */
export function oneLine(name) {
  const cut = name.length > END_LETTERS ? [...letters.segment(name)].at(-END_LETTERS)?.index ?? 0 : 0;
  if (cut < 4) return html`<bdi class="cut" title=${name}>${name}</bdi>`;
  return html`<bdi class="one-line" title=${name}><span class="cut">${name.slice(0, cut)}</span><span class="end">${name.slice(cut)}</span></bdi>`;
}

/** Return the folder that lists a file: its name up to the last slash. */
export function folderOf(key) {
  return key.slice(0, key.lastIndexOf("/") + 1);
}

/** Return the folder that lists a file or a folder. */
export const parentOf = name => folderOf(name.replace(/\/$/, ""));

export const NO_DOTS = "Dots do not stand for a folder here. Type the whole name.";

/** Return true if a name has a part "." or "..", other than those of the `folder` in which it begins. */
export const addsDots = (name, folder) => /(^|\/)\.\.?(\/|$)/.test(name.startsWith(folder) ? name.slice(folder.length) : name);

/** Return a file's or folder's name as the list of `folder` shows it. */
export function shortName(name, folder) {
  const rest = name.slice(folder.length).replace(/\/$/, "");
  if (rest) return readable(rest);
  return name === folder ? `${readable(name)} (a file named like its folder)` : "(empty name)";
}

/** Return the name under which a browser saves a file. */
export function nameOnDisk(key) {
  return withSigns(key.split("/").findLast(Boolean) ?? "file");
}

/** Return the console's address of a bucket, a folder (it ends with a slash) or a file. */
export function linkTo(bucket, name = "", isFile = false) {
  let parts = name.split("/");
  // The address of a file must not end with a slash, so the last slash of its name is escaped.
  if (isFile && name.endsWith("/")) parts = [...parts.slice(0, -2), `${parts.at(-2)}/`];
  return ["#/files", ...[bucket, ...parts].map(encodeURIComponent)].join("/");
}

/** Parse the decoded segments of a URL built by `linkTo`. */
export function readLink([bucket = "", ...parts]) {
  const name = parts.join("/");
  const isFile = Boolean(parts.at(-1));
  return {bucket, folder: folderOf(name), key: isFile ? name : null};
}

/** Return `folder` and its ancestors, outermost first. */
export function foldersTo(folder) {
  const found = [];
  for (let end = folder.indexOf("/"); end >= 0; end = folder.indexOf("/", end + 1)) {
    found.push(folder.slice(0, end + 1));
  }
  return found;
}

/** Quote a string for a shell. */
export function quoted(text) {
  return `'${text.replaceAll("'", "'\\''")}'`;
}
