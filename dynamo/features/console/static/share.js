// Shares files through presigned or public URLs.
import {html, nothing} from "./vendor/lit-html.js";
import {pathOf, post} from "./api.js";
import {copyButton} from "./copy_button.js";
import {openDialog} from "./dialog.js";
import {time} from "./format.js";
import {session} from "./session.js";

const TIMES = [[3600, "an hour"], [86400, "a day"], [604800, "a week"]];
/** The lifetime in seconds of the presigned URLs for previews and downloads. */
const PAGE_S = 86400;

/** Return the unsigned URL of a file. Unlike that under /v1, it serves the newest of several siblings. */
const plainLink = (bucket, key) => new URL(pathOf(bucket, key).replace(/^v1\/buckets\/([^/]+)\/objects/, "file/$1"), document.baseURI).href;

/**
 * Return a URL for media elements and downloads. They send no credential, so it is presigned if
 * necessary.
 */
export async function linkFor(bucket, key, path, version, downloadName) {
  if (session.client === "key") return (await post("v1/links", {bucket, key, version, seconds: PAGE_S, download_name: downloadName})).url;
  return downloadName ? `${path}${version ? "&" : "?"}download_name=${encodeURIComponent(downloadName)}` : path;
}

/** Show a link to a file. `isPublic` says that everybody may read it anyhow. */
export function shareFile(bucket, key, name, isPublic) {
  const link = {url: "", until: null, error: ""};
  const make = async seconds => {
    try {
      Object.assign(link, {url: "", error: ""}, await post("v1/links", {bucket, key, seconds}));
    } catch (error) {
      link.error = error.message;
    }
    dialog.draw();
  };
  const isOpen = isPublic || session.client !== "key";
  if (isOpen) link.url = plainLink(bucket, key);
  const dialog = openDialog({
    title: html`Share <bdi>${name}</bdi>`,
    content: () => html`
      ${isOpen ? nothing : html`<label>The presigned URL is valid for <select autofocus @change=${event => make(Number(event.target.value))}>
        ${TIMES.map(([seconds, text]) => html`<option value=${seconds}>${text}</option>`)}</select></label>`}
      ${link.error ? html`<p class="notice bad" role="alert">${link.error}</p>` : nothing}
      <p class="row share-link"><code class="cut">${link.url || "…"}</code> ${link.url ? copyButton(link.url, "Copy link") : nothing}</p>
      <p class="dim">${link.until ? `Whoever has the link can read the file until ${time(link.until)}. ${link.until === session.expires ? "Your login ends then, and no link outlasts it." : "It expires earlier if your key is revoked."}`
        : isOpen ? "Whoever reaches this node can read the file, for as long as it exists." : nothing}</p>`,
  });
  if (!isOpen) make(TIMES[0][0]);
}
