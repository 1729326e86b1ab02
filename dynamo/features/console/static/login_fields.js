// The fields for an access key and for the admin token: to log in, or to add one to a log-in.
import {html} from "./vendor/lit-html.js";
import {openDialog} from "./dialog.js";
import {logIn} from "./session.js";

export const keyFields = () => html`
  <label>Access key <input name="username" autofocus autocomplete="username" spellcheck="false" @input=${divide}></label>
  <label>Its secret <input name="password" type="password" autocomplete="current-password"></label>`;

export const tokenField = () => html`<label>Admin token <input name="token" type="password" autocomplete="off"></label>`;

/** Split a pasted ID.SECRET, as the log and the CLI print it, into the two fields. */
function divide({target, data}) {
  const [id, secret] = target.value.trim().split(".");
  // A custom key id may contain dots, so only the node can split it.
  if (!secret || !/^DK[A-Z2-7]{20}$/.test(id) || data?.length === 1) return;
  target.value = id;
  target.form.password.value = secret;
}

export async function logInWith({username = "", password = "", token = ""}) {
  const [id, secret] = [username.trim(), password.trim()];
  // The form-based pages use the user name "admin" with the token, and a browser may have saved
  // that pair. But "admin" is also a valid key id.
  if (id === "admin" && !secret) return logIn({token: token.trim()});
  if (id === "admin") return logIn({key: `admin.${secret}`, token: token.trim()}).catch(() => logIn({token: token.trim() || secret}));
  if (id && !secret && !id.includes(".")) throw new Error("Give the secret of the access key too. The admin token has a field of its own.");
  if (secret && !id) throw new Error("Give the access key that this secret belongs to.");
  return logIn({key: secret ? `${id}.${secret}` : id, token: token.trim()});
}

/** Ask for the credential that the user has not given yet. */
export function askFor(kind) {
  openDialog({
    title: kind === "key" ? "Add an access key" : "Add the admin token",
    button: "Log in",
    content: kind === "key" ? keyFields : tokenField,
    act: logInWith,
  });
}
