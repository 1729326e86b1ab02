// The dialog that deletes one version of a file for good.
import {html} from "./vendor/lit-html.js";
import {openChange} from "./actions.js";
import {get, pathOf, send} from "./api.js";
import {readable} from "./file_names.js";
import {codeOf} from "./file_state.js";
import {exactTime, time} from "./format.js";

/**
 * @typedef {object} Version
 * @property {string} id
 * @property {string} modified
 * @property {boolean} latest
 * @property {boolean} deleted
 * @property {string | null} etag
 * @property {{retention?: {mode: string, until: string} | null, legal_hold?: boolean}} [locks]
 */

/**
 * Return a file's versions, at least up to the one after `id`.
 * @param {string} bucket
 * @param {string} key
 * @param {string} id
 */
async function readVersions(bucket, key, id) {
  /** @type {Version[]} */
  const versions = [];
  try {
    for (let after = ""; after !== null && !versions.slice(0, -1).some(version => version.id === id);) {
      const page = await get(`${pathOf(bucket, key, "versions")}?${new URLSearchParams({start_after: after})}`);
      versions.push(...page.versions);
      after = page.next;
    }
  } catch (error) {
    if (codeOf(error) !== "no_such_file") throw error;
  }
  return versions;
}

/**
 * Return what happens to the file if a version is deleted.
 * @param {Version} version
 * @param {Version[]} others
 */
function describeDeletion(version, others) {
  const [previous] = others;
  if (!previous) return "The file has no other version, so nothing of it remains.";
  if (!version.deleted && others.every(other => other.deleted)) return "No other version has content, so the file cannot be restored afterwards.";
  if (!version.latest) return "The other versions stay as they are.";
  return previous.deleted ? "The file then counts as deleted, as it did before." : `The version of ${time(previous.modified)} becomes the current one.`;
}

/**
 * Return why a version is locked, or "" if the user may not see it.
 * @param {Version | undefined} version
 */
function describeRefusal(version) {
  const {retention, legal_hold: isHeld} = version?.locks ?? {};
  return [isHeld && "It has a legal hold, which must be removed first.",
    retention && `Its ${retention.mode.toLowerCase()} retention lasts until ${exactTime(retention.until)}.`].filter(Boolean).join(" ");
}

/**
 * Delete a version after confirmation.
 * @param {string} bucket
 * @param {string} key
 * @param {Version} shown
 * @param {(text: string) => void} deleted Gets a sentence for the user.
 */
export function askToDeleteVersion(bucket, key, shown, deleted) {
  const {id} = shown;
  const read = async () => {
    const versions = await readVersions(bucket, key, id);
    const version = versions.find(each => each.id === id);
    if (!version) return null;
    const others = versions.filter(each => each !== version);
    const what = `${version.deleted ? "delete marker" : "version"} of ${time(version.modified)}`;
    // A write may replace the version "null", which keeps its id.
    return {what, etag: version.etag, isOld: !version.latest, heir: version.latest && others[0]?.id, effect: describeDeletion(version, others)};
  };
  return openChange(read, state => (state ? {
    title: `Delete the ${state.what} for good?`,
    button: "Delete for good",
    isDangerous: true,
    content: () => html`<p class="wrap"><bdi>${readable(key)}</bdi><br><code class="dim">${id}</code></p>
      <p>${state.effect} <b>This cannot be undone.</b></p>`,
    act: async () => {
      await deleteVersion(bucket, key, id, state.isOld);
      deleted(`Deleted the ${state.what}.`);
    },
  } : {
    title: "This version no longer exists",
    content: () => html`<p>The version of ${time(shown.modified)} has been deleted meanwhile.</p>`,
  }));
}

/**
 * @param {string} bucket
 * @param {string} key
 * @param {string} id
 * @param {boolean} isOld True to refuse the version if it has become the current one.
 */
async function deleteVersion(bucket, key, id, isOld) {
  try {
    await send("DELETE", `${pathOf(bucket, key, "versions")}?${new URLSearchParams({version: id, ...(isOld && {only_if_old: "true"})})}`);
  } catch (error) {
    if (codeOf(error) === "precondition_failed") {
      throw new Error("This version was not deleted, because the file no longer has a newer one that can be read.", {cause: error});
    }
    if (codeOf(error) !== "version_locked") throw error;
    const versions = await readVersions(bucket, key, id).catch(() => []);
    const reason = describeRefusal(versions.find(version => version.id === id));
    throw reason ? new Error(`This version is locked, and was not deleted. ${reason}`) : error;
  }
}
