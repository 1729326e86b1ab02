// Downloads several files as a zip archive. The node streams it directly to the browser's download
// manager, so the page may be closed.
import {get, pathOf} from "./api.js";
import {redraw} from "./drawing.js";
import {listing} from "./file_listing.js";

/** Download these rows of the open folder, or all pages if `rows` is null. */
export async function downloadZip(rows = null) {
  const {bucket, folder, begin} = listing;
  const prefix = folder + begin;
  const say = (text, isBad = false) => {
    if (bucket === listing.bucket && folder === listing.folder) listing.news = {text, isBad};
    redraw();
  };
  const fail = reason => say(`The download did not begin. ${reason}`, true);
  try {
    const {url} = await get(`${pathOf(bucket)}/zip/link?${new URLSearchParams({prefix})}`);
    const names = rows ? JSON.stringify(rows.map(row => row.name.slice(prefix.length))) : "";
    submit(`.${url}`, names, fail);
    say("Look for the zip file among your browser's downloads. If files are left out or renamed, NOTES.txt in it names them.");
  } catch (error) {
    fail(error.message);
  }
}

let frames = 0;

/** Send a form into a hidden frame. A download leaves that empty, and an error is loaded into it. */
function submit(action, names, fail) {
  const make = (kind, properties) => Object.assign(document.createElement(kind), properties);
  const frame = make("iframe", {name: `zip-${(frames += 1)}`, hidden: true});
  const form = make("form", {action, method: "post", target: frame.name, hidden: true});
  form.append(make("input", {name: "names", value: names}));
  document.body.append(frame, form);
  frame.addEventListener("load", () => {
    if (frame.contentDocument?.URL === "about:blank") return;
    fail(reasonIn(frame.contentDocument));
    frame.remove();
  });
  form.submit();
  form.remove();
}

function reasonIn(page) {
  try {
    return JSON.parse(page.querySelector("pre").textContent).detail;
  } catch {
    return "The node is not responding.";
  }
}
