// The retention and the legal hold of a version, and the dialogs that change them.
import {html, nothing} from "./vendor/lit-html.js";
import {once, openChange} from "./actions.js";
import {get, pathOf, post} from "./api.js";
import {confirmWarnings} from "./change_warnings.js";
import {now} from "./cluster_state.js";
import {choice, openDialog} from "./dialog.js";
import {redraw} from "./drawing.js";
import {readable} from "./file_names.js";
import {mayChange} from "./file_state.js";
import {days, duration, exactTime} from "./format.js";
import {MODES, modeChoices} from "./retention_fields.js";

const DAY_S = 86400;

const pathTo = ({bucket, key, version}, part) => `${pathOf(bucket, key, part)}${version ? `?${new URLSearchParams({version})}` : ""}`;

/**
 * Return the locks of a version, by default the current one, or null if it can have none.
 * `retention` and `hold` are the node's responses, or `{error}`.
 */
export async function readLock(bucket, key, version = "") {
  const lock = {bucket, key, version};
  for (const [name, part] of [["retention", "retention"], ["hold", "legal-hold"]]) {
    lock[name] = await get(pathTo(lock, part)).catch(error => ({error}));
    if (lock[name].error?.code === "no_object_lock" || lock[name].error?.status === 404) return null;
    // Changes name this version, so that they cannot lock a newer upload.
    lock.version ||= lock[name].version;
  }
  // A key that may read neither cannot tell whether the bucket has object lock.
  return [lock.retention, lock.hold].every(({error}) => error?.status === 403) ? null : lock;
}

async function putLock(lock, part, change, changed) {
  try {
    await post(pathTo(lock, part), change, "PUT");
  } finally {
    Object.assign(lock, await readLock(lock.bucket, lock.key, lock.version));
    redraw();
    changed();
  }
}

/** Return what the `locks` of a listed file or version say, or "" if none protects it. */
export function describeLocks(locks) {
  const {retention, legal_hold: isHeld} = locks ?? {};
  return [retention && `${MODES[retention.mode][0]} retention until ${exactTime(retention.until)}`, isHeld && "Legal hold"].filter(Boolean).join(". ");
}

/** Render a padlock, if a listed file or version is locked. */
export function lockMark(locks) {
  const text = describeLocks(locks);
  return text ? html`<svg class="icon lock" viewBox="0 0 16 16" width="16" height="16" role="img" aria-label="Locked: ${text}">
    <title>${text}</title><path d="M3.5 7h9v6.5h-9zM5.5 7V5a2.5 2.5 0 0 1 5 0v2"></path></svg>` : nothing;
}

/** Render a result of `readLock`. `changed()` is called after an attempt to change a lock. */
export function fileLock(lock, changed) {
  if (!lock) return nothing;
  const {retention} = lock.retention;
  const isHeld = lock.hold.legal_hold;
  const row = (name, {error}, isOn, text, button, open) => html`<div class="row">
    <p><b class="setting-state ${isOn ? "on" : ""}">${name}</b><br>
      <span class="dim">${error ? (error.status === 403 ? "Your key may not see this." : `This cannot be read. ${error.message}`) : text}</span></p>
    ${!error && mayChange(lock.bucket, lock.key)
      ? html`<button class="quiet" aria-label="${name}: ${button}" @click=${once(() => open(lock, changed))}>${button}</button>` : nothing}</div>`;
  const period = retention ? `${MODES[retention.mode][0]}, ${retention.active ? "until" : "ended"} ${exactTime(retention.until)}` : "None";
  return html`<div class="file-lock">
    ${row("Retention", lock.retention, retention?.active, period, retention?.active ? "Change…" : "Set…", editRetention)}
    ${row("Legal hold", lock.hold, isHeld, isHeld ? "On, until somebody removes it" : "Off", isHeld ? "Remove…" : "Place…", toggleHold)}
  </div>`;
}

/** Return a time as the value of a `datetime-local` field. */
const localValue = iso => new Date(Date.parse(iso) - new Date(iso).getTimezoneOffset() * 60000).toISOString().slice(0, 16);

function describeEnd(until) {
  const seconds = (Date.parse(until) - now()) / 1000;
  const years = seconds > 730 * DAY_S ? `, or about ${Math.round(seconds / DAY_S / 365)} years,` : "";
  return `${exactTime(until)} (${seconds > 2 * DAY_S ? days(Math.round(seconds / DAY_S)) : duration(seconds)}${years} from now)`;
}

/** Read the `name` of a lock again, also for the panel. */
async function reread(lock, name, part) {
  lock[name] = await get(pathTo(lock, part));
  redraw();
  return lock[name];
}

/** Return true if a lock's version is known not to be the current one. */
const readIsOld = ({bucket, key, version}, part) => get(pathTo({bucket, key}, part)).then(current => current.version !== version, error => {
  if (![403, 404, 405].includes(error.status)) throw error;
  return error.status !== 403; // The file has been deleted.
});

const oldVersionNotice = isOld => html`<p class="notice" ?hidden=${!isOld}>This version is no longer the current one.
  The change applies only to this old version.</p>`;

function editRetention(lock, changed) {
  const read = async () => {
    const {retention} = await reread(lock, "retention", "retention");
    return {old: retention?.active ? retention : null, isOld: await readIsOld(lock, "retention")};
  };
  return openChange(read, state => describeRetention(lock, state, changed));
}

/** Return the dialog's options for a version whose active retention is `old`, or null. */
function describeRetention(lock, {old, isOld}, changed) {
  const first = {mode: old?.mode ?? "GOVERNANCE", until: old ? localValue(old.until) : ""};
  const isCompliance = old?.mode === "COMPLIANCE";
  // The field has no seconds, so an untouched one would shorten the period.
  const endOf = until => (old && until === first.until ? old.until : new Date(until).toJSON());
  const needsBypass = ({mode, until}) => old?.mode === "GOVERNANCE" && (mode !== old.mode || Date.parse(endOf(until)) < Date.parse(old.until));
  const form = fields => html`
    ${oldVersionNotice(isOld)}
    ${modeChoices(first.mode, isCompliance ? [old.mode] : undefined)}
    ${old && !isCompliance ? choice("mode", "", first.mode, "No retention", "Whoever may delete versions can delete this one.") : nothing}
    <label ?hidden=${!fields.mode}>Keep this version until, in your time zone
      <input type="datetime-local" name="until" required ?disabled=${!fields.mode} max="9999-12-30T00:00" value=${first.until}></label>
    ${isCompliance ? html`<p class="dim">Compliance retention can only be extended.</p>` : nothing}
    ${needsBypass(fields) ? html`<label class="choice"><input type="checkbox" name="bypass" required><span><b>Bypass the governance retention</b>
      <span class="dim">Shortening it or changing its mode needs s3:BypassGovernanceRetention.</span></span></label>` : nothing}`;
  return {
    title: html`Retention of <bdi>${readable(lock.key)}</bdi>`,
    button: "Save",
    content: ({fields}) => form({...first, ...fields}),
    act: async ({mode, until, bypass}, requireUnchanged) => {
      const retention = mode ? {mode, until: endOf(until)} : null;
      if (old && mode === old.mode && retention.until === old.until) return;
      if (retention && Date.parse(retention.until) <= now()) throw new Error("Choose a time in the future.");
      if (mode === "COMPLIANCE") {
        await confirmWarnings([{kind: "irreversible", message: "COMPLIANCE mode cannot be undone. Nobody, not even the admin, can delete "
          + `this version of ${lock.bucket}/${lock.key} until ${describeEnd(retention.until)}, or shorten that period.`}]);
        await requireUnchanged();
      }
      await putLock(lock, "retention", {retention, bypass_governance: Boolean(bypass)}, changed);
    },
  };
}

async function toggleHold(lock, changed) {
  const isHeld = lock.hold.legal_hold;
  if ((await reread(lock, "hold", "legal-hold")).legal_hold !== isHeld) {
    changed();
    return openDialog({title: "Legal hold", content: () => html`<p>Somebody has ${isHeld ? "removed" : "placed"} the hold already.</p>`});
  }
  return openChange(() => readIsOld(lock, "legal-hold"), isOld => ({
    title: html`${isHeld ? "Remove the legal hold from" : "Place a legal hold on"} <bdi>${readable(lock.key)}</bdi>?`,
    button: isHeld ? "Remove the hold" : "Place the hold",
    isDangerous: isHeld,
    content: () => html`${oldVersionNotice(isOld)}<p>${isHeld ? "Clients and lifecycle rules can then delete this version, unless a retention protects it."
      : "Nobody can delete this version until the hold is removed. Any key that may place a hold may also remove it."}</p>`,
    act: () => putLock(lock, "legal-hold", {legal_hold: !isHeld}, changed),
  }));
}
