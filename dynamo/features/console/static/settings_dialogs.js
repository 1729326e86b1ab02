// The dialogs that change a bucket's settings. Each explains its effect on existing files, and
// takes the bucket's name and a function that reloads the page.
import {html, nothing} from "./vendor/lit-html.js";
import {get, pathOf, post} from "./api.js";
import {properties, propertyFields} from "./bucket_properties.js";
import {getSettings} from "./change_warnings.js";
import {choice} from "./dialog.js";
import {readable} from "./file_names.js";
import {count, days, duration, size} from "./format.js";
import {exactSize, guessBytes, sizeText, wholeField, wholeOf} from "./number_fields.js";
import {isUnedited, policyField, policyText} from "./policy_text.js";
import {modeChoices} from "./retention_fields.js";
import {session} from "./session.js";
import {nothingToDo, openSetting} from "./setting_dialog.js";

const PAUSE_MS = 300;

/** The kinds of public access, each with its name and what it means. */
export const OPEN = {
  "": ["Only keys", "Reading a file requires an access key or a presigned URL."],
  read: ["Anybody with the address of a file", "Whoever knows or guesses the name of a file can read it."],
  list: ["Anybody", "Whoever reaches a node can list and read all files."],
};
/** The choices for the minimum file age for erasure coding, in seconds. */
const AGES = [0, 3600, 86400, 7 * 86400, 30 * 86400];

/** Describe when a period removes old versions, such as "after 30 days, except the newest 2 of each file". */
export const periodWords = (period, kept) => `after ${days(period)}${kept ? `, except the newest ${count(kept)} of each file` : ""}`;

/** Return the lifecycle rules that remove old versions, apart from the bucket's own period. */
export const otherPeriods = ({lifecycle, other_rules: ids}) => (lifecycle?.Rules ?? [])
  .filter(rule => ids.includes(rule.ID) && rule.Status === "Enabled" && rule.NoncurrentVersionExpiration)
  .map(({ID: id, Prefix: prefix, Filter: filter = {}, NoncurrentVersionExpiration: action}) => ({
    id, days: action.NoncurrentDays ?? 1, kept: action.NewerNoncurrentVersions ?? 0, isForAll: !prefix && !Object.values(filter).some(Boolean)}));

export const describeOtherPeriods = bucket => otherPeriods(bucket).map(rule =>
  `The lifecycle rule “${readable(rule.id)}” removes ${rule.isForAll ? "" : "some "}old versions ${periodWords(rule.days, rule.kept)}.`).join(" ");

/**
 * Switch on versioning in a bucket with siblings. The node requires that they are discarded first, so
 * all else is checked before that.
 */
async function convertAndVersion(change, {confirm, settings, properties: route}) {
  // To pause what is off changes nothing, but needs the same permission, and passes while there are siblings.
  const ofRule = (await settings.check({...change, versioning: "paused"})).filter(({kind}) => kind !== "no_effect");
  const warnings = [...await route.check({conflicts: "latest"}), ...ofRule];
  await confirm(warnings);
  await route.send({conflicts: "latest"}, warnings);
  await settings.send(change, warnings).catch(error => {
    throw new Error(`The last write now wins, but old versions may still be off. Try again. ${error.message}`);
  });
}

export const versioning = (name, changed) => openSetting(name, changed, {fields: ["versioning", "lifecycle", "conflicts", "locks"]}, bucket => {
  const {versioning: state, old_versions: old, conflicts, locks} = bucket;
  const canReadRule = old !== undefined;
  const first = {state: state === "off" ? "on" : state, days: old?.days ?? (state === "off" ? 30 : ""), kept: old?.kept};
  return {
    title: "Old versions",
    button: state === "off" ? "Switch on" : "Save",
    form: fields => html`
      ${choice("state", "on", first.state, "Keep old versions", "What is replaced or deleted can be restored. Old versions use disk space.")}
      ${state === "off" || locks ? nothing : choice("state", "paused", first.state, "Pause", "New writes are lost permanently when they are replaced or deleted.")}
      ${canReadRule ? html`<label>Remove an old version after this many days ${wholeField("days", first.days, "never")}</label>
        ${fields.days ?? first.days ? html`<label>But always keep this many old versions of each file ${wholeField("kept", first.kept, "none")}</label>` : nothing}` : nothing}
      ${otherPeriods(bucket).length ? html`<p class="warn wrap">${describeOtherPeriods(bucket)} The earliest rule wins.</p>` : nothing}`,
    effect: fields => [
      state === "off" ? "Each file becomes its own first version. What was deleted before does not come back." : "The files stay as they are.",
      fields.state === "paused" ? "The next change of a file also replaces the version that it had before versioning was on." : "",
      state !== "off" && wholeOf(fields.days) ? `Versions that were replaced or deleted more than ${days(wholeOf(fields.days))} ago are removed permanently within hours.` : "",
      conflicts === "latest" ? "" : "If a file has siblings, only the newest is kept.",
      state === "off" ? "Later you can pause versioning, but not undo it." : "",
    ].join(" "),
    save: (fields, editor) => {
      const rule = fields.days ? {days: wholeOf(fields.days), kept: wholeOf(fields.kept)} : null;
      // Each of the two has its own permission, so only what changes is sent.
      const isNewRule = canReadRule && (rule?.days !== old?.days || (rule?.kept ?? null) !== (old?.kept ?? null));
      const change = {...(fields.state !== state && {versioning: fields.state}), ...(isNewRule && {old_versions: rule})};
      return change.versioning === "on" && conflicts !== "latest" ? convertAndVersion(change, editor) : editor.putSettings(change);
    },
  };
});

export const objectLock = (name, changed) => openSetting(name, changed, {fields: ["locks", "default_retention", "versioning"]}, bucket => {
  const {locks, default_retention: old} = bucket;
  const first = old?.mode ?? "";
  const unitOption = unit => html`<option ?selected=${Boolean(old?.[unit])}>${unit}</option>`;
  return {
    title: "Object lock",
    button: locks ? "Save" : "Switch on",
    form: ({mode = first}) => html`<p>Choose the retention that each new version gets, unless its upload names another.</p>
      ${choice("mode", "", first, "No default retention", "Programs and people lock single versions.")}
      ${modeChoices(first)}
      ${mode ? html`<div class="period-fields"><label>Keep each version for ${wholeField("period", old?.days ?? old?.years, "", true)}</label>
        <select name="unit" aria-label="Unit">${["days", "years"].map(unitOption)}</select></div>` : nothing}`,
    effect: () => (locks ? "They keep the retention that they have."
      : "They are not locked until you give them a retention or a legal hold. Object lock and versioning stay on permanently."),
    save: ({mode, period, unit}, editor) => (locks && mode === first && (!mode || wholeOf(period) === old[unit])) || editor.putSettings({
      ...(!locks && bucket.versioning !== "on" && {versioning: "on"}), locks: true, default_retention: mode ? {mode, [unit]: wholeOf(period)} : null}),
  };
});

export function editPolicy(name, changed) {
  const example = {Effect: "Allow", Principal: {AWS: "KEY_ID"}, Action: "s3:GetObject", Resource: `arn:aws:s3:::${name}/*`};
  let first;
  return openSetting(name, changed, {fields: ["policy"]}, bucket => {
    first ??= bucket;
    return {
      title: html`Policy of <bdi>${readable(name)}</bdi>`,
      isWide: true,
      form: () => html`<p>An Allow adds to the grants. A Deny overrides them, also for the bucket's owner.</p>
        ${policyField("Bucket policy", bucket.policy, first.policy, example)}`,
      save: ({policy}, editor) => isUnedited(policy, bucket.policy) || editor.putSettings({policy}),
    };
  });
}

/** An owner whom the policy locks out may still remove it. */
const readPolicy = name => getSettings(name, "policy").catch(error => (error.code === "access_denied" ? {} : Promise.reject(error)));

export const removePolicy = (name, changed) => openSetting(name, changed, {fields: ["policy"], read: readPolicy}, ({policy}) => (
  policy === null ? nothingToDo("The bucket has no policy any more.") : {
    title: "Remove the bucket policy?",
    button: "Remove it",
    isDangerous: true,
    form: () => (policy ? policyText(policy) : nothing),
    effect: () => "Clients that only the policy admits lose their access, and its Deny statements no longer protect the files.",
    save: (_, editor) => editor.putSettings({policy: null}),
  }));

export const quota = (name, changed) => openSetting(name, changed, {fields: ["max_bytes"]}, bucket => {
  const first = bucket.max_bytes === null ? "" : exactSize(bucket.max_bytes);
  return {
    title: "Size limit",
    form: () => html`<label>Maximum total size, in GB or with a unit such as MB
        <input name="most" autocomplete="off" placeholder="no limit" autofocus value=${first}></label>
      <p class="dim">The size is counted every few seconds, so uploads in quick succession can exceed the limit.</p>`,
    effect: ({most = first}) => {
      if (!sizeText(most)) return "They are kept, and the bucket can grow until the disks are full.";
      const bytes = guessBytes(sizeText(most));
      if (bucket.bytes > bytes) return `None is deleted. They take ${size(bucket.bytes)}, which is more, so the bucket immediately rejects new files.`;
      const limit = Number.isNaN(bytes) ? "this size" : size(bytes);
      return `None is deleted. At ${limit} the bucket rejects new files.${bucket.versioning === "off" ? "" : " Old versions count too."}`;
    },
    save: ({most}, editor) => most === first || editor.changeProperties({max_bytes: sizeText(most)}),
  };
});

export const openness = (name, changed) => openSetting(name, changed, {fields: ["public", "policy", "acl_grants", "website"]}, bucket => {
  const first = bucket.public ?? "";
  const hasRules = bucket.policy !== null || bucket.acl_grants;
  return {
    title: "Who may read without a key",
    form: () => html`${Object.entries(OPEN).map(([value, [text, more]]) => choice("open", value, first, text, more))}
      ${hasRules ? html`<p class="warn">The bucket's policy and ACL still apply, and may allow more or less.</p>` : nothing}`,
    effect: ({open = first}) => (open ? `All of them become public immediately${bucket.versioning === "off" ? "" : ", also their old versions"}. This does not allow writing.`
      : `Their plain addresses ${bucket.website?.index ? "and the web site " : ""}need a key${hasRules ? ", unless the policy or an ACL admits clients without one" : ""}. Presigned URLs work until they expire.`),
    save: ({open}, editor) => open === first || editor.changeProperties({public: open || null}),
  };
});

export const website = (name, changed) => openSetting(name, changed, {fields: ["website", "anonymous_access"]}, ({website: site, anonymous_access: access}) => {
  const {index = "index.html", error = "", moved} = site ?? {};
  const first = moved ? "moved" : "on";
  const isPublic = session.client === "everybody" || access?.activities.read;
  const page = (label, field, value, more) => html`<label>${label}
    <input name=${field} value=${value} autocomplete="off" spellcheck="false" placeholder=${more} ?required=${field === "index"}></label>`;
  const effects = {
    moved: "They stay as they are.",
    on: `They stay as they are. ${isPublic ? "Visitors can read" : "Visitors get only"} those that are public.`,
    off: isPublic ? "This bucket is public, so its pages and scripts are still served under their full names, such as /index.html. To stop that, change “Public access” too."
      : "They stay as they are. Any that are public are still served under their full names.",
  };
  return {
    title: "Web site",
    button: site ? "Save" : "Switch on",
    form: ({state = first}) => html`
      ${moved ? choice("state", "moved", first, "Redirect all visitors", html`They are sent to <bdi>${readable(moved.host)}</bdi>.`) : nothing}
      ${choice("state", "on", first, "Serve the files as a site", `Its pages run their scripts, on a host name of their own.${moved ? " The redirect is removed." : ""}`)}
      ${site ? choice("state", "off", first, "Switch off", "Its redirects are removed too.") : nothing}
      ${state === "on" ? html`${page("Index document", "index", index, "index.html")}${page("Error document", "error", error, "none")}` : nothing}`,
    effect: ({state = first}) => effects[state],
    save: (fields, editor) => fields.state === "moved" || (site?.index && fields.index === index && fields.error === error)
      || editor.putSettings({website: fields.state === "on" ? {index: fields.index, error: fields.error} : null}),
  };
});

export const encryption = (name, changed, isWanted) => openSetting(name, changed, {fields: ["encryption"]}, ({encryption: isOn}) => (
  isOn === isWanted ? nothingToDo(`Encryption has been switched ${isOn ? "on" : "off"} meanwhile.`) : {
    title: isOn ? "Stop encrypting new files?" : "Encrypt new files?",
    button: isOn ? "Switch off" : "Switch on",
    form: () => (isOn ? nothing : html`<p>The nodes encrypt each new file with the cluster's key, and decrypt it for whoever may read it.
      Names and sizes are not encrypted. The cluster's secret protects the key. In a cluster without a secret, whoever has a whole disk can read the files.</p>`),
    effect: () => (isOn ? "Those that are encrypted stay encrypted, and can be read as before."
      : "They stay as they are. To encrypt one, upload it again."),
    save: (_, editor) => editor.putSettings({encryption: isWanted}),
  }));

/** Describe the minimum file age for erasure coding. */
export const ageWords = seconds => (seconds ? `when they are ${{3600: "an hour", 86400: "a day"}[seconds] ?? duration(seconds)} old` : "immediately");

export async function code(name, changed) {
  const path = `${pathOf(name)}/code`;
  const dialog = await openSetting(name, changed, {fields: ["code", "after_s"], read: () => get(path)}, present => codeForm(present, path, () => dialog.draw()));
}

function codeForm(present, path, draw) {
  const first = {state: "on", code: present.code === "off" ? "4+2" : present.code, after: present.after_s};
  const wanted = fields => (fields.state === "on" ? fields.code.replaceAll(" ", "") : "off");
  /**
   * The node's assessment of the scheme in the form. A rejection for lack of space also sets
   * `needsForce`.
   */
  let trial = {code: null};
  const look = async mine => {
    if (mine !== trial) return;
    const asked = get(`${path}?${new URLSearchParams({code: mine.code})}`);
    Object.assign(mine, await asked.then(told => ({told, needsForce: told.needs_force && told.code !== present.code}), error => ({error})));
    draw();
  };
  const form = given => {
    const fields = {...first, ...given};
    if (wanted(fields) !== trial.code) setTimeout(look, trial.code === null ? 0 : PAUSE_MS, (trial = {code: wanted(fields)}));
    const isOff = fields.state === "off";
    return html`${choice("state", "on", "on", "Erasure-code large files", "Files above 1 MiB use less disk space. Clients are not affected.")}
      ${present.code === "off" ? nothing : choice("state", "off", "on", "Keep full replicas", "They are rebuilt faster, and more of them survive a disaster.")}
      <label ?hidden=${isOff}>Scheme, as K+M: a file is split into K fragments, and M nodes may be lost
        <input name="code" value=${first.code} autocomplete="off" spellcheck="false"></label>
      <label ?hidden=${isOff}>Convert files <select name="after">${[...new Set([...AGES, first.after])].sort((a, b) => a - b).map(age =>
        html`<option value=${age} ?selected=${age === first.after}>${ageWords(age)}</option>`)}</select></label>
      <div class="effect trial" role="status"><b>On this cluster</b>
        <p class=${trial.error || trial.told?.needs_force ? "warn" : ""}>${trial.told?.says ?? trial.error?.message ?? "Loading…"}</p></div>
      ${trial.needsForce ? html`<label class="choice"><input type="checkbox" name="force"><span><b>I accept the risk</b></span></label>` : nothing}`;
  };
  const effect = ({state}) => {
    if (state === "off") return `They get their full replicas back in the background, which takes about ${size(Math.max(present.saved_bytes, 0))} more on the disks.`;
    if (trial.told?.in_use === "off") return "They keep or get full replicas until the cluster has enough nodes for erasure coding.";
    return "Large files are converted in the background, and keep their current redundancy until all fragments are safe. If more nodes are lost than the scheme tolerates, far more files are lost than with full replicas.";
  };
  const save = async fields => {
    if (wanted(fields) === present.code && Number(fields.after) === present.after_s) return;
    const change = {code: wanted(fields), force: Boolean(fields.force), ...(fields.state === "on" && {after_s: Number(fields.after)})};
    await post(path, change, "PUT").catch(error => {
      trial.needsForce ||= ["code_less_safe", "too_little_room"].includes(error.code);
      throw new Error(error.message.replace("ask again with force", "accept the risk above"));
    });
  };
  return {title: "Erasure coding", button: present.code === "off" ? "Switch on" : "Save", form, effect, save};
}

export const copies = (name, changed) => openSetting(name, changed, {fields: ["n", "r", "w", "conflicts", "quorum"]}, bucket => ({
  title: "Replicas",
  form: () => propertyFields(bucket),
  effect: ({conflicts = bucket.conflicts}) => `If you change the replication factor, replicas are added or removed in the background.${
    conflicts === "latest" && bucket.conflicts !== "latest" ? " If a file has siblings, only the newest is kept." : ""}`,
  save: (fields, editor) => editor.changeProperties(properties(bucket, fields)),
}));
