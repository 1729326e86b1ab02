// The dialogs that change a bucket's settings. Each explains its effect on existing files, and
// takes the bucket and a function that reloads it.
import {html, nothing} from "./vendor/lit-html.js";
import {get, pathOf, post} from "./api.js";
import {properties, propertyFields} from "./bucket_properties.js";
import {changeProperties, editRules, putSettings} from "./change_warnings.js";
import {now} from "./cluster_state.js";
import {choice, openDialog} from "./dialog.js";
import {readable} from "./file_names.js";
import {days, duration, files, size} from "./format.js";
import {guessBytes, sizeText, wholeField, wholeOf} from "./number_fields.js";
import {policyField} from "./policy_text.js";
import {modeChoices} from "./retention_fields.js";

const GB = 1e9;
const DAY_MS = 86400000;
const PAUSE_MS = 300;

/** The kinds of public access, each with its name and what it means. */
export const OPEN = {
  "": ["Only keys", "Reading a file requires an access key or a presigned URL."],
  read: ["Anybody with the address of a file", "Whoever knows or guesses the name of a file can read it."],
  list: ["Anybody", "Whoever reaches a node can list and read all files."],
};
/** The choices for the minimum file age for erasure coding, in seconds. */
const AGES = [0, 3600, 86400, 7 * 86400, 30 * 86400];
const METHODS = {read: ["GET", "HEAD"], write: ["GET", "HEAD", "PUT", "POST"], all: ["GET", "HEAD", "PUT", "POST", "DELETE"]};

/** Open a dialog. `effect(fields)` says what `save(fields)` will do. `first` has the fields at the start. */
function ask(changed, {first = {}, form = () => nothing, effect, save, button = "Save", ...more}) {
  const content = ({fields}) => {
    const given = Object.keys(fields).length ? fields : first;
    return html`${form(given)}<div class="effect" role="status"><b>Effect on existing files</b><p>${effect(given)}</p></div>`;
  };
  return openDialog({...more, button, content, act: fields => save(fields).finally(changed)});
}

/** Describe the files that match a prefix. */
export const filesOf = prefix => (prefix ? html`Files that begin with “<bdi>${readable(prefix)}</bdi>”` : "All files");

export function versioning(bucket, changed) {
  const {versioning: state, old_versions: old, conflicts, locks} = bucket;
  const canReadRule = old !== undefined;
  const first = {state: "on", days: old?.days ?? (state === "off" ? 30 : ""), kept: old?.kept ?? ""};
  ask(changed, {
    title: "Old versions",
    first,
    form: fields => html`
      ${choice("state", "on", "on", "Keep old versions", "What is replaced or deleted can be restored. Old versions use disk space.")}
      ${state === "off" || locks ? nothing : choice("state", "paused", "on", "Pause", "New writes are lost permanently when they are replaced or deleted.")}
      ${canReadRule ? html`<label>Remove an old version after this many days ${wholeField("days", first.days, "never")}</label>
      <label ?hidden=${!fields.days}>But always keep this many old versions of each file
        ${wholeField("kept", first.kept, "none")}</label>` : nothing}`,
    effect: fields => [
      state === "off" ? "Each file becomes its own first version. What was deleted before does not come back." : "The files stay as they are.",
      fields.state === "paused" ? "The next change of a file also replaces the version that it had before versioning was on." : "",
      state !== "off" && wholeOf(fields.days) ? `Versions that were replaced or deleted more than ${days(wholeOf(fields.days))} ago are removed permanently within hours.` : "",
      conflicts === "latest" ? "" : "If a file has siblings, only the newest is kept.",
      state === "off" ? "Later you can pause versioning, but not undo it." : "",
    ].join(" "),
    save: async fields => {
      if (fields.state === "on" && conflicts !== "latest") await changeProperties(bucket, {conflicts: "latest"});
      const rule = fields.days ? {days: wholeOf(fields.days), kept: wholeOf(fields.kept)} : null;
      // Each of the two has its own permission, so only what changes is sent.
      const isNewRule = canReadRule && (rule?.days !== old?.days || (rule?.kept ?? null) !== (old?.kept ?? null));
      await putSettings(bucket, {...((fields.state !== state || !isNewRule) && {versioning: fields.state}), ...(isNewRule && {old_versions: rule})});
    },
  });
}

export function objectLock(bucket, changed) {
  const {locks, default_retention: old} = bucket;
  const first = {mode: old?.mode ?? ""};
  const unitOption = unit => html`<option ?selected=${Boolean(old?.[unit])}>${unit}</option>`;
  ask(changed, {
    title: "Object lock",
    first,
    form: ({mode}) => html`<p>Choose the retention that each new version gets, unless its upload names another.</p>
      ${choice("mode", "", first.mode, "No default retention", "Programs and people lock single versions.")}
      ${modeChoices(first.mode)}
      ${mode ? html`<div class="period-fields"><label>Keep each version for ${wholeField("period", old?.days ?? old?.years, "", true)}</label>
        <select name="unit" aria-label="Unit">${["days", "years"].map(unitOption)}</select></div>` : nothing}`,
    effect: () => (locks ? "They keep the retention that they have."
      : "They are not locked until you give them a retention or a legal hold. Object lock and versioning stay on permanently."),
    save: ({mode, period, unit}) => putSettings(bucket, {
      ...(!locks && bucket.versioning !== "on" && {versioning: "on"}), locks: true, default_retention: mode ? {mode, [unit]: wholeOf(period)} : null}),
  });
}

export function editPolicy(bucket, changed) {
  const example = {Effect: "Allow", Principal: {AWS: "KEY_ID"}, Action: "s3:GetObject", Resource: `arn:aws:s3:::${bucket.name}/*`};
  openDialog({
    title: html`Policy of <bdi>${readable(bucket.name)}</bdi>`,
    button: "Save",
    isWide: true,
    content: () => html`<p>An Allow adds to the grants. A Deny overrides them, also for the bucket's owner.</p>
      ${policyField("Bucket policy", bucket.policy, example)}`,
    act: ({policy}) => putSettings(bucket, {policy}).finally(changed),
  });
}

export function removePolicy(bucket, changed) {
  ask(changed, {
    title: "Remove the bucket policy?",
    button: "Remove it",
    isDangerous: true,
    effect: () => "Clients that only the policy admits lose their access, and its Deny statements no longer protect the files.",
    save: () => putSettings(bucket, {policy: null}),
  });
}

export function addExpiry(bucket, changed) {
  const seen = {prefix: null, page: null};
  const look = async prefix => {
    if (prefix !== seen.prefix) return;
    // The admin token may not list files. The dialog then says what happens without a number.
    const page = await get(`${pathOf(bucket.name)}/objects?${new URLSearchParams({prefix})}`).catch(() => null);
    if (prefix === seen.prefix) seen.page = page;
    dialog.draw();
  };
  const effect = ({prefix = "", days: typed}) => {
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
    return `${which} ${bucket.versioning === "on" ? "They stay as old versions, and can be restored." : "This cannot be undone."}`;
  };
  const dialog = ask(changed, {
    title: "Delete files by their age",
    button: "Add the rule",
    isDangerous: bucket.versioning !== "on",
    form: () => html`<label>Files that begin with <input name="prefix" autofocus autocomplete="off" placeholder="all files"></label>
      <label>Delete them this many days after they were written ${wholeField("days", "", "", true)}</label>`,
    effect,
    save: fields => editRules(bucket, "expiry", rules => [...rules, {prefix: fields.prefix, days: wholeOf(fields.days)}]),
  });
}

/** Remove a rule from the setting `name` after confirmation. */
export function removeRule(bucket, name, rule, changed) {
  ask(changed, {
    title: "Remove this rule?",
    button: "Remove it",
    effect: () => (name === "expiry" ? "This rule deletes no more files. What it has deleted does not come back."
      : "They stay as they are. Scripts of that site cannot use them any more."),
    save: () => editRules(bucket, name, rules => rules.filter(each => JSON.stringify(each) !== JSON.stringify(rule))),
  });
}

export function quota(bucket, changed) {
  const first = {most: bucket.max_bytes === null ? "" : `${bucket.max_bytes / GB} GB`};
  const effect = ({most}) => {
    if (!sizeText(most)) return "They are kept, and the bucket can grow until the disks are full.";
    const bytes = guessBytes(sizeText(most));
    if (bucket.bytes > bytes) return `None is deleted. They take ${size(bucket.bytes)}, which is more, so the bucket immediately rejects new files.`;
    const limit = Number.isNaN(bytes) ? "this size" : size(bytes);
    return `None is deleted. At ${limit} the bucket rejects new files.${bucket.versioning === "off" ? "" : " Old versions count too."}`;
  };
  ask(changed, {
    title: "Size limit",
    first,
    form: () => html`<label>Maximum total size, in GB or with a unit such as MB
      <input name="most" autocomplete="off" placeholder="no limit" autofocus value=${first.most}></label>`,
    effect,
    save: ({most}) => changeProperties(bucket, {max_bytes: sizeText(most)}),
  });
}

export function openness(bucket, changed) {
  const first = {open: bucket.public ?? ""};
  const hasRules = bucket.policy !== null || bucket.acl_grants;
  ask(changed, {
    title: "Who may read without a key",
    first,
    form: () => html`${Object.entries(OPEN).map(([value, [text, more]]) => choice("open", value, first.open, text, more))}
      ${hasRules ? html`<p class="warn">The bucket's policy and ACL still apply, and may allow more or less.</p>` : nothing}`,
    effect: ({open}) => (open ? `All of them become public immediately${bucket.versioning === "off" ? "" : ", also their old versions"}. This does not allow writing.`
      : `Their plain addresses need a key${hasRules ? ", unless the policy or an ACL admits clients without one" : ""}. Presigned URLs work until they expire.`),
    save: ({open}) => changeProperties(bucket, {public: open || null}),
  });
}

export function website(bucket, changed) {
  const {index = "index.html", error = ""} = bucket.website ?? {};
  const page = (state, label, name, value, more) => html`<label ?hidden=${state === "off"}>${label}
    <input name=${name} value=${value} autocomplete="off" spellcheck="false" placeholder=${more} ?required=${name === "index"}></label>`;
  ask(changed, {
    title: "Web site",
    first: {state: "on"},
    form: ({state}) => html`${choice("state", "on", "on", "Serve the files as a site", "Its pages run their scripts, on a host name of their own.")}
      ${bucket.website ? choice("state", "off", "on", "Switch off", "Its redirects are removed too.") : nothing}
      ${page(state, "Index document", "index", index, "index.html")}
      ${page(state, "Error document", "error", error, "none")}`,
    effect: () => "They stay as they are. Visitors get only those that are public.",
    save: fields => putSettings(bucket, {website: fields.state === "on" ? {index: fields.index, error: fields.error} : null}),
  });
}

export function addSite(bucket, changed) {
  const save = async ({site, may}) => {
    // An Origin header has no path, so a rule with a path would never match.
    const origin = /^(\*$|https?:\/\/[^/\s?#]+)/.exec(site.trim().toLowerCase())?.[0];
    if (!origin) throw new Error("Write the site like https://example.com, or * for every site.");
    await editRules(bucket, "cors", rules => [...rules, {origins: [origin], methods: METHODS[may], headers: ["*"], exposed: ["ETag"]}]);
  };
  ask(changed, {
    title: "Allow another web site",
    button: "Allow it",
    form: () => html`<label>The site, or * for every site
        <input name="site" required autofocus autocomplete="off" spellcheck="false" placeholder="https://example.com"></label>
      <label>Its scripts may <select name="may"><option value="read">read files</option><option value="write">read and upload files</option>
        <option value="all">read, upload and delete files</option></select></label>`,
    effect: () => "They stay as they are. Where a key or a presigned URL is needed, the site needs one too.",
    save,
  });
}

export function encryption(bucket, changed) {
  const isOn = bucket.encryption;
  ask(changed, {
    title: isOn ? "Stop encrypting new files?" : "Encrypt new files?",
    button: isOn ? "Switch off" : "Switch on",
    form: () => (isOn ? nothing : html`<p>The nodes encrypt each new file with the cluster's key, and decrypt it for whoever may read it.
      Names and sizes are not encrypted. The cluster's secret protects the key. In a cluster without a secret, whoever has a whole disk can read the files.</p>`),
    effect: () => (isOn ? "Those that are encrypted stay encrypted, and can be read as before."
      : "They stay as they are. To encrypt one, upload it again."),
    save: () => putSettings(bucket, {encryption: !isOn}),
  });
}

/** Describe the minimum file age for erasure coding. */
export const ageWords = seconds => (seconds ? `when they are ${{3600: "an hour", 86400: "a day"}[seconds] ?? duration(seconds)} old` : "immediately");

export function code(bucket, changed) {
  const [present, path] = [bucket.code, `${pathOf(bucket.name)}/code`];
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
    dialog.draw();
  };
  const form = fields => {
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
    const change = {code: wanted(fields), force: Boolean(fields.force), ...(fields.state === "on" && {after_s: Number(fields.after)})};
    await post(path, change, "PUT").catch(error => {
      trial.needsForce ||= ["code_less_safe", "too_little_room"].includes(error.code);
      throw new Error(error.message.replace("ask again with force", "accept the risk above"));
    });
  };
  const dialog = ask(changed, {title: "Erasure coding", first, form, effect, save});
}

export function copies(bucket, changed) {
  ask(changed, {
    title: "Replicas",
    form: () => propertyFields(bucket),
    effect: ({conflicts = bucket.conflicts}) => `If you change the replication factor, replicas are added or removed in the background.${
      conflicts === "latest" && bucket.conflicts !== "latest" ? " If a file has siblings, only the newest is kept." : ""}`,
    save: fields => changeProperties(bucket, properties(bucket, fields)),
  });
}
