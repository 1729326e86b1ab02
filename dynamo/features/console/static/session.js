// The user's identity. On a node with `access: keys` people log in with a key, the admin token, or both.
//
// The credentials stay in this tab. `credentials.js` says for how long.
import {LOGGED_OUT, authorize, get, onRefusal} from "./api.js";
import {forgetCredentials, hasCredentials, logOutOtherTabs, requireIssuerLogin, storeCredentials, storedCredentials, watchLogin} from "./credentials.js";
import {redraw} from "./drawing.js";

const REASON = "dynamo-logged-out";

/** The current user, as reported by `/v1/access`. */
export const session = {
  /** "everybody" if nobody has to log in, else "nobody", "key", or "admin" for the token alone. Empty at first. */
  client: "",
  /** True if the user has given the admin token, with or without a key. */
  hasToken: false,
  /** The user's access key with its permissions, or null. */
  key: null,
  /** The name of a user with temporary credentials, as after single sign-on, or "". */
  user: "",
  /** The short name of a person whom an issuer has confirmed, or "". */
  person: "",
  /** The key's own folders, as `{bucket, prefix, personal}`. Personal ones come first. */
  folders: [],
  /** Whether the key may create buckets. */
  may_create_buckets: false,
  /** Whether the key may observe the cluster at this address. */
  may_observe: false,
  /** The end of the temporary credentials, or null. */
  expires: null,
  /** The S3 endpoint, or null. */
  s3: null,
  /** The API addresses of some nodes, the responding one first. */
  nodes: [],
  /** Why the user has to log in again, or "". */
  error: "",
  /** The error of the initial access check, or "". */
  silence: "",
};

const AGAIN_MS = 2000;

let opened = () => {};
/** True while a new credential is being checked. Its rejection must not end the session. */
let isTrying = false;
/** Uploads and other work that must not be lost when a log-in ends. */
let work = {isBusy: () => false, resume: () => {}};

const askAs = (credential, path = "v1/access") => get(path, {headers: credential ? {Authorization: `Bearer ${credential}`} : {}});

const permissionsOf = ({key, folders = [], may_create_buckets, may_observe}) => ({key, folders, may_create_buckets, may_observe});

/** Return the user that has these credentials. */
async function identify({key, token}) {
  const [first, second] = await Promise.all([askAs(key || token), key && token ? askAs(token) : null]);
  const login = first.session ?? second?.session;
  const user = login?.display_name && login.display_name !== login.subject ? `${login.display_name} (${login.subject})` : login?.subject;
  const person = login?.issuer ? login.display_name || login.subject : "";
  return {...first, ...permissionsOf(first), user: user ?? "", person, expires: first.session?.expires ?? null, hasToken: (second ?? first).client === "admin"};
}

/** Ask the node who the user is. Call `listener` now, and again when somebody has logged in. */
export async function openSession(listener) {
  opened = listener;
  watchLogin(() => endLogin("You have logged out in another tab."));
  authorize(storedCredentials());
  session.error = sessionStorage.getItem(REASON) ?? "";
  sessionStorage.removeItem(REASON);
  while (!session.client) {
    try {
      take(await identify(storedCredentials()));
    } catch (error) {
      session.silence = error.message;
      redraw();
      await new Promise(done => setTimeout(done, AGAIN_MS));
    }
  }
}

/** Return the user's temporary credentials for S3, or null. The secret of a permanent key is never shown. */
export function temporaryCredentials() {
  if (session.client !== "key" || !session.expires) return null;
  const [key, secret, token] = storedCredentials().key.split(".");
  return {key, secret, token};
}

/** Reload the permissions of the user's key. */
export async function readPermissions() {
  if (session.client !== "key") return;
  const access = await askAs(storedCredentials().key);
  if (access.client !== session.client) return;
  const sawCluster = seesCluster();
  Object.assign(session, permissionsOf(access));
  if (seesCluster() && !sawCluster) opened();
}

/** If `isBusy()` when a log-in ends, keep the page, and call `resume` when somebody has logged in again. */
export function keepWork(isBusy, resume) {
  work = {isBusy, resume};
}

function take(told) {
  Object.assign(session, told);
  opened();
  redraw();
}

/** Log in, or add a `key` or the `token` to the log-in. Throw an error that says which of them is wrong. */
export async function logIn({key, token}) {
  if (!key && !token) throw new Error("Give an access key with its secret, or the admin token.");
  isTrying = true;
  try {
    if (key) await check(key, "key", "The access key is wrong");
    if (token) await check(token, "admin", "The admin token is wrong");
    // The node may serve the admin's pages at another port, and then says so.
    if (token) await askAs(token, "v1/problems");
  } finally {
    isTrying = false;
  }
  const all = {key: key || storedCredentials().key, token: token || storedCredentials().token};
  const told = await identify(all);
  storeCredentials(all);
  authorize(all);
  take({...told, error: ""});
  work.resume();
}

/** Throw an error that begins with `wrong` unless the node knows a credential as this `kind` of client. */
async function check(credential, kind, wrong) {
  if (/[^ -\xff]/.test(credential)) throw new Error(`${wrong}: it contains an invalid character. Copy it again.`);
  const {client} = await askAs(credential).catch(error => {
    if (!LOGGED_OUT.has(error.code) || /expired|session/.test(error.code)) throw error;
    const why = error.code === "wrong_secret" ? ": the secret does not belong to it" : kind === "key" ? ": the cluster has no such key. It may have been revoked" : "";
    throw new Error(`${wrong}${why}.`);
  });
  const found = {metrics: "this token only reads the metrics", key: "this is an access key", admin: "this is the admin token"};
  if (client !== kind && client in found) throw new Error(`${wrong}: ${found[client]}.`);
}

/** End the login in this tab, and forget all that it has shown. `reason` says why the user has to log in again. */
function endLogin(reason, keepsWork = true) {
  forgetCredentials();
  authorize({});
  // Reloading would lose pending uploads, and the user can refuse it. So the page must be logged out without it.
  if (work.isBusy()) {
    Object.assign(session, {client: "nobody", hasToken: false, may_observe: false, key: null, folders: [], error: reason});
    for (const dialog of document.querySelectorAll("dialog")) dialog.close();
    redraw();
    if (keepsWork) return;
  }
  if (reason) sessionStorage.setItem(REASON, reason);
  location.reload();
}

/** End the login in all tabs that show this address. */
export function logOut() {
  if (session.user) requireIssuerLogin();
  logOutOtherTabs();
  endLogin("", false);
}

/** Return true if the user may change the cluster, its buckets and its keys. */
export const managesCluster = () => session.client === "everybody" || session.hasToken;

/** Return true if the user may see the cluster: its nodes, its state and its audit log. */
export const seesCluster = () => managesCluster() || Boolean(session.may_observe);

export const mayMakeBuckets = () => managesCluster() || Boolean(session.may_create_buckets);

export const foldersIn = bucket => session.folders.filter(folder => folder.bucket === bucket);

/** Return the folder in which the user starts: their personal one, or the only place that their key may use. */
export function homeFolder() {
  const {key, folders: [folder]} = session;
  if (!folder || seesCluster()) return null;
  const isInFolder = right => right.bucket === folder.bucket && right.prefix?.startsWith(folder.prefix);
  const isOnlyPlace = !key.policy && !key.in_all_buckets.length && !mayMakeBuckets() && key.rights.every(isInFolder);
  return folder.personal || isOnlyPlace ? folder : null;
}

/**
 * Return false if the user certainly lacks the "read" or "write" permission on a file. A policy may
 * grant more, so only the node knows for sure. A `name` of null means any file.
 */
export function may(right, bucket, name = "") {
  if (session.client !== "key") return session.client === "everybody" || (right === "read" && session.client === "nobody");
  const rights = rightsIn(bucket);
  return !rights.length || Boolean(session.key.policy) || rights.some(found => [right, "owner"].includes(found.right) && (name === null || name.startsWith(found.prefix ?? "")));
}

/** Return true if the user may change a bucket's properties and permissions. */
export function owns(bucket) {
  return managesCluster() || rightsIn(bucket).some(found => found.right === "owner");
}

const rightsIn = bucket => (session.key ? [...session.key.in_all_buckets, ...session.key.rights.filter(found => found.bucket === bucket)] : []);

// A key may be revoked or expire while the page is open.
onRefusal(error => {
  if (!isTrying && hasCredentials()) endLogin(error.message);
});
