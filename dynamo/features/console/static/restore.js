// Restores files and folders in a versioned bucket. A restore only adds versions.
import {html, nothing} from "./vendor/lit-html.js";
import {pathOf, post} from "./api.js";
import {now} from "./cluster_state.js";
import {openDialog} from "./dialog.js";
import {oneLine, readable} from "./file_names.js";
import {count, days, files, time} from "./format.js";

/** The maximum number of preview requests, each for up to 1,000 files. */
const LOOKS_MAX = 5;
const NAMES_SHOWN = 4;
const PAUSE_MS = 200;

/** Error codes for files whose old versions no longer exist. */
const GAPS = ["not_kept", "maybe_not_kept"];

/** Convert the UTC timestamps in a message to local time. */
const inLocalTime = text => text.replace(/\d{4}-\d\d-\d\dT[\d:.]+Z/g, iso => time(iso));

const postRestore = (bucket, request) => post(`${pathOf(bucket)}/restore`, request).catch(error => {
  throw Object.assign(error, {message: inLocalTime(error.message)});
});

/** Restore one file: its `version`, or without one its last content. Return the node's remarks as a text. */
export async function restoreFile(bucket, key, version) {
  const {files: [file]} = await postRestore(bucket, {key, version});
  if (file.outcome === "unchanged") throw new Error(`“${readable(key)}” exists again, and was left as it is.`);
  return (file.remarks ?? []).map(remark => remark.detail).join(" ");
}

/** Run a restore page by page. Call `told(sum)` after each page, and stop if it returns false. */
async function restoreParts(bucket, wanted, told) {
  const sum = {restored: 0, deleted: 0, unchanged: 0, newer: 0, failed: 0, examples: [], changes: [], failure: null, remarks: new Map(), next: ""};
  do {
    const part = await postRestore(bucket, {...wanted, start_after: sum.next});
    for (const file of part.files) {
      const isGap = GAPS.includes(file.code);
      if (!isGap) sum[file.outcome] += 1;
      if (file.outcome === "failed" && !isGap) sum.failure ??= file;
      for (const {code, detail} of file.code ? [file] : file.remarks ?? []) {
        if (!sum.remarks.has(code)) sum.remarks.set(code, {key: file.key, detail, others: -1});
        sum.remarks.get(code).others += 1;
      }
      if (wanted.dry_run && ["restored", "deleted"].includes(file.outcome)) sum.changes.push([file.key, file.changed, file.from]);
      if (file.outcome === "restored" && sum.examples.length < NAMES_SHOWN) sum.examples.push(file);
    }
    Object.assign(sum, {next: part.next, wholeSince: part.whole_since, keptDays: part.kept_days});
  } while (told(sum) && sum.next !== null);
  return sum;
}

/** Format a timestamp for a datetime-local input. */
const localTime = ms => new Date(ms - new Date(ms).getTimezoneOffset() * 60000).toISOString().slice(0, 19);

/** Return the request for the fields of the dialog, or null while the time is not complete. */
function requestOf(prefix, {how, moment, exact}) {
  if (how !== "moment") return {prefix};
  // Without a fraction, the time includes all of its second, as the times in the lists do.
  const then = new Date(moment);
  return Number.isNaN(then.getTime()) ? null : {prefix, as_of: then.toISOString().replace(".000", ""), delete_newer: Boolean(exact)};
}

/** Ask how to restore a folder, show what would change, and do it. Then call `done` with a sentence. */
export function askToRestore(bucket, prefix, done, how = "deleted") {
  const state = {asked: "", plan: null, error: "", done: null, hasChanged: false};
  const before = localTime(now() - 3600000);
  const readPlan = (wanted, asked) => {
    let looks = 0;
    return restoreParts(bucket, {...wanted, dry_run: true}, () => state.asked === asked && (looks += 1) < LOOKS_MAX);
  };
  const plan = async (wanted, asked) => {
    if (state.asked !== asked) return;
    const found = await readPlan(wanted, asked).then(sum => ({plan: sum}), error => ({error: error.message}));
    if (state.asked === asked) Object.assign(state, found);
    dialog.draw();
  };
  // A folder in use may never stop changing, so ask again only once. The replaced contents stay as old versions.
  const requireSamePlan = async wanted => {
    const {plan: seen, asked} = state;
    const present = await readPlan(wanted, asked);
    if (state.asked !== asked) throw new Error("Your choice has changed, so nothing was restored.");
    if (state.hasChanged || JSON.stringify(present.changes) === JSON.stringify(seen?.changes)) return;
    Object.assign(state, {plan: present, error: "", hasChanged: Boolean(seen)});
    throw new Error(`${seen ? "Files have changed meanwhile, so nothing" : "Nothing"} was restored yet. Check the preview, and confirm again.`);
  };
  const content = ({fields, isBusy}) => {
    const wanted = requestOf(prefix, {how, moment: before, ...fields});
    const asked = JSON.stringify(wanted);
    if (asked !== state.asked) {
      Object.assign(state, {asked, plan: null, error: "", hasChanged: false});
      if (wanted) setTimeout(plan, PAUSE_MS, wanted, asked);
    }
    const isMoment = (fields.how ?? how) === "moment";
    return html`
      <label class="choice"><input type="radio" name="how" value="deleted" ?checked=${how === "deleted"} ?autofocus=${how === "deleted"}>
        <span><b>Restore deleted files</b><span class="dim">Files that exist stay as they are.</span></span></label>
      <label class="choice"><input type="radio" name="how" value="moment" ?checked=${how === "moment"} ?autofocus=${how === "moment"}>
        <span><b>Restore to a point in time</b><span class="dim">Each file gets the content that it had then.</span></span></label>
      <label ?hidden=${!isMoment}>Date and time, in your time zone <input type="datetime-local" name="moment" step="1" value=${before}></label>
      <label class="check" ?hidden=${!isMoment}><input type="checkbox" name="exact"> Also delete files that did not exist then</label>
      <div class="effect" role="status">${isBusy ? `Restoring… ${files(state.done?.restored ?? 0)} so far.` : wanted ? outlook(state, prefix) : "Choose a day and a time."}</div>
      <p class="dim">The current content is kept as an old version${state.plan?.keptDays ? `, for ${days(state.plan.keptDays)}` : ""}.</p>`;
  };
  const dialog = openDialog({
    title: html`Restore <bdi>${readable(prefix || bucket)}</bdi>`,
    button: "Restore",
    isReady: fields => requestOf(prefix, fields) !== null,
    content,
    act: async fields => {
      const wanted = requestOf(prefix, fields);
      await requireSamePlan(wanted);
      if (!dialog.isOpen()) return;
      const sum = await restoreParts(bucket, wanted, part => {
        state.done = part;
        dialog.draw();
        return dialog.isOpen();
      });
      done(summary(sum, prefix));
      if (sum.failure) throw new Error(`Not restored: ${files(sum.failed)}, such as “${readable(sum.failure.key)}”. ${inLocalTime(sum.failure.detail)}`);
    },
  });
}

/** Return what a restore would do. */
function outlook({plan, error}, prefix) {
  if (error) return error;
  if (!plan) return "Looking at the old versions…";
  const {restored, deleted, newer, examples, next} = plan;
  const least = next === null ? "" : "At least ";
  const headline = restored ? `${least}${files(restored)} will be restored.`
    : next === null ? "There is no file to restore." : "None of the first files needs restoring. There are more.";
  return html`<b>${headline}</b>
    <ul>${examples.map(({key, changed}) => html`<li class="row">${oneLine(readable(key.slice(prefix.length) || key))}
      <span class="dim">last change ${time(changed)}</span></li>`)}
      ${restored > examples.length ? html`<li class="dim">and ${count(restored - examples.length)} more</li>` : nothing}</ul>
    ${deleted ? html`<p>${least}${files(deleted)} did not exist then, and will be deleted.</p>` : nothing}
    ${newer ? html`<p>${least}${files(newer)} did not exist then, and will stay.</p>` : nothing}
    ${caveats(plan, prefix).map(text => html`<p>${text}</p>`)}`;
}

/** Return warnings about files that cannot be restored exactly. */
function caveats({remarks, wholeSince}, prefix) {
  const said = [...remarks.values()].map(({key, detail, others}) =>
    `“${readable(key.slice(prefix.length) || key)}”${others ? ` and ${count(others)} more` : ""}: ${inLocalTime(detail)}`);
  return wholeSince ? [...said, `Files that were deleted before ${time(wholeSince)} may be unrecoverable.`] : said;
}

const summary = (sum, prefix) => [
  sum.restored ? `Restored ${files(sum.restored)}.` : "No file was restored.",
  sum.deleted ? `Deleted ${files(sum.deleted)} that did not exist then.` : "",
  sum.next === null ? "" : "The restore was cancelled before it finished.",
  ...caveats(sum, prefix),
].join(" ");
