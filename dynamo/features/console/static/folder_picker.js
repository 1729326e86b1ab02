// Lists the folders inside a folder, so that the user can choose a target without typing it.
import {html, nothing} from "./vendor/lit-html.js";
import {get, pathOf} from "./api.js";
import {ASKED_MAX} from "./file_listing.js";
import {oneLine, parentOf, shortName} from "./file_names.js";

/** Return a function that renders the choices inside a folder. `draw()` is called when they have been listed. */
export function folderPicker(draw) {
  let shown = {};
  const read = async (bucket, folder) => {
    shown.stop?.abort();
    const mine = (shown = {bucket, folder, names: [], note: "Reading…", stop: new AbortController()});
    try {
      const asked = new URLSearchParams({prefix: folder, delimiter: "/", limit: ASKED_MAX});
      const {prefixes, next} = await get(`${pathOf(bucket)}/objects?${asked}`, {signal: mine.stop.signal});
      mine.names = prefixes;
      mine.note = next !== null ? "There may be more folders. Type their name above." : prefixes.length ? "" : "No folders in here.";
    } catch (error) {
      mine.note = `The folders cannot be listed. ${error.message}`;
    }
    draw();
  };
  return (bucket, folder, choose) => {
    if (bucket !== shown.bucket || folder !== shown.folder) read(bucket, folder);
    const entry = (name, label) => html`<li><button type="button" class="quiet" @click=${event => choose(name, event.currentTarget.form)}>${label}</button></li>`;
    return html`<ul class="folder-picker" aria-label="Folders" tabindex="-1">
      ${folder ? entry(parentOf(folder), "↑ Up one folder") : nothing}
      ${shown.names.map(name => entry(name, oneLine(`${shortName(name, folder)}/`)))}
      ${shown.note ? html`<li class="dim">${shown.note}</li>` : nothing}</ul>`;
  };
}
