// The settings of a bucket. Each is a sentence, with a button that changes it.
import {html, nothing} from "./vendor/lit-html.js";
import {once} from "./actions.js";
import {get, pathOf} from "./api.js";
import {accessReport, migrationNotice, readAccess} from "./bucket_access.js";
import {showPermissions} from "./bucket_permissions.js";
import {s3Address} from "./client_examples.js";
import {askAgain, deliveriesOf} from "./deliveries.js";
import {keepFocus} from "./focus.js";
import {redraw} from "./drawing.js";
import {linkTo, readable} from "./file_names.js";
import {count, days, names, size} from "./format.js";
import {editMirror, readMirrors, removeMirror} from "./mirror_dialogs.js";
import {policyText} from "./policy_text.js";
import {MODES} from "./retention_fields.js";
import {addExpiry, addSite, filesOf, removeRule} from "./rule_dialogs.js";
import {owns, session} from "./session.js";
import {readBucket} from "./setting_dialog.js";
import * as change from "./settings_dialogs.js";
import {addWebhook, describeWebhookRule, readWebhooks, removeWebhook} from "./target_dialogs.js";

export const title = "Settings";
const FOLLOW_MS = 5000;

/** `bucket` combines the properties and the settings. It is null until loaded. */
let known = {name: null};

let timer = 0;

export function enter() {
  timer = setInterval(() => document.hidden || known.reads || read(), FOLLOW_MS);
  addEventListener("focus", read);
}

export function leave() {
  known = {name: null};
  clearInterval(timer);
  removeEventListener("focus", read);
}

const unlessDenied = error => (error.code === "access_denied" ? null : Promise.reject(error));

async function read() {
  const mine = known;
  if (mine.name === null) return;
  const number = (mine.latest += 1);
  mine.reads += 1;
  try {
    // A policy may deny the owner some parts. The other settings are still shown.
    const [bucket, webhooks, mirrors, code] = await Promise.all([readBucket(mine.name), readWebhooks(mine.name).catch(unlessDenied),
      readMirrors(mine.name).catch(unlessDenied), get(`${pathOf(mine.name)}/code`).catch(() => mine.bucket?.code ?? null)]);
    if (number !== mine.latest) return;
    Object.assign(mine, {bucket: {...bucket, code, webhooks, mirrors, access: mine.bucket?.access}, error: ""});
    redraw();
    // With many keys this takes a while, so the settings do not wait for it.
    const access = await readAccess(mine.name);
    if (number === mine.latest) mine.bucket.access = access;
  } catch (error) {
    if (number !== mine.latest) return;
    Object.assign(mine, {error: error.message, isDenied: error.code === "access_denied"});
    if (mine.isDenied || error.status === 404) mine.bucket = null;
  } finally {
    mine.reads -= 1;
    redraw();
  }
}

/** Reload the page after an action of the user. */
async function reload() {
  askAgain();
  await read();
  keepFocus();
}

/** Return the listener of a button that opens a dialog. */
const opens = (open, ...more) => once(() => open(known.name, reload, ...more));

export function show([name = ""]) {
  if (name !== known.name) {
    known = {name, bucket: null, error: "", latest: 0, reads: 0};
    read();
  }
  const {bucket, error, isDenied} = known;
  return html`<div class="files settings">
    <div class="row head"><h1 class="crumbs" tabindex="-1"><a href="#/files/">Files</a><span class="dim">/</span>
      <a href=${linkTo(name)}><bdi>${readable(name)}</bdi></a><span class="dim">/</span><b>Settings</b></h1></div>
    ${error ? html`<p class="notice bad" role="alert">${error} <button @click=${once(reload)}>Try again</button></p>` : nothing}
    ${error && isDenied && owns(name) ? html`<p class="empty">If the bucket's policy has locked you out, you can still remove it.<br>
      <button @click=${opens(change.removePolicy)}>Remove the policy…</button></p>` : nothing}
    ${bucket ? migrationNotice(bucket) : nothing}
    ${bucket ? html`<div class="card">${[versions, objectLock, expiry, quota, openness, policy, clients, website, sites, encryption, copies, erasureCode, webhooks, mirrors].map(part => showIfReadable(part, bucket))}</div>`
      : error ? nothing : html`<p class="card empty late dim" role="status">Loading the settings…</p>`}
  </div>`;
}

/** For the parts that need a permission: the field that shows it, the heading and the S3 action. */
const NEEDS = new Map([
  [versions, ["versioning", "Old versions", "GetBucketVersioning"]],
  [objectLock, ["locks", "Object lock", "GetBucketObjectLockConfiguration"]],
  [expiry, ["expiry", "Expiry", "GetLifecycleConfiguration"]],
  [website, ["website", "Web site", "GetBucketWebsite"]],
  [sites, ["cors", "Other web sites", "GetBucketCORS"]],
  [encryption, ["encryption", "Encryption", "GetEncryptionConfiguration"]],
]);

function showIfReadable(part, bucket) {
  const [field, name, action] = NEEDS.get(part) ?? [];
  if (!field || field in bucket) return part(bucket);
  return setting({name, state: "Not shown"}, explained(`Reading this setting needs the permission s3:${action}.`));
}

/** Return one setting. `term` is what S3 calls it, and `open` opens its dialog. */
function setting({name, term, state, isOn, button = "Change…", open}, text) {
  return html`<section class="setting" aria-label=${name}>
    <div><h2>${name}</h2><span class="dim">${term}</span></div>
    <div>${state ? html`<p><b class="setting-state ${isOn ? "on" : ""}">${state}</b></p>` : nothing}${text}</div>
    ${open ? html`<button aria-label="${name}: ${button}" @click=${opens(open)}>${button}</button>` : nothing}
  </section>`;
}

const explained = text => html`<p class="dim">${text}</p>`;

const rule = (text, label, remove, edit) => html`<li class="row"><span class="wrap">${text}</span><span class="links">
  ${edit ? html`<button class="quiet" aria-label="Edit ${label}" @click=${edit}>Edit</button>` : nothing}
  <button class="quiet" aria-label="Remove ${label}" @click=${remove}>Remove</button></span></li>`;

/** Return a rule of the setting `field`, with its button. */
const settingRule = (field, each, words, label) =>
  rule(words, `the rule for ${label}`, opens(name => removeRule(name, field, each, words, reload)));

function versions(bucket) {
  const {versioning, old_versions: old} = bucket;
  const others = change.otherPeriods(bucket);
  const isOverridden = old && others.some(({isForAll, days: period, kept}) => isForAll && period < old.days && kept <= (old.kept ?? 0));
  const own = isOverridden ? `So the bucket's own period of ${days(old.days)} has no effect.`
    : old ? `${others.length ? "Any others" : "Old versions"} are removed ${change.periodWords(old.days, old.kept)}.`
      : old === null && !others.length ? "Old versions stay for ever." : "";
  const stay = `${change.describeOtherPeriods(bucket)} ${own}`;
  const [state, text] = {
    off: ["Off", "Overwritten and deleted files cannot be restored."],
    on: ["On", `What is replaced or deleted can be restored. ${stay}`],
    paused: ["Paused", `Changes create no new old versions. ${stay}`],
  }[versioning];
  return setting({name: "Old versions", term: "Versioning", state, isOn: versioning === "on",
    button: versioning === "off" ? "Switch on…" : "Change…", open: change.versioning}, explained(text));
}

function objectLock({locks, default_retention: retention, conflicts}) {
  const head = {name: "Object lock", term: "Retention, legal hold", isOn: locks, open: change.objectLock};
  if (!locks) {
    const canLock = conflicts === "latest";
    return setting({...head, state: "Off", button: "Switch on…", open: canLock && head.open},
      explained(`A lock keeps a version from being deleted.${canLock ? "" : " To use locks, first switch on old versions."}`));
  }
  if (!retention) return setting({...head, state: "On, without a default retention"}, explained("Only versions with their own retention or a legal hold are protected."));
  const [mode, meaning] = MODES[retention.mode];
  const period = retention.years ? `${count(retention.years)} ${retention.years === 1 ? "year" : "years"}` : days(retention.days);
  return setting({...head, state: `${mode} mode, for ${period}`}, explained(`This is the default for new versions. ${meaning}`));
}

function policy(bucket) {
  const head = {name: "Policy", term: "Bucket policy", isOn: bucket.policy};
  if (bucket.policy === undefined) return setting({...head, state: "Not shown"}, explained("Reading the policy needs the permission s3:GetBucketPolicy."));
  if (!bucket.policy) return setting({...head, state: "None", button: "Set…", open: change.editPolicy}, explained("A policy can allow or deny single actions, also by prefix or condition."));
  const state = session.client === "everybody" ? "Not enforced, because access control is off" : "Set";
  return setting({...head, state, button: "Edit…", open: change.editPolicy}, html`${policyText(bucket.policy)}
    <button class="quiet" @click=${opens(change.removePolicy)}>Remove the policy…</button>`);
}

function clients({access}) {
  const open = session.client !== "everybody" && !access?.error && showPermissions;
  return setting({name: "Who can use this bucket", term: "Grants and policies together", button: "Grants…", open}, accessReport(access));
}

function expiry(bucket) {
  const {expiry: rules, other_rules: others} = bucket;
  const state = rules.length ? "Files are deleted by their age" : others.length ? "As the lifecycle rules say" : "Files stay until somebody deletes them";
  return setting({name: "Expiry", term: "Lifecycle rules", state, isOn: rules.length, button: "Add a rule…", open: addExpiry}, html`
    <ul>${rules.map(each => settingRule("expiry", each, html`${filesOf(each.prefix)}: ${days(each.days)} after they were written`,
      readable(each.prefix) || "all files"))}</ul>
    ${others.length ? explained(`To change these further rules, use “dynamo apply” or an S3 client: ${names(others.map(readable))}.`) : nothing}`);
}

function quota({max_bytes: most, bytes}) {
  const used = bytes == null ? "" : `The files take ${size(bytes)} now.`;
  return setting({name: "Size limit", term: "Quota", state: most === null ? "No limit" : `At most ${size(most)}`, isOn: most !== null, open: change.quota}, html`
    ${explained(`${used} ${most !== null && bytes >= most ? "The bucket is full, and rejects new files." : ""}`)}
    ${most && bytes != null ? html`<meter max=${most} high=${most * 0.9} value=${bytes} aria-label="Share of the limit that is used"></meter>` : nothing}`);
}

function openness({public: open, anonymous_access: access, public_by_policy: isPublicForS3, public_blocked: isBlocked}) {
  const head = {name: "Public access", term: "Without a key"};
  if (session.client === "everybody") {
    return setting({...head, state: "Everybody may read and write", isOn: true}, explained("Access control is off for all buckets of this cluster."));
  }
  if (!access) return setting({...head, state: "Not shown", open: change.openness}, explained("See “Who can use this bucket”."));
  const {summary, file_acls: hasFileAcls} = access;
  const isOverridden = open && (isBlocked || !summary);
  const isAsChosen = !isOverridden && summary === {"": "", read: "read", list: "list and read"}[open ?? ""];
  const [state, meaning] = isAsChosen ? change.OPEN[open ?? ""] : summary ? [`Anybody can ${summary}`, ""] : ["Blocked", ""];
  return setting({...head, state, isOn: summary, open: change.openness}, html`
    ${meaning ? explained(`${meaning}${hasFileAcls && !summary ? " The exception is a file that is public through its own S3 ACL." : ""}`) : nothing}
    ${isOverridden ? explained(`The bucket's ${isBlocked ? "public access block" : "policy"} overrides this setting.`) : nothing}
    ${summary && !isAsChosen ? html`<p class="warn">This follows from the setting, the policy and the ACL together. “Who can use this bucket” has the details.</p>` : nothing}
    ${hasFileAcls && !isAsChosen && access.activities.read !== "yes" ? explained("A single file may also be public through its own S3 ACL.") : nothing}
    ${isPublicForS3 && !summary ? explained("S3 clients report the bucket as public, because its policy or ACL has a grant to a whole group of clients.") : nothing}`);
}

/** Return the address of a bucket's site, or null if no host name can have the bucket's name. */
function siteAddress(name) {
  if (!/^[a-z0-9]([a-z0-9.-]*[a-z0-9])?$/.test(name)) return null;
  const address = new URL(s3Address());
  const host = address.hostname === "127.0.0.1" ? "localhost" : address.hostname;
  // An IP address cannot have subdomains.
  return /^[\d.]+$|^\[/.test(host) ? "" : `${address.protocol}//${name}.${host}:${address.port}/`;
}

function whereIsSite(name) {
  if (!s3Address()) return html`<p class="warn">This node serves no sites. They need <code>listen.s3</code> in its configuration.</p>`;
  const address = siteAddress(name);
  if (address === null) return html`<p class="warn">No browser can reach it, because the bucket's name cannot be a part of a host name.</p>`;
  return address ? html`<p class="wrap"><a href=${address} target="_blank" rel="noopener noreferrer">${address}</a></p>`
    : explained(`Its address is ${name}.NAME, with the port of S3. NAME is a host name of this node.`);
}

function website({name, website: site, anonymous_access: access}) {
  const head = {name: "Web site", term: "Static hosting", isOn: site, open: change.website};
  if (!site) return setting({...head, state: "Off", button: "Switch on…"}, explained("The bucket can be a site, with an index page for each folder."));
  const isReadable = session.client === "everybody" || site.moved || !access || access.activities.read;
  const rules = site.rules ? ` It has ${count(site.rules.length)} ${site.rules.length === 1 ? "redirect" : "redirects"}, which “dynamo apply” or an S3 client can change.` : "";
  return setting({...head, state: "On"}, html`${whereIsSite(name)}
    ${explained(site.moved ? html`All visitors are sent to <bdi>${readable(site.moved.host)}</bdi>.`
      : html`Each folder shows its “<bdi>${readable(site.index)}</bdi>”.${site.error ? html` The error document is “<bdi>${readable(site.error)}</bdi>”.` : nothing}${rules}`)}
    ${isReadable ? nothing : html`<p class="warn">Visitors see only public files. Change the public access to open the bucket.</p>`}`);
}

function sites(bucket) {
  const {cors} = bucket;
  const origins = each => each.origins.map(origin => (origin === "*" ? "Every site" : readable(origin))).join(", ");
  return setting({name: "Other web sites", term: "CORS", state: cors.length ? "Some sites may use the files" : "No other site may use the files",
    isOn: cors.length, button: "Allow a site…", open: addSite}, html`
    <ul>${cors.map(each => settingRule("cors", each, html`<bdi>${origins(each)}</bdi> may send ${names(each.methods)}`, origins(each)))}</ul>
    ${explained("This applies to browser scripts that use presigned URLs, public files or the S3 endpoint. Links and pictures need no rule.")}`);
}

function encryption({encryption: isOn}) {
  return setting({name: "Encryption", term: "At rest", state: isOn ? "On" : "Off", isOn, button: isOn ? "Switch off…" : "Switch on…",
    open: (name, changed) => change.encryption(name, changed, !isOn)},
    explained(isOn ? "New files are encrypted with the cluster's key. Existing files are unchanged."
      : "New files are only encrypted if the program that writes them asks for it."));
}

const copies = ({n, conflicts}) => setting(
  {name: "Replicas", term: "Replication factor", state: n ? `${n === 1 ? "One replica" : `${n} replicas`} of each file` : "Cluster default", isOn: n, open: change.copies},
  explained(`If two clients write a file concurrently, ${conflicts === "latest" ? "the last write wins" : "both writes are kept as siblings"}.`));

function erasureCode({code}) {
  if (!code) return nothing;
  const [isOn, isInUse] = [code.code !== "off", code.in_use !== "off"];
  const bytes = name => `${code.exact ? "" : "about "}${size(code[`${name}_bytes`])}`;
  const state = !isOn ? "Off" : code.in_use === code.code ? code.code : `${code.code}, for now ${isInUse ? code.in_use : "full replicas"}`;
  return setting({name: "Erasure coding", term: "Storage efficiency", state, isOn, button: isOn ? "Change…" : "Switch on…", open: change.code}, html`
    <p class=${isInUse && code.needs_force ? "warn" : "dim"}>${code.says} ${isOn ? "" : "Erasure coding can halve the disk usage of large files."}</p>
    ${isInUse ? explained(`Files above 1 MiB are erasure-coded ${change.ageWords(code.after_s)}.
      Converted: ${bytes("coded")}. Waiting: ${bytes("waiting")}. Saved on the disks: ${bytes("saved")}.`) : nothing}
    ${code.checking ? explained(isInUse ? "Fragments are being checked, rebuilt or moved." : "Erasure-coded files are being converted back to replicas.") : nothing}
    ${code.waits_for ? html`<p class="warn wrap">${code.waits_for}</p>` : nothing}`);
}

function webhooks(bucket) {
  if (!bucket.webhooks) return nothing;
  const {rules} = bucket.webhooks;
  const used = [...new Set(rules.map(({webhook}) => webhook))];
  const when = each => html`<br><span class="dim">${describeWebhookRule(each)}</span>`;
  return setting({name: "Webhooks", term: "Notifications", state: used.length ? "Events are sent to webhooks" : "No webhooks",
    isOn: used.length, button: "Add…", open: addWebhook}, html`
    <ul>${used.map(name => rule(html`${name}${rules.filter(({webhook}) => webhook === name).map(when)}`, `the webhook ${name}`,
      opens(removeWebhook, name)))}</ul>
    ${deliveriesOf(bucket.name, "webhook")}`);
}

function mirrors(bucket) {
  const {mirrors: all} = bucket;
  if (!all) return nothing;
  const where = ({url, remote}) => readable(url ?? remote);
  const deletes = each => (!each.enabled ? "switched off" : each.deletes ? "with deletes" : each.markers ? "with delete markers" : "without deletes");
  return setting({name: "Mirrors", term: "Replication", state: all.length ? "Mirrored to another store" : owns(bucket.name) ? "No mirrors" : "None that you may see",
    isOn: all.length, button: "Add…", open: editMirror}, html`
    <ul>${all.map(each => rule(html`<bdi>${where(each)}</bdi><br><span class="dim">${filesOf(each.prefix)}, ${deletes(each)}</span>`,
      `the mirror in ${where(each)}${each.prefix ? ` for ${readable(each.prefix)}` : ""}`, opens(removeMirror, each.id), opens(editMirror, each.id)))}</ul>
    ${deliveriesOf(bucket.name, "copy", all)}`);
}
