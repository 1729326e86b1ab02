// File previews. Stored content can never run scripts here: images are shown only as images, text
// as plain text, PDFs in the browser's viewer, and HTML not at all.
import {html, nothing} from "./vendor/lit-html.js";
import {ApiError, send} from "./api.js";
import {redraw} from "./drawing.js";
import {keepFocus} from "./focus.js";
import {size} from "./format.js";

const TEXT_BYTES = 65536;
/** The largest PDF file that is shown. The page has to hold all of it. */
const PDF_BYTES_MAX = 100e6;

const BY_ENDING = {
  image: /\.(png|jpe?g|gif|webp|avif|svg|bmp|ico)$/i,
  audio: /\.(mp3|ogg|oga|opus|wav|flac|m4a|aac)$/i,
  video: /\.(mp4|m4v|webm|ogv|mov)$/i,
  pdf: /\.pdf$/i,
  none: /\.(html?|xhtml|zip|gz|xz|zst|7z|tar|iso)$/i,
};

/** Return how to show a file: "image", "audio", "video", "pdf", "none", or "text" if it may be one. */
export function kindOf(name, type = "") {
  const [family] = type.split("/");
  if (/html/.test(type)) return "none";
  if (/pdf/.test(type)) return "pdf";
  if (["image", "audio", "video"].includes(family)) return family;
  // Clients such as curl send no meaningful Content-Type.
  return Object.keys(BY_ENDING).find(kind => BY_ENDING[kind].test(name)) ?? "text";
}

/** Read the start of a text file. Return null for a binary file. */
export async function readText(path, bytes, signal) {
  if (!bytes) return "";
  const headers = {Range: `bytes=0-${TEXT_BYTES - 1}`};
  const response = await send("GET", path, {headers, signal});
  if (response.status === 200 && bytes > TEXT_BYTES) throw new ApiError(0, "", "The node ignored the range request.");
  const data = await response.arrayBuffer();
  try {
    // With `stream`, a letter that is cut off at the end is left out and is no error.
    const text = new TextDecoder("utf-8", {fatal: true}).decode(data, {stream: true});
    return text.includes("\0") ? null : text;
  } catch {
    return null;
  }
}

/**
 * Return the preview of a file or version. `file` has `name`, `kind`, `type`, `path`, `link`, `size`,
 * and `text`, which is undefined until it was read.
 */
export function preview(file) {
  const {kind, text} = file;
  if (["image", "audio", "video"].includes(kind)) return (file.player ??= player(file));
  if (kind === "pdf" && navigator.pdfViewerEnabled && file.size <= PDF_BYTES_MAX) return pdf(file);
  if (["none", "pdf"].includes(kind) || text === null) {
    return html`<p class="dim">The console does not show this file. Download it to open it.</p>`;
  }
  if (text === undefined) return html`<p class="dim">Reading…</p>`;
  if (text === "") return html`<p class="dim">The file is empty.</p>`;
  return html`<pre tabindex="0" aria-label="Beginning of the file">${text}</pre>
    ${file.size > TEXT_BYTES ? html`<p class="dim">These are the first 64 kB of ${size(file.size)}.</p>` : nothing}`;
}

/** The displayed PDF: its `id` and, once loaded, its `address` or an `error`. */
let shownPdf = {};

const idOf = ({path, etag}) => `${path} ${etag}`;

/**
 * Render a PDF, or a button to show it. PDF viewers have a large attack surface, so this is opt-in.
 */
function pdf(file) {
  const {address, error} = shownPdf.id === idOf(file) ? shownPdf : {error: ""};
  if (address) return html`<iframe class="preview" title="Preview" src="${address}#navpanes=0&view=FitH"></iframe>`;
  if (error === undefined) return html`<p class="dim" role="status">Reading…</p>`;
  return html`<div class="links"><button @click=${() => showPdf(file)}>Show the PDF</button> <span class="warn" role="status">${error}</span></div>`;
}

/** Force the PDF media type, whatever was stored, so that the frame can never render HTML. */
async function showPdf(file) {
  URL.revokeObjectURL(shownPdf.address);
  const mine = (shownPdf = {id: idOf(file)});
  redraw();
  try {
    const data = new Blob([await (await send("GET", file.path)).blob()], {type: "application/pdf"});
    if (!(await data.slice(0, 1024).text()).includes("%PDF-")) throw new Error("This is not a PDF file.");
    if (mine === shownPdf) mine.address = URL.createObjectURL(data);
  } catch (error) {
    mine.error = error.message;
  }
  redraw();
  keepFocus(() => document.querySelector("#file"));
}

/** Create a new media element. A reused one would show the previous file while loading. */
function player({kind, path, link, name, type}) {
  const element = document.createElement(kind === "image" ? "img" : kind);
  if (kind === "image") element.alt = "Preview";
  else Object.assign(element, {controls: true, preload: "metadata"});
  element.className = "preview";
  element.addEventListener("error", () => {
    const sorry = document.createElement("p");
    sorry.className = "dim";
    sorry.textContent = "This browser cannot show the file. Download it to open it.";
    element.replaceWith(sorry);
  });
  if (kind === "image" && /\.svg$/i.test(name) && !type.startsWith("image/")) showDrawing(element, path);
  else element.src = link;
  return element;
}

/** Show an SVG that was stored without its type. Browsers recognise all other pictures by their bytes. */
async function showDrawing(image, path) {
  const data = await (await send("GET", path)).arrayBuffer();
  const address = URL.createObjectURL(new Blob([data], {type: "image/svg+xml"}));
  image.addEventListener("load", () => URL.revokeObjectURL(address), {once: true});
  image.src = address;
}
