// The page where people log in, on nodes with `access: keys`.
import {html, nothing} from "./vendor/lit-html.js";
import {redraw} from "./drawing.js";
import {keyFields, logInWith, tokenField} from "./login_fields.js";
import {session} from "./session.js";

export const title = "Log in";

const form = {error: "", isBusy: false};

export function show() {
  const error = form.error || session.error;
  return html`<form class="card login" @submit=${submit}>
    <h1>Log in</h1>
    <p class="dim">Enter an access key to work with files, the admin token to manage the cluster, or both.
      The log of the first node says where to find one of each.</p>
    ${keyFields()}
    <p class="divider dim">and / or</p>
    ${tokenField()}
    ${error ? html`<p class="notice bad" role="alert">${error}</p>` : nothing}
    <button class="main" aria-disabled=${form.isBusy}>${form.isBusy ? "Logging in…" : "Log in"}</button>
    <p class="dim">For programs: <a href="#/api">the API</a></p>
  </form>`;
}

async function submit(event) {
  event.preventDefault();
  if (form.isBusy) return;
  Object.assign(form, {error: "", isBusy: true});
  redraw();
  form.error = await logInWith(Object.fromEntries(new FormData(event.target))).then(() => "", error => error.message);
  form.isBusy = false;
  redraw();
}
