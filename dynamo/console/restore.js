// Bringing back files and folders in a bucket with versioning. A restore adds versions and destroys none.
import {html, nothing} from "./vendor/lit-html.js";
import {pathOf, post} from "./api.js";
import {now} from "./cluster_state.js";
import {openDialog} from "./dialog.js";
import {readable} from "./file_names.js";
import {count, files, time} from "./format.js";

/** The preview asks so often, for up to 1,000 files each time. */
const LOOKS_MAX = 5;
const NAMES_SHOWN = 4;
const PAUSE_MS = 200;

/** Restore one file: its `version`, or without one its last content. */
export const restoreFile = (bucket, key, version) => post(`${pathOf(bucket)}/restore`, {key, version});

/** Ask the node for part after part. Call `told(sum)` after each, until it returns false. */
async function restoreParts(bucket, wanted, told) {
  const sum = {restored: 0, deleted: 0, unchanged: 0, newer: 0, failed: 0, examples: [], failure: null, next: ""};
  do {
    const part = await post(`${pathOf(bucket)}/restore`, {...wanted, start_after: sum.next});
    for (const file of part.files) {
      sum[file.outcome] += 1;
      if (file.outcome === "failed") sum.failure ??= file;
      if (file.outcome === "restored" && sum.examples.length < NAMES_SHOWN) sum.examples.push(file);
    }
    sum.next = part.next;
  } while (told(sum) && sum.next !== null);
  return sum;
}

/** Return a moment as a field for a local time wants it. */
const localTime = ms => new Date(ms - new Date(ms).getTimezoneOffset() * 60000).toISOString().slice(0, 19);

/** Return the request for the fields of the dialog, or null while the time is not complete. */
function requestOf(prefix, {how, moment, exact}) {
  if (how !== "moment") return {prefix};
  const then = new Date(moment);
  return Number.isNaN(then.getTime()) ? null : {prefix, as_of: then.toISOString(), delete_newer: Boolean(exact)};
}

/** Ask how to restore a folder, show what would change, and do it. Then call `done` with a sentence. */
export function askToRestore(bucket, prefix, done, how = "deleted") {
  const state = {asked: "", plan: null, error: "", done: null};
  const before = localTime(now() - 3600000);
  const plan = async (wanted, asked) => {
    let looks = 0;
    const goesOn = () => state.asked === asked && (looks += 1) < LOOKS_MAX;
    if (state.asked !== asked) return;
    const found = await restoreParts(bucket, {...wanted, dry_run: true}, goesOn).then(sum => ({plan: sum}), error => ({error: error.message}));
    if (state.asked === asked) Object.assign(state, found);
    dialog.draw();
  };
  const content = ({fields, isBusy}) => {
    const wanted = requestOf(prefix, {how, moment: before, ...fields});
    const asked = JSON.stringify(wanted);
    if (asked !== state.asked) {
      Object.assign(state, {asked, plan: null, error: ""});
      if (wanted) setTimeout(plan, PAUSE_MS, wanted, asked);
    }
    const isMoment = (fields.how ?? how) === "moment";
    return html`
      <label class="choice"><input type="radio" name="how" value="deleted" ?checked=${how === "deleted"} ?autofocus=${how === "deleted"}>
        <span><b>Bring back what was deleted</b><span class="dim">Files that exist stay as they are.</span></span></label>
      <label class="choice"><input type="radio" name="how" value="moment" ?checked=${how === "moment"} ?autofocus=${how === "moment"}>
        <span><b>Go back to a moment</b><span class="dim">Each file gets the content that it had then.</span></span></label>
      <label ?hidden=${!isMoment}>The moment, in your time zone <input type="datetime-local" name="moment" step="1" value=${before}></label>
      <label class="check" ?hidden=${!isMoment}><input type="checkbox" name="exact"> Also delete files that did not exist then</label>
      <div class="effect" role="status">${isBusy ? `Restoring… ${files(state.done?.restored ?? 0)} so far.` : wanted ? outlook(state, prefix) : "Choose a day and a time."}</div>
      <p class="dim">Nothing is lost: what is there now stays as an old version.</p>`;
  };
  const dialog = openDialog({
    title: html`Restore <bdi>${readable(prefix || bucket)}</bdi>`,
    button: "Restore",
    isReady: fields => requestOf(prefix, fields) !== null,
    content,
    act: async fields => {
      const sum = await restoreParts(bucket, requestOf(prefix, fields), part => {
        state.done = part;
        dialog.draw();
        return dialog.isOpen();
      });
      done(summary(sum));
      if (sum.failure) throw new Error(`Not restored: ${files(sum.failed)}, such as “${readable(sum.failure.key)}”. ${sum.failure.detail}`);
    },
  });
}

/** Return what a restore would do. */
function outlook({plan, error}, prefix) {
  if (error) return error;
  if (!plan) return "Looking at the old versions…";
  const {restored, deleted, newer, examples, next} = plan;
  const least = next === null ? "" : "At least ";
  const headline = restored ? `${least}${files(restored)} will come back.`
    : next === null ? "There is no file to bring back." : "None of the first files has to come back. There are more.";
  return html`<b>${headline}</b>
    <ul>${examples.map(({key, changed}) => html`<li class="row"><bdi class="cut">${readable(key.slice(prefix.length) || key)}</bdi>
      <span class="dim">last change ${time(changed)}</span></li>`)}
      ${restored > examples.length ? html`<li class="dim">and ${count(restored - examples.length)} more</li>` : nothing}</ul>
    ${deleted ? html`<p>${least}${files(deleted)} did not exist then, and will be deleted.</p>` : nothing}
    ${newer ? html`<p>${least}${files(newer)} did not exist then, and will stay.</p>` : nothing}`;
}

const summary = ({restored, deleted, next}) => [
  restored ? `Restored ${files(restored)}.` : "No file was restored.",
  deleted ? `Deleted ${files(deleted)} that did not exist then.` : "",
  next === null ? "" : "You have stopped the restore before its end.",
].join(" ");
