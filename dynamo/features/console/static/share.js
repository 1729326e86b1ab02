// Shares files through presigned or public URLs.
import {html, nothing} from "./vendor/lit-html.js";
import {pathOf, post} from "./api.js";
import {buckets, isReadableByAll, loadBuckets} from "./bucket_list.js";
import {copyButton} from "./copy_button.js";
import {openDialog} from "./dialog.js";
import {time} from "./format.js";
import {newIdempotencyKey} from "./long_requests.js";
import {session} from "./session.js";

const TIMES = [[3600, "an hour"], [86400, "a day"], [604800, "a week"]];
/** The lifetime in seconds of the presigned URLs for previews and downloads. */
const PAGE_S = 86400;

/** Return the unsigned URL of a file. Unlike that under /v1, it serves the newest of several siblings. */
const plainLink = (bucket, key) => new URL(pathOf(bucket, key).replace(/^v1\/buckets\/([^/]+)\/objects/, "file/$1"), document.baseURI).href;

/** Counts the presigned URLs for this page. */
let links = 0;

/**
 * Return a URL for media elements and downloads. They send no credential, so it is presigned if
 * necessary. They also use the browser's cache, so each URL is a new one.
 */
export async function linkFor(bucket, key, path, version, downloadName) {
  if (session.client === "key") {
    links += 1; // Two signatures of the same second would be equal.
    return (await post("v1/links", {bucket, key, version, seconds: PAGE_S + links % 1000, download_name: downloadName})).url;
  }
  // Nodes ignore a browser's unknown parameters.
  return `${path}${version ? "&" : "?"}fresh=${newIdempotencyKey()}${downloadName ? `&download_name=${encodeURIComponent(downloadName)}` : ""}`;
}

/** Show a link to a file. */
export async function shareFile(bucket, key, name) {
  if (session.client === "key") await loadBuckets();
  const isOpen = session.client !== "key" || (!buckets.error && isReadableByAll(bucket));
  let link = {url: isOpen ? plainLink(bucket, key) : ""};
  const make = async seconds => {
    const mine = (link = {seconds}); // A link for another period must never be shown.
    dialog.draw();
    Object.assign(mine, await post("v1/links", {bucket, key, seconds}).catch(error => ({error: error.message})));
    dialog.draw();
  };
  const dialog = openDialog({
    title: html`Share <bdi>${name}</bdi>`,
    content: () => html`
      ${isOpen ? nothing : html`<label>The presigned URL is valid for <select autofocus @change=${event => make(Number(event.target.value))}>
        ${TIMES.map(([seconds, text]) => html`<option value=${seconds}>${text}</option>`)}</select></label>`}
      ${link.error ? html`<p class="notice bad" role="alert">${link.error}
        <button type="button" @click=${() => make(link.seconds)}>Try again</button></p>` : nothing}
      <p class="row share-link"><code class="cut">${link.url || "…"}</code> ${link.url ? copyButton(link.url, "Copy link") : nothing}</p>
      <p class="dim">${link.until ? `Whoever has the link can read the file until ${time(link.until)}. ${link.until === session.expires ? "Your login ends then, and no link outlasts it." : "It expires earlier if your key is revoked."}`
        : isOpen ? "Whoever reaches this node can read the file, for as long as it exists." : nothing}</p>`,
  });
  if (!isOpen) make(TIMES[0][0]);
}
