// The dialog that lists the unfinished multipart uploads of a folder, and removes them.
import {html, nothing} from "./vendor/lit-html.js";
import {get, pathOf} from "./api.js";
import {openDialog} from "./dialog.js";
import {oneLine, readable} from "./file_names.js";
import {day} from "./format.js";
import {abortUpload} from "./multipart_upload.js";
import {may} from "./session.js";

const PAGE = 100;

export function showUnfinishedUploads(bucket, prefix) {
  const state = {uploads: [], next: "", isLoading: false, error: ""};
  const readMore = async () => {
    Object.assign(state, {isLoading: true, error: ""});
    dialog.draw();
    try {
      const page = await get(`${pathOf(bucket)}/uploads?${new URLSearchParams({prefix, start_after: state.next, limit: PAGE})}`);
      Object.assign(state, {uploads: [...state.uploads, ...page.uploads], next: page.next});
    } catch (error) {
      state.error = error.message;
    }
    state.isLoading = false;
    dialog.draw();
  };
  const remove = upload => askToRemove(bucket, upload, () => {
    state.uploads = state.uploads.filter(each => each !== upload);
    dialog.draw();
  });
  const row = upload => html`<li class="row">
    <div>${oneLine(readable(upload.key))}<p class="dim">started ${day(upload.started)}</p></div>
    ${may("write", bucket, upload.key)
      ? html`<button type="button" aria-label="Remove the upload of ${readable(upload.key)}" @click=${() => remove(upload)}>Remove…</button>` : nothing}</li>`;
  const dialog = openDialog({
    title: html`Unfinished uploads in <bdi>${readable(prefix || bucket)}</bdi>`,
    content: () => html`<p class="dim">The parts of a large upload take space until it is finished or removed.</p>
      ${state.uploads.length ? html`<ul class="unfinished">${state.uploads.map(row)}</ul>` : nothing}
      ${state.error ? html`<p class="notice bad" role="alert">${state.error}</p>` : nothing}
      ${state.isLoading ? html`<p class="dim">Reading…</p>` : nothing}
      ${!state.isLoading && (state.next || state.error)
        ? html`<button type="button" class="quiet" @click=${readMore}>${state.error ? "Try again" : "Show more"}</button>` : nothing}
      ${state.next === null && !state.uploads.length ? html`<p class="effect" role="status">There are no unfinished uploads.</p>` : nothing}`,
  });
  readMore();
}

function askToRemove(bucket, {key, upload, started}, removed) {
  openDialog({
    title: html`Remove the upload of <bdi>${readable(key)}</bdi>?`,
    button: "Remove the upload",
    isDangerous: true,
    content: () => html`<p>It started ${day(started)}. If somebody is still sending it, they have to start again.</p>
      <p class="dim">A stored file with this name stays as it is.</p>`,
    act: () => abortUpload(bucket, key, upload).then(removed),
  });
}
