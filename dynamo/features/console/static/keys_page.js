// The Keys page: the access keys of the cluster, and what each of them may do.
import {html, nothing} from "./vendor/lit-html.js";
import {once} from "./actions.js";
import {get, post} from "./api.js";
import {redraw} from "./drawing.js";
import {day, names} from "./format.js";
import {OBSERVES, askToRevoke, askToRotate, makeKey} from "./key_dialogs.js";
import {keyPolicy} from "./key_policy.js";
import {keyPermissions, onceWithoutDefault} from "./key_permissions.js";
import {accountLabel, accountsOf, nameAccounts} from "./service_accounts.js";

export const title = "Keys";
const ASK_MS = 10000;
let timer = 0;
let latestRead = 0;

/** The keys and the bucket names, null until loaded. */
const known = {number: 0, keys: null, buckets: null, silent: [], error: "", told: ""};

export function enter() {
  read();
  timer = setInterval(() => document.hidden || read(), ASK_MS);
}

export function leave() {
  clearInterval(timer);
  known.told = "";
}

async function read() {
  const number = (latestRead += 1);
  try {
    const [{keys, silent = []}, {buckets}] = await Promise.all([get("v1/keys"), get("v1/buckets")]);
    if (number < known.number) return; // A later read has answered sooner.
    Object.assign(known, {number, keys, silent, buckets: buckets.map(({name}) => name), error: ""});
  } catch (error) {
    known.error = error.message;
  }
  redraw();
}

/** Render the page, with the details of the key selected in the URL. */
export function show([open]) {
  const {keys, silent, error, told} = known;
  const chosen = keys?.find(key => key.id === open);
  return html`<div class="title"><h1 tabindex="-1">Keys</h1><button class="main" ?disabled=${!known.buckets} @click=${once(() => makeKey(read))}>New key</button></div>
    ${error ? html`<p class="card notice bad" role="alert">${error}</p>` : nothing}
    <p class="card notice well" role="status" ?hidden=${!told}>${told}</p>
    ${keys || error ? nothing : html`<p class="card empty late dim" role="status">Loading the keys…</p>`}
    ${keys?.length === 0 ? empty() : nothing}
    ${keys?.length ? html`<div class="keys-page">
      <section class="card" aria-label="All keys">
        ${silent.length ? html`<p class="warn" role="status">${describeSilence(silent)}</p>` : nothing}
        ${table(keys, open)}</section>
      ${chosen ? details(chosen) : nothing}
    </div>` : nothing}`;
}

const describeSilence = silent =>
  `The uses of keys through ${names(silent.map(({node}) => node))} are unknown (${names([...new Set(silent.map(({why}) => why))], 3)}).`;

const empty = () => html`<section class="card empty"><p><b>There are no keys yet.</b></p>
  <p class="dim">People and programs need one to store and read files. Each key can access only the buckets that you choose.</p></section>`;

const table = (keys, open) => html`<table class="key-list stacked">
  <thead><tr><th>Name</th><th>Permissions</th><th>Last used</th><th class="wide">Expires</th></tr></thead>
  <tbody>${keys.map(key => html`<tr class=${key.id === open ? "chosen" : ""}>
    <th scope="row"><a href=${`#/keys/${encodeURIComponent(key.id)}`}>${key.name || "(no name)"}</a><code class="dim">${key.id}</code>${accountLabel(key)}</th>
    <td class="summary">${sumUp(key)}</td><td data-label="Last used">${lastUse(key)}</td><td data-label="Expires" class="wide ${isOver(key) ? "warn" : "dim"}">${ends(key)}</td></tr>`)}</tbody>
</table>`;

const isOver = ({expires}) => expires !== null && Date.parse(expires) < Date.now();

const ends = key => (key.expires === null ? "never" : isOver(key) ? `expired ${day(key.expires)}` : day(key.expires));

const clock = date => date.toLocaleTimeString("en-GB", {hour: "2-digit", minute: "2-digit"});

/** Return a day with its time, such as "today 15:37" or "12 Dec 15:37". */
function moment(iso) {
  const time = clock(new Date(iso));
  return day(iso).endsWith(time) ? day(iso) : `${day(iso)} ${time}`;
}

/** Return what is proven about a key's last use. */
function lastUse({last_use: {status, hour, unused_since: since} = {}}) {
  const span = hour && `${moment(hour)}–${clock(new Date(Date.parse(hour) + 3600000))}`;
  if (status === "used") return span;
  if (status === "never") return "never";
  if (status !== "not_since") return span ? `${span}, or later` : "unknown";
  return html`unused since ${moment(since)} <span class="dim">(${span ? `last known use: ${span}` : "earlier use is unknown"})</span>`;
}

/** Return what a key may do, in a few words. */
function sumUp({rights, in_all_buckets: everywhere, create_buckets: makes, observe, policy, disabled}) {
  if (disabled) return html`<span class="warn">disabled by an import</span>`;
  const held = new Map();
  for (const {bucket, prefix, right} of [...everywhere.map(each => ({...each, bucket: "all buckets"})), ...rights]) {
    const place = prefix ? `${bucket}/${prefix}` : bucket;
    held.set(place, [...(held.get(place) ?? []), right]);
  }
  const verbOf = found => (found.includes("owner") ? "owns" : found.length > 1 ? "reads and writes" : found[0] === "read" ? "reads" : "writes");
  const said = ["owns", "reads and writes", "reads", "writes"].flatMap(verb => {
    const places = [...held].filter(([, found]) => verbOf(found) === verb).map(([place]) => place);
    return places.length ? [`${verb} ${names(places, 4)}`] : [];
  });
  if (makes) said.push("creates buckets");
  if (observe) said.push("observes the cluster");
  if (policy) said.push(said.length ? "subject to its policy" : "what its policy allows");
  if (policy?.session) said.push("limited by a session policy");
  return said.length ? said.join(", ") : html`<span class="dim">nothing yet</span>`;
}

const toggleObserve = ({id, observe}) => post(`v1/keys/${encodeURIComponent(id)}/observe`, {observe: !observe}, "PUT").finally(read);

function details(key) {
  const accounts = accountsOf(key.id, known.keys);
  const revoked = told => {
    known.told = told;
    location.hash = "#/keys";
    return read();
  };
  return html`<section class="card details" aria-labelledby="key">
    <div class="row"><h2 id="key" class="wrap" tabindex="-1">${key.name || "(no name)"}</h2>
      <a class="button quiet close" href="#/keys" aria-label="Close the key">✕</a></div>
    <dl class="facts"><div><dt>Key</dt><dd><code>${key.id}</code> ${accountLabel(key)}</dd></div>
      ${accounts.length ? html`<div><dt>Service accounts</dt><dd><bdi>${nameAccounts(accounts)}</bdi></dd></div>` : nothing}
      <div><dt>Creates buckets</dt><dd>${key.create_buckets ? "yes, and owns them" : key.policy ? "if its policy allows it" : "no"}</dd></div>
      <div><dt>Expires</dt><dd>${ends(key)}</dd></div>
      <div><dt>Last used</dt><dd>${lastUse(key)}</dd></div></dl>
    <label class="check"><input type="checkbox" .checked=${Boolean(key.observe)} @click=${onceWithoutDefault(() => toggleObserve(key))}> ${OBSERVES}</label>
    ${keyPermissions({...key, accounts}, known.buckets ?? [], read)}
    ${keyPolicy(key, read)}
    <div class="links"><button @click=${once(() => askToRotate(key.id))}>New secret…</button><button @click=${once(() => askToRevoke(key.id, revoked))}>Revoke…</button></div>
  </section>`;
}
