// The dialogs that delete files and folders. They ask again if the files or the bucket's versioning have changed,
// but only once for the contents of folders, to which an application may write all the time.
import {html, nothing} from "./vendor/lit-html.js";
import {openChange} from "./actions.js";
import {getIfAllowed, pathOf} from "./api.js";
import {redraw} from "./drawing.js";
import {ASKED_MAX, focusRowAfter, listing, readShownRows} from "./file_listing.js";
import {readable} from "./file_names.js";
import {readListedState, readState, stateOfListed} from "./file_state.js";
import {deleteAll, deletes, deleteRows} from "./file_tasks.js";
import {count, day, files, size} from "./format.js";

/** @import {FileState, ListedFile} from './file_state.js' */
/**
 * @typedef {object} Row
 * @property {string} name
 * @property {boolean} [isFolder]
 * @property {FileState} [seen] The state of a file.
 * @property {Contents | null} [contents] The files of a folder.
 */
/** @typedef {{listed: unknown[], hasMore: boolean}} Contents */

/** The number of names listed in the confirmation. */
const NAMES_SHOWN = 5;

/**
 * Return the sentence that says whether deleted files can be restored.
 * @param {string} bucket
 * @param {string} prefix
 */
async function readUndoText(bucket, prefix) {
  const told = await getIfAllowed(`${pathOf(bucket)}/deleted?${new URLSearchParams({prefix, scan_limit: "1"})}`);
  return told?.versioning === "on" ? "This bucket keeps old versions, so you can restore them afterwards." : "This cannot be undone.";
}

/**
 * Return the first page of all files with a prefix, or null: a key that may delete need not be allowed to list.
 * @param {string} bucket
 * @param {string} prefix
 * @returns {Promise<Contents | null>}
 */
async function readContents(bucket, prefix) {
  const told = await getIfAllowed(`${pathOf(bucket)}/objects?${new URLSearchParams({prefix, limit: `${ASKED_MAX}`})}`);
  return told && {listed: told.objects.map((/** @type {ListedFile} */ file) => [file.key, file.etag, file.versions]), hasMore: told.next !== null};
}

/** @param {Contents} contents */
const describeContents = ({listed, hasMore}) => `${hasMore ? "more than " : ""}${files(listed.length)}`;

/**
 * Return rows of the open folder as they are now.
 * @param {string} bucket
 * @param {Row[]} rows
 * @returns {Promise<Row[]>}
 */
async function readRows(bucket, rows) {
  /** @type {ListedFile[]} */
  const listed = rows.every(row => row.isFolder) ? [] : await readShownRows();
  return Promise.all(rows.map(async ({name, isFolder}, at) => {
    if (isFolder) return {name, isFolder, contents: at < NAMES_SHOWN ? await readContents(bucket, name) : null};
    const file = listed.find(({key}) => key === name);
    // New files may have pushed it off the page.
    return {name, seen: file ? stateOfListed(file) : await readListedState(bucket, name)};
  }));
}

/** @param {Row} row */
function describeRow({seen, contents}) {
  if (contents) return describeContents(contents);
  if (seen?.exists === false) return "deleted already";
  if (!seen?.exists) return "";
  return seen.etag ? `${size(seen.size)}, changed ${day(seen.modified)}` : "with all its siblings";
}

/**
 * Delete the selected files and folders of the open folder after confirmation.
 * @param {string} bucket
 * @param {Row[]} rows
 */
export const askToDeleteRows = (bucket, rows) => askToDelete(bucket, rows[0].name, () => readRows(bucket, rows), () => {});

/**
 * Delete one file after confirmation.
 * @param {string} bucket
 * @param {string} name
 * @param {() => void} started
 */
export const askToDeleteFile = (bucket, name, started) =>
  askToDelete(bucket, name, async () => [{name, seen: await readState(bucket, name)}], started);

/**
 * @param {string} bucket
 * @param {string} firstName
 * @param {() => Promise<Row[]>} read
 * @param {() => void} started
 */
function askToDelete(bucket, firstName, read, started) {
  return openChange(() => Promise.all([read(), readUndoText(bucket, firstName)]), ([rows, undoText]) => {
    const folders = rows.filter(row => row.isFolder).length;
    const rest = rows.length - NAMES_SHOWN;
    return {
      title: rows.length === 1 ? "Delete this?" : `Delete ${count(rows.length)} of them?`,
      button: "Delete",
      isDangerous: true,
      content: () => html`<ul>${rows.slice(0, NAMES_SHOWN).map(row => html`
          <li class="wrap"><bdi>${readable(row.name)}</bdi> <span class="dim">${describeRow(row)}</span></li>`)}
          ${rest > 0 ? html`<li class="dim">and ${count(rest)} more</li>` : nothing}</ul>
        ${folders ? html`<p>All files in ${folders === 1 ? "the folder" : "the folders"} are deleted too.</p>` : nothing}
        <p class="dim">${undoText}</p>`,
      act: () => {
        deleteRows(bucket, rows);
        forgetSelection();
        started();
        focusRowAfter(rows.map(row => row.name));
      },
    };
  }, ([rows, undoText]) => [rows.map(row => row.seen), undoText]);
}

/**
 * Delete all files with the prefix `folder + begin` after confirmation.
 * @param {string} bucket
 * @param {string} folder
 * @param {string} begin
 */
export function askToDeleteAll(bucket, folder, begin) {
  const prefix = folder + begin;
  return openChange(() => Promise.all([readContents(bucket, prefix), readUndoText(bucket, prefix)]), ([contents, undoText]) => ({
    title: begin ? "Delete all files with this prefix?" : folder ? "Delete the whole folder?" : "Delete all files of the bucket?",
    button: "Delete everything",
    isDangerous: true,
    isReady: (/** @type {Record<string, string>} */ {sure}) => Boolean(sure),
    content: () => html`<p class="wrap"><bdi>${readable(prefix || bucket)}</bdi> <span class="dim">${contents ? describeContents(contents) : ""}</span></p>
      <label class="check"><input type="checkbox" name="sure"> Delete all ${begin ? "these" : "its"} files, also those on other pages</label>
      <p class="dim">${undoText}</p>`,
    act: () => {
      deletes.add([deleteAll(bucket, prefix)]);
      forgetSelection();
    },
  }), ([, undoText]) => undoText);
}

function forgetSelection() {
  listing.news = null;
  listing.selected.clear();
  redraw();
}
