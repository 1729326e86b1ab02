// The dialogs that add, edit and remove a bucket's mirrors. To add a mirror that exists is to edit it.
import {html, nothing} from "./vendor/lit-html.js";
import {get, pathOf, post, send} from "./api.js";
import {openDialog} from "./dialog.js";
import {readable} from "./file_names.js";
import {filesOf} from "./rule_dialogs.js";
import {managesCluster} from "./session.js";
import {nothingToDo, openSetting} from "./setting_dialog.js";
import {authority, field, filled, options, orUnregister} from "./target_dialogs.js";

/**
 * @typedef {object} Mirror
 * @property {string} id
 * @property {string} bucket
 * @property {string} remote
 * @property {string | null} url With the target bucket.
 * @property {string} prefix
 * @property {boolean} deletes
 * @property {boolean} markers
 * @property {boolean} enabled
 */
/** @typedef {{name: string, url: string, key_id: string | null, only_for: string | null}} Remote */
/** @typedef {import("./setting_dialog.js").Fields} Fields */

const DELETES = [["all", "Delete their copies too"], ["markers", "Copy delete markers, but keep deleted versions"], ["none", "Keep their copies"]];
/** @type {Record<string, boolean | string>} */
const API_DELETES = {all: true, markers: "markers", none: false};
const DELETES_MORE = {kind: "deletes_sooner", message: "From now on, a file that is deleted here is also deleted or hidden in the other store."};

/** @param {Mirror} mirror */
const deletesOf = ({deletes, markers}) => (deletes ? "all" : markers ? "markers" : "none");
/** @param {Mirror} mirror */
const targetOf = ({url}) => url?.split("/").at(-1) ?? "";
/**
 * Return true if an address is the store of a mirror. One with a path is not, and the node refuses it.
 * @param {string | undefined} address
 * @param {Mirror} mirror
 */
const isStoreOf = (address, {url}) => url !== null && URL.parse(address?.trim() ?? "")?.href === URL.parse("/", url)?.href;

/**
 * @param {string} name
 * @returns {Promise<Mirror[]>}
 */
export const readMirrors = async name => /** @type {Mirror[]} */ ((await get("v1/mirrors")).mirrors).filter(({bucket}) => bucket === name);

/** @param {string} name */
async function readWithRemotes(name) {
  const [mirrors, {remotes}] = await Promise.all([readMirrors(name), managesCluster() ? get("v1/remotes") : {remotes: []}]);
  return {mirrors, remotes};
}

/**
 * Return the mirror that the fields name, and the most similar one, whose values the form starts from.
 * @param {Mirror[]} mirrors
 * @param {Fields} fields
 */
function findMirror(mirrors, {url, remote, there = "", prefix = ""}) {
  const inStore = mirrors.filter(each => (remote === undefined ? isStoreOf(url, each) : each.remote === remote.trim()));
  const inBucket = inStore.filter(each => targetOf(each) === (there.trim() || each.bucket));
  const existing = inBucket.find(each => each.prefix === prefix);
  return {existing, first: inStore[0], similar: inBucket[0]};
}

/** @param {Remote | undefined} remote */
function keyFields(remote) {
  if (remote && !remote.only_for) {
    return html`<p class="dim">Its key belongs to the shared remote <bdi>${remote.name}</bdi>. <code>dynamo remote add</code> changes it.</p>`;
  }
  return html`${field("Its access key", "key_id", {hint: remote?.key_id ? `unchanged: ${remote.key_id}` : ""})}
    ${field("Its secret", "secret", {type: "password", hint: remote?.key_id ? "unchanged" : ""})}`;
}

/**
 * @param {string} name
 * @param {() => unknown} changed
 * @param {string} [id] The mirror to edit. Without it, the user names a target.
 */
export function editMirror(name, changed, id) {
  const isAdmin = managesCluster();
  return openSetting(name, changed, {fields: ["mirrors", "remotes"], read: readWithRemotes}, state => {
    const {mirrors, remotes} = /** @type {{mirrors: Mirror[], remotes: Remote[]}} */ (state);
    const chosen = mirrors.find(mirror => mirror.id === id);
    if (id && !chosen) return nothingToDo("This mirror has been removed meanwhile.");
    if (chosen && !chosen.url) return nothingToDo(`The remote ${chosen.remote} is gone. “dynamo remote add” defines it again.`);
    /** @param {Fields} fields */
    const match = fields => {
      const found = chosen ? {existing: chosen, first: chosen, similar: chosen} : findMirror(mirrors, fields);
      return {...found, remote: remotes.find(remote => remote.name === found.existing?.remote)};
    };
    /** @type {(fields: Fields, isBusy: boolean) => unknown} */
    const form = (fields, isBusy) => {
      const {existing, first, similar, remote} = match(fields);
      const start = existing ?? similar;
      const isOff = existing && !existing.enabled;
      return html`${chosen ? describeMirror(chosen)
        : isAdmin ? field("S3 address of the other store", "url", {hint: "https://backup.example.com:9001", type: "url", isFirst: true})
          : html`${field("Name of a remote", "remote", {isFirst: true})}
            <p class="dim">The administrator defines remotes with <code>dynamo remote add</code>. With the admin token you can give an address here.</p>`}
        ${isAdmin ? keyFields(remote) : nothing}
        ${chosen ? nothing : html`${field("Target bucket", "there", {hint: readable(name), value: first && targetOf(first)})}
          ${field("Only names that begin with", "prefix", {hint: "any", value: similar?.prefix})}`}
        ${isOff ? html`<label class="check"><input type="checkbox" name="resumes"> Switch this mirror on again</label>` : nothing}
        ${isOff && !fields.resumes ? nothing
          : html`<label>If files are deleted here <select name="deletes">${options(DELETES, start ? deletesOf(start) : "all")}</select></label>`}
        ${isAdmin && (!remote || remote.only_for) ? html`<details><summary>Region and certificate</summary>
          ${field("Region, if the store does not report it", "region")}${authority()}</details>` : nothing}
        <p class=${existing && !chosen ? "notice" : "dim"} role="status">${isBusy ? "Trying the other store…"
          : existing ? `${chosen ? "" : "This mirror exists, so you are editing it. "}Empty fields keep their values.`
            : html`${filesOf(fields.prefix ?? "")} are copied, and from now on each change.`}</p>
        ${similar && !existing ? html`<p class="notice">This adds a second mirror to that bucket. The first stays until you remove it:</p>${describeMirror(similar)}` : nothing}`;
    };
    /** @type {(fields: Fields, editor: import("./setting_dialog.js").Editor) => Promise<void>} */
    const save = async (fields, editor) => {
      const {existing, remote} = match(fields);
      const {url = "", there = "", deletes, resumes, key_id, secret, region, ca} = fields;
      const [target, prefix] = existing ? [targetOf(existing), existing.prefix] : [there.trim() || name, fields.prefix];
      const access = {...filled({key_id: key_id || (secret && remote?.key_id), secret, region, ca}), only_for: `${name}/${target}`, prefix};
      /** @param {string} remoteName */
      const store = remoteName => post(`${pathOf(name)}/mirrors`, {remote: remoteName, bucket: target, prefix, deletes: API_DELETES[deletes ?? ""]});
      if (existing) {
        const rankOf = (/** @type {string | undefined} */ value) => DELETES.findIndex(([each]) => each === value);
        if (deletes && rankOf(deletes) < rankOf(deletesOf(existing))) await editor.confirm([DELETES_MORE]);
        if (remote && (key_id || secret || region || ca)) await post(`v1/remotes/${encodeURIComponent(remote.name)}`, {...access, url: remote.url}, "PUT");
        if (resumes || (deletes && deletes !== deletesOf(existing))) await store(existing.remote);
      } else if (isAdmin) {
        const made = await post("v1/remotes", {...access, url: url.trim().replace(/\/$/, "")});
        tellLimits(await orUnregister(store(made.name), "remotes", made.name, remotes.map(each => each.name)));
      } else {
        tellLimits(await store(fields.remote?.trim() ?? ""));
      }
    };
    return {
      title: chosen ? "Edit the mirror" : "Add a mirror",
      button: chosen ? "Save" : "Save the mirror",
      form,
      save,
    };
  });
}

/** @param {Mirror} mirror */
const describeMirror = ({url, remote, prefix}) =>
  html`<p class="wrap">${filesOf(prefix)} are copied to <bdi>${readable(url ?? remote)}</bdi>.</p>`;

/**
 * Show the limitations of a new mirror's target.
 * @param {{limits: string[], loses_versions: boolean}} added
 */
function tellLimits({limits, loses_versions: losesVersions}) {
  const texts = limits.length ? limits : losesVersions ? ["That bucket keeps no versions, so it gets only the current ones."] : [];
  // Let the previous dialog close and return the focus first.
  if (texts.length) setTimeout(() => openDialog({title: "The mirror is added", content: () => texts.map(text => html`<p>${text}</p>`)}));
}

/**
 * @param {string} name
 * @param {() => unknown} changed
 * @param {string} id
 */
export function removeMirror(name, changed, id) {
  const read = async () => ({mirror: (await readMirrors(name)).find(mirror => mirror.id === id)});
  return openSetting(name, changed, {fields: ["mirror"], read}, ({mirror}) => (mirror ? {
    title: "Remove the mirror?",
    button: "Remove mirror",
    isDangerous: true,
    form: () => html`${describeMirror(mirror)}<p>Changes will no longer be copied. The copies there stay as they are.</p>
      <p>If that store also mirrors to this bucket, it still copies its writes and deletes here, until you remove that mirror there.</p>`,
    save: () => send("DELETE", `${pathOf(name)}/mirrors/${encodeURIComponent(id)}`),
  } : nothingToDo("This mirror has been removed meanwhile.")));
}
