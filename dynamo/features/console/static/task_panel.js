// The panel with the tasks in progress, shown on every page. It renders separately,
// because its numbers change many times a second.
import {html, nothing, render} from "./vendor/lit-html.js";
import {bucketNamed} from "./bucket_list.js";
import {oneLine, readable} from "./file_names.js";
import {count, day, duration, files, size} from "./format.js";
import {session} from "./session.js";

const DRAW_MS = 150;
const GONE_AFTER_MS = 6000;
/** Files above this size have a bar of their own. */
const LARGE = 5e6;
const NAMES_SHOWN = 50;

/** The queues, each with the words for what it does. */
const kinds = [];

let panel = null;
let drawing = 0;
let hiding = 0;

/** Show the tasks of a queue from now on. `doing` and `did` are words such as "Uploading" and "Uploaded". */
export function showQueue(queue, doing, did) {
  kinds.push({queue, doing, did});
}

/** Schedule a render of the panel. Repeated calls are coalesced. */
export function drawTasks() {
  drawing ||= setTimeout(draw, DRAW_MS);
}

function draw() {
  drawing = 0;
  if (!panel) {
    panel = document.createElement("aside");
    panel.className = "tasks";
    panel.setAttribute("aria-label", "Work on files");
    document.body.append(panel);
  }
  const shown = kinds.filter(({queue}) => isShown(queue));
  // Numbers that change all the time would be noise for screen readers.
  render(html`<div role="status" class="unseen">${shown.map(spoken).join(". ")}</div>
    ${shown.map(section)}`, panel);
  clearTimeout(hiding);
  if (shown.length && shown.every(({queue}) => queue.isQuiet)) hiding = setTimeout(hide, GONE_AFTER_MS);
}

function isShown(queue) {
  return queue.total > 0 || !queue.isQuiet;
}

function hide() {
  for (const {queue} of kinds) if (queue.isQuiet) queue.total = 0;
  draw();
}

function heading({queue, doing, did}) {
  const {isBusy, total, done, stopped, paused} = queue;
  if (!isBusy && !done && queue.aside.some(task => task.mayBeOwn)) return "Upload not confirmed";
  if (!isBusy) return done ? `${did} ${files(done)}` : `Nothing ${did.toLowerCase()}`;
  const word = stopped ? "Stopped" : paused ? "Waiting" : doing;
  // The files of a folder are counted only when they are listed.
  return total ? `${word}${stopped || paused ? ":" : ""} ${files(total)}` : word;
}

/** Return what screen readers say of a queue. */
function spoken(kind) {
  const {failed, aside, paused} = kind.queue;
  return [heading(kind), paused, failed.length ? `${files(failed.length)} failed` : "",
    aside.length ? `${files(aside.length)} ${aside.length === 1 ? "needs" : "need"} an answer` : ""].filter(Boolean).join(". ");
}

function section(kind) {
  const queue = kind.queue;
  const {left} = queue.isBusy ? queue.progress() : {};
  const close = () => {
    queue.drop([...queue.failed, ...queue.aside]);
    queue.total = 0;
  };
  return html`<section class="card">
    <div class="row">
      <h2>${heading(kind)}</h2>
      <span class="dim">${left ? `${duration(left)} left` : nothing}</span>
      ${queue.isBusy
        ? html`<button @click=${() => queue.cancel()}>Cancel</button>`
        : html`<button class="quiet" aria-label="Close" @click=${close}>✕</button>`}
    </div>
    ${queue.isBusy ? underWay(queue) : nothing}
    ${queue.aside.length ? question(queue) : nothing}
    ${queue.failed.length ? failures(queue) : nothing}
  </section>`;
}

function underWay(queue) {
  const {share, speed} = queue.progress();
  const running = [...queue.running];
  const large = running.filter(task => task.size > LARGE);
  const name = running.at(-1)?.name ?? "";
  const facts = [`${count(queue.done)} done`, speed ? `${size(speed)}/s` : "", readable(name)];
  return html`<progress max="1" .value=${share} aria-label="All files"></progress>
    ${queue.paused ? pause(queue) : html`<p class="dim cut">${facts.filter(Boolean).join(" · ")}</p>`}
    ${large.map(task => html`<div class="row">
      ${oneLine(readable(task.name))}
      <progress max=${task.size} .value=${task.loaded} aria-label=${readable(task.name)}></progress>
      <button class="quiet" aria-label="Cancel ${readable(task.name)}" @click=${task.cancel}>✕</button>
    </div>`)}`;
}

function pause(queue) {
  if (session.client === "nobody") return html`<p class="notice">Paused until you log in.</p>`;
  return html`<p class="notice">${queue.paused}
    ${queue.stopped ? "" : "The queue is paused and will resume automatically."}
    <button @click=${() => queue.resume()}>Try now</button></p>`;
}

/** Return the name that a task writes to. */
const targetOf = task => task.target ?? task.name;

/** Ask whether to replace files that exist, or whose existence the user's key cannot check. */
function question(queue) {
  // An answer holds only for the files, and their states, that the question has shown.
  const aside = [...queue.aside];
  const asked = new Map(aside.map(task => [task, task.seen]));
  const isKnown = aside.every(task => task.seen.exists || task.target);
  const replace = tasks => {
    const agreed = tasks.filter(task => task.seen === asked.get(task));
    for (const task of agreed) task.mayReplace = true;
    queue.again(agreed);
  };
  const one = aside.length === 1;
  return html`<div class="notice">
    <p>${isKnown ? html`${one ? html`<bdi>${readable(targetOf(aside[0]))}</bdi> exists` : `${files(aside.length)} exist`} already.`
      : html`Your key may not see if ${one ? html`<bdi>${readable(aside[0].name)}</bdi> exists` : "these files exist"} already. An upload replaces what is there.`}
      ${aside.some(task => task.hasChanged && !task.mayBeOwn) ? `Somebody has written ${one ? "it" : "some of them"} meanwhile.` : nothing}
      ${aside.some(task => task.mayBeOwn) ? `${one ? "It" : "Some"} may be your own upload, which the node did not confirm.` : "Nothing was changed there yet."}</p>
    ${one && aside[0].seen.etag ? html`<p class="dim">The stored file has ${size(aside[0].seen.size)}, and was changed ${day(aside[0].seen.modified)}.</p>` : nothing}
    ${one ? nothing : html`<details><summary>Show them</summary>${list(aside, task => html`
      <button @click=${() => replace([task])}>Replace</button>`, targetOf)}</details>`}
    <button @click=${() => replace(aside)}>${isKnown ? "Replace" : "Upload"} ${one ? "it" : "them"}</button>
    <button @click=${() => queue.drop(aside)}>${isKnown ? `Keep the stored ${one ? "one" : "ones"}` : "Do not upload"}</button>
  </div>`;
}

/** Return a task's error. The node words the refusal of a quota for the command line. */
function describeFailure({error, bucket}) {
  if (error.code !== "bucket_full") return error.message;
  const most = bucketNamed(bucket)?.max_bytes;
  return `This file would exceed the bucket's size limit${most == null ? "" : ` of ${size(most)}`}. Old versions and unfinished uploads count too. `
    + "Delete files, or have an owner raise the limit under Settings.";
}

function failures(queue) {
  const {failed} = queue;
  return html`<div class="notice bad">
    <p>${files(failed.length)} failed.</p>
    ${list(failed, task => html`<span>${describeFailure(task)}</span>
      <button @click=${() => queue.again([task])}>Retry</button>`)}
    ${failed.length > 1 ? html`<button @click=${() => queue.again(failed)}>Retry all</button>` : nothing}
  </div>`;
}

function list(tasks, more, nameOf = task => task.name) {
  const rest = tasks.length - NAMES_SHOWN;
  return html`<ul>${tasks.slice(0, NAMES_SHOWN).map(task => html`
    <li>${oneLine(readable(nameOf(task)))} ${more(task)}</li>`)}
    ${rest > 0 ? html`<li class="dim">and ${count(rest)} more</li>` : nothing}</ul>`;
}
