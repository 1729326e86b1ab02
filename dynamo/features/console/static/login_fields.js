// The fields for an access key and for the admin token: to log in, or to add one to a log-in.
import {html} from "./vendor/lit-html.js";
import {openDialog} from "./dialog.js";
import {logIn} from "./session.js";

export const keyFields = () => html`
  <label>Access key <input name="username" autofocus autocomplete="username" spellcheck="false" @input=${divide}></label>
  <label>Its secret <input name="password" type="password" autocomplete="current-password"></label>`;

export const tokenField = () => html`<label>Admin token <input name="token" type="password" autocomplete="off"></label>`;

/** The log and the command show a key as one text, ID.SECRET. Put its parts into both fields when it is pasted. */
function divide({target, data}) {
  const [id, secret] = target.value.trim().split(".");
  // An id that somebody has chosen may have dots itself. The node finds out where it ends.
  if (!secret || !/^DK[A-Z2-7]{20}$/.test(id) || data?.length === 1) return;
  target.value = id;
  target.form.password.value = secret;
}

/** Log in with the values of these fields. */
export async function logInWith({username = "", password = "", token = ""}) {
  const [id, secret] = [username.trim(), password.trim()];
  // The name "admin" with the token is what the pages for forms ask for, and what a browser may have stored.
  // A key may have this id too.
  if (id === "admin" && !secret) return logIn({token: token.trim()});
  if (id === "admin") return logIn({key: `admin.${secret}`, token: token.trim()}).catch(() => logIn({token: token.trim() || secret}));
  if (id && !secret && !id.includes(".")) throw new Error("Give the secret of the access key too. The admin token has a field of its own.");
  if (secret && !id) throw new Error("Give the access key that this secret belongs to.");
  return logIn({key: secret ? `${id}.${secret}` : id, token: token.trim()});
}

/** Ask for the credential that the visitor has not given yet. */
export function askFor(kind) {
  openDialog({
    title: kind === "key" ? "See the files too" : "See the cluster too",
    button: "Log in",
    content: kind === "key" ? keyFields : tokenField,
    act: logInWith,
  });
}
