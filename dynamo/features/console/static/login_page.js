// The page where people log in, on nodes with `access: keys`.
import {html, nothing} from "./vendor/lit-html.js";
import {get} from "./api.js";
import {redraw} from "./drawing.js";
import {keyFields, logInWith, tokenField} from "./login_fields.js";
import {logIn, session} from "./session.js";
import {finishSignIn, isReturning, startSignIn} from "./sign_in.js";

export const title = "Log in";

const form = {error: "", isBusy: false};
/** The names of the issuers that offer single sign-on. */
let issuers = [];
/** The result of a single sign-on while the user chooses among several keys, or null. */
let choice = null;

export function enter() {
  // The form works without this list.
  get("v1/sign-in").then(answer => ({issuers} = answer), () => {}).then(redraw);
  if (isReturning()) attempt(finish);
}

export function show() {
  const error = form.error || session.error;
  const notice = error ? html`<p class="notice bad" role="alert">${error}</p>` : nothing;
  if (choice) return html`<section class="card login">
    <h1>Choose an access key</h1>
    <p class="dim">Your account can act as each of these keys. To switch later, log out and in again.</p>
    ${choice.keys.map(key => html`<button @click=${() => attempt(() => useSessions(choice, key))}>${key.name} <span class="dim">${key.key_id === key.name ? nothing : key.key_id}</span></button>`)}
    ${notice}
  </section>`;
  return html`<form class="card login" @submit=${submit}>
    <h1>Log in</h1>
    ${issuers.map(name => html`<button type="button" class="main" aria-disabled=${form.isBusy} @click=${() => attempt(() => startSignIn(name))}>Continue with ${name}</button>`)}
    ${issuers.length ? html`${notice}<p class="divider dim">or</p>` : nothing}
    <p class="dim">Enter an access key to work with files or to observe, the admin token to manage the cluster, or both.
      The log of the first node says where to find one of each.</p>
    ${keyFields()}
    <p class="divider dim">and / or</p>
    ${tokenField()}
    ${issuers.length ? nothing : notice}
    <button class=${issuers.length ? "" : "main"} aria-disabled=${form.isBusy}>${form.isBusy ? "Logging in…" : "Log in"}</button>
    <p class="dim">For programs: <a href="#/api">the API</a></p>
  </form>`;
}

function submit(event) {
  event.preventDefault();
  attempt(() => logInWith(Object.fromEntries(new FormData(event.target))));
}

/** Run one step of a login unless another is running, and show its error. */
async function attempt(step) {
  if (form.isBusy) return;
  Object.assign(form, {error: "", isBusy: true});
  redraw();
  form.error = await step().then(() => "", error => error.message);
  form.isBusy = false;
  redraw();
}

async function finish() {
  const {sessions, page} = await finishSignIn();
  const result = {page, keys: sessions.filter(each => each.key_id), admin: sessions.find(each => !each.key_id)};
  if (result.keys.length > 1) choice = result;
  else await useSessions(result, result.keys[0]);
}

async function useSessions({admin, page}, key) {
  await logIn({key: key?.credential, token: admin?.credential}).catch(error => {
    // If another port serves the admin's pages, the user can still work with files here.
    if (error.code !== "admin_port" || !key) throw error;
    return logIn({key: key.credential});
  });
  choice = null;
  if (page) location.replace(page);
}
