// The user menu in the header, and the check for public buckets.
import {html, nothing} from "./vendor/lit-html.js";
import {get, pathOf} from "./api.js";
import {redraw} from "./drawing.js";
import {menu} from "./menu.js";
import {logOut, session} from "./session.js";

/** Whether each bucket can be listed anonymously. Null while the request is in flight. */
const open = new Map();

/** Return true if a user without a key may list the files of a bucket. */
export function isPublic(bucket) {
  if (bucket && !open.has(bucket)) {
    open.set(bucket, null);
    get(`${pathOf(bucket)}/objects?limit=1`).then(() => true, () => false).then(answer => {
      open.set(bucket, answer);
      redraw();
    });
  }
  return open.get(bucket) ?? false;
}

/** Return a menu with the name of the user's key, or a link to log in. */
export function visitor() {
  const {client, key} = session;
  if (client === "everybody") return nothing;
  if (client === "nobody") return location.hash.length > 2 ? html`<a class="button" href="#/">Log in</a>` : nothing;
  const keyName = key?.name || key?.id;
  const name = session.person || (session.hasToken ? "admin" : keyName);
  // A phone has no room for this part.
  const detail = !session.hasToken ? "" : session.person ? " (admin)" : key ? ` with key ${keyName}` : "";
  // Most users never add a credential, so its dialog is loaded when somebody does.
  const add = kind => import("./login_fields.js").then(({askFor}) => askFor(kind));
  return menu(html`<b class="cut"><bdi>${name}</bdi><span class="detail">${detail}</span></b>`, html`
    ${session.user ? html`<p>You are logged in as <b>${session.user}</b>.</p>` : nothing}
    <p>${session.hasToken ? `You see the cluster and its keys${key ? "." : ", but no files."}` : session.may_observe ? "You observe the cluster, and cannot change it." : nothing}
      ${key ? html`You see what the access key <b>${key.id}</b> may read.` : nothing}</p>
    ${key ? nothing : html`<button @click=${() => add("key")}>Add an access key…</button>`}
    ${session.hasToken ? nothing : html`<button @click=${() => add("token")}>Add the admin token…</button>`}
    <button @click=${() => logOut()}>Log out</button>`, "visitor");
}
