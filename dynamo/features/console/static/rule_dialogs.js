// The dialogs for a bucket's expiry rules and CORS rules. To add a rule that exists is to edit it.
import {html, nothing} from "./vendor/lit-html.js";
import {get, pathOf} from "./api.js";
import {now} from "./cluster_state.js";
import {readable} from "./file_names.js";
import {days, files, names} from "./format.js";
import {wholeField, wholeOf} from "./number_fields.js";
import {nothingToDo, openSetting} from "./setting_dialog.js";

/** @typedef {{prefix: string, days: number}} ExpiryRule */
/** @typedef {{origins: string[], methods: string[], id?: string}} CorsRule */
/** @typedef {import("./setting_dialog.js").Fields} Fields */

const DAY_MS = 86400000;
const PAUSE_MS = 300;
/** @type {Record<string, string[]>} */
const METHODS = {read: ["GET", "HEAD"], write: ["GET", "HEAD", "PUT", "POST"], all: ["GET", "HEAD", "PUT", "POST", "DELETE"]};

/**
 * Describe the files that match a prefix.
 * @param {string} prefix
 */
export const filesOf = prefix => (prefix ? html`Files that begin with “<bdi>${readable(prefix)}</bdi>”` : "All files");

/**
 * @param {string} name
 * @param {() => unknown} changed
 */
export async function addExpiry(name, changed) {
  /** @type {{prefix: string | null, page: {objects: {modified: string}[], next: string | null} | null}} */
  const seen = {prefix: null, page: null};
  /** @param {string} prefix */
  const look = async prefix => {
    if (prefix !== seen.prefix) return;
    // The admin token may not list files. The dialog then says what happens without a number.
    const page = await get(`${pathOf(name)}/objects?${new URLSearchParams({prefix})}`).catch(() => null);
    if (prefix === seen.prefix) seen.page = page;
    dialog.draw();
  };
  /** @type {(fields: Fields, isVersioned: boolean) => string} */
  const describeEffect = ({prefix = "", days: typed}, isVersioned) => {
    const age = wholeOf(typed);
    if (prefix !== seen.prefix) {
      Object.assign(seen, {prefix, page: null});
      setTimeout(look, PAUSE_MS, prefix);
    }
    if (!age) return "The rule applies to them too, based on when each was written.";
    const old = seen.page?.objects.filter(file => now() - Date.parse(file.modified) > age * DAY_MS).length;
    const isAll = seen.page?.next === null;
    const which = old ? `${isAll ? "" : "At least "}${files(old)} ${old === 1 ? "is" : "are"} older already, and will be deleted within hours.`
      : isAll ? "None is that old yet. Each is deleted when it is." : "Those that are older already will be deleted within hours.";
    return `${which} ${isVersioned ? "They stay as old versions, and can be restored." : "This cannot be undone."}`;
  };
  const dialog = await openSetting(name, changed, {fields: ["expiry", "versioning"]}, ({expiry, versioning}) => {
    const rules = /** @type {ExpiryRule[]} */ (expiry);
    /** @param {string} prefix */
    const daysFor = prefix => rules.filter(rule => rule.prefix === prefix).map(rule => rule.days).sort((a, b) => a - b)[0];
    return {
      title: "Delete files by their age",
      button: "Save the rule",
      isDangerous: versioning !== "on",
      form: ({prefix = ""}) => html`<label>Files that begin with <input name="prefix" autofocus autocomplete="off" placeholder="all files"></label>
        <label>Delete them this many days after they were written ${wholeField("days", daysFor(prefix), "", true)}</label>
        ${daysFor(prefix) ? html`<p class="notice">${filesOf(prefix)} are deleted after ${days(daysFor(prefix))} now. This replaces that rule.</p>` : nothing}`,
      effect: fields => describeEffect(fields, versioning === "on"),
      save: ({prefix = "", days: typed}, editor) => wholeOf(typed) === daysFor(prefix)
        || editor.putSettings({expiry: [...rules.filter(rule => rule.prefix !== prefix), {prefix, days: wholeOf(typed)}]}),
    };
  });
}

/**
 * Return an origin as browsers send it, or "" if the text has none. A rule matches only that spelling.
 * @param {string} text
 */
function originOf(text) {
  const [origin = ""] = /^(\*$|https?:\/\/[^/\s?#]+)/.exec(text.trim().toLowerCase()) ?? [];
  // No URL can have a wildcard, whether in its host or for its port.
  const [, address, anyPort = ""] = /^(.*?)(:\*)?$/.exec(origin) ?? [];
  const parsed = URL.parse(address?.replaceAll("*", "any--name") ?? "");
  return parsed ? parsed.origin.replaceAll("any--name", "*") + anyPort : origin === "*" ? origin : "";
}

/**
 * Return rules that allow an origin exactly these methods. Other origins and all other fields stay.
 * @param {CorsRule[]} rules
 * @param {string} origin
 * @param {string[]} methods
 */
function withMethods(rules, origin, methods) {
  const first = rules.find(rule => rule.origins.includes(origin));
  if (!first) return [...rules, {origins: [origin], methods, headers: ["*"], exposed: ["ETag"]}];
  return rules.flatMap(rule => {
    const others = rule.origins.filter(each => each !== origin);
    const edited = {...rule, origins: [origin], methods, ...(others.length > 0 && {id: undefined})};
    return [...(rule === first ? [edited] : []), ...(others.length ? [{...rule, origins: others}] : [])];
  });
}

/**
 * @param {string} name
 * @param {() => unknown} changed
 */
export const addSite = (name, changed) => openSetting(name, changed, {fields: ["cors"]}, ({cors}) => {
  const rules = /** @type {CorsRule[]} */ (cors);
  /** @param {string} site */
  const methodsOf = site => [...new Set(rules.filter(rule => rule.origins.includes(originOf(site))).flatMap(rule => rule.methods))];
  return {
    title: "Allow another web site",
    button: "Allow it",
    form: ({site = ""}) => html`<label>The site, or * for every site
        <input name="site" required autofocus autocomplete="off" spellcheck="false" placeholder="https://example.com"></label>
      <label>Its scripts may <select name="may">
        <option value="read">read files</option><option value="write">read and upload files</option>
        <option value="all">read, upload and delete files</option>
        ${methodsOf(site).length ? html`<option value="" selected>send ${names(methodsOf(site))}, as now</option>` : nothing}</select></label>
      ${methodsOf(site).length ? html`<p class="notice">This site has a rule already. Another choice changes that rule.</p>` : nothing}`,
    effect: () => "They stay as they are. Where a key or a presigned URL is needed, the site needs one too.",
    save: ({site = "", may = ""}, editor) => {
      if (!originOf(site)) throw new Error("Write the site like https://example.com, or * for every site.");
      const methods = METHODS[may];
      return methods && editor.putSettings({cors: withMethods(rules, originOf(site), methods)});
    },
  };
});

/**
 * Remove a rule after confirmation.
 * @param {string} name
 * @param {"expiry" | "cors"} setting
 * @param {object} rule
 * @param {unknown} words Describes the rule.
 * @param {() => unknown} changed
 */
export const removeRule = (name, setting, rule, words, changed) => openSetting(name, changed, {fields: [setting]}, bucket => {
  const others = /** @type {object[]} */ (bucket[setting]).filter(each => JSON.stringify(each) !== JSON.stringify(rule));
  if (others.length === bucket[setting].length) return nothingToDo("This rule has been changed or removed meanwhile.");
  return {
    title: "Remove this rule?",
    button: "Remove it",
    form: () => html`<p class="wrap">${words}</p>`,
    effect: () => (setting === "expiry" ? "This rule deletes no more files. What it has deleted does not come back."
      : "They stay as they are. Scripts of that site cannot use them any more, unless another rule allows it."),
    save: (_, editor) => editor.putSettings({[setting]: others}),
  };
});
