// Opens the dialog of a bucket's setting on its present value, and saves only while that value holds.
import {html, nothing} from "./vendor/lit-html.js";
import {openChange} from "./actions.js";
import {get, pathOf} from "./api.js";
import {bucketEditor, getSettings} from "./change_warnings.js";

/** @typedef {Record<string, any>} Bucket The properties and settings of a bucket, as `/v1` reports them. */
/** @typedef {Record<string, string>} Fields */
/** @typedef {ReturnType<typeof bucketEditor>} Editor */

/**
 * @typedef {object} SettingForm
 * @property {unknown} title
 * @property {(fields: Fields, isBusy: boolean) => unknown} [form]
 * @property {(fields: Fields) => unknown} [effect] Says what the change does to existing files.
 * @property {(fields: Fields, editor: Editor) => unknown} [save] Sends only what differs. Absent if there is nothing to do.
 * @property {string} [button]
 * @property {boolean} [isDangerous]
 * @property {boolean} [isWide]
 */

/**
 * Return the properties of a bucket, with all settings that the user may read.
 * @param {string} name
 * @returns {Promise<Bucket>}
 */
export async function readBucket(name) {
  const [properties, settings] = await Promise.all([get(pathOf(name)), getSettings(name, "readable")]);
  return {...properties, ...settings};
}

/**
 * Open the dialog that `describe` returns for the present bucket.
 * @param {string} name
 * @param {() => unknown} changed Reloads the page.
 * @param {object} source
 * @param {string[]} source.fields The fields of the bucket that the change depends on.
 * @param {(name: string) => Promise<Bucket>} [source.read]
 * @param {(bucket: Bucket) => SettingForm} describe
 */
export function openSetting(name, changed, {fields: watched, read = readBucket}, describe) {
  /** @type {Bucket} */
  let bucket;
  let hasReloaded = false;
  const readWatched = async () => {
    bucket = await read(name);
    // A bucket that was deleted and created again differs in `created`.
    return ["created", ...watched].map(field => bucket[field]);
  };
  return openChange(readWatched, () => {
    const {form, effect, save, button = "Save", ...more} = describe(bucket);
    /** @param {{fields: Fields, isBusy: boolean}} state */
    const content = ({fields, isBusy}) => html`${form?.(fields, isBusy)}
      ${effect ? html`<div class="effect" role="status"><b>Effect on existing files</b><p>${effect(fields)}</p></div>` : nothing}`;
    /** @type {(fields: Fields, requireUnchanged: () => Promise<void>) => Promise<void>} */
    const act = async (fields, requireUnchanged) => {
      try {
        await save?.(fields, bucketEditor(name, requireUnchanged));
      } finally {
        hasReloaded = true;
        changed();
      }
    };
    return {...more, content, closed: () => hasReloaded || changed(), ...(save && {button, act})};
  });
}

/**
 * Return the dialog for a change that somebody else has made already.
 * @param {string} text
 * @returns {SettingForm}
 */
export const nothingToDo = text => ({title: "Nothing to change", form: () => html`<p>${text}</p>`});
