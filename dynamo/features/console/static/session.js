// The visitor's identity. On a node with `access: keys` people log in with a key, the admin token, or both.
//
// The credentials stay in this tab. The browser forgets them with the tab, and sends them to no other node.
import {LOGGED_OUT, authorize, get, onRefusal} from "./api.js";
import {redraw} from "./drawing.js";

const CREDENTIAL = "dynamo-credentials";
const REASON = "dynamo-logged-out";

/** The visitor, as the node answers. */
export const session = {
  /** "everybody" if nobody has to log in, else "nobody", "key", or "admin" for the token alone. Empty at first. */
  client: "",
  /** True if the visitor has given the admin token, with or without a key. */
  hasToken: false,
  /** The visitor's access key with its rights, or null. */
  key: null,
  /** The address for clients that speak S3, or null. */
  s3: null,
  /** Why the visitor has to log in again, or "". */
  error: "",
  /** Why the node has not said yet who the visitor is, or "". */
  silence: "",
};

const AGAIN_MS = 2000;

let opened = () => {};
/** True while a credential is tried. Its refusal does not end the log-in that exists. */
let isTrying = false;
/** Uploads and other work that must not be lost when a log-in ends. */
let work = {isBusy: () => false, resume: () => {}};

const stored = () => JSON.parse(sessionStorage.getItem(CREDENTIAL) ?? "{}");

const askAs = (credential, path = "v1/access") => get(path, {headers: credential ? {Authorization: `Bearer ${credential}`} : {}});

/** Return the visitor that has these credentials. */
async function identify({key, token}) {
  const [first, second] = await Promise.all([askAs(key || token), key && token ? askAs(token) : null]);
  return {...first, hasToken: (second ?? first).client === "admin"};
}

/** Ask the node who the visitor is. Call `listener` now, and again when somebody has logged in. */
export async function openSession(listener) {
  opened = listener;
  authorize(stored());
  session.error = sessionStorage.getItem(REASON) ?? "";
  sessionStorage.removeItem(REASON);
  while (!session.client) {
    try {
      take(await identify(stored()));
    } catch (error) {
      if (error.status === 404) return take({client: "everybody"}); // An older node has no such route.
      session.silence = error.message;
      redraw();
      await new Promise(done => setTimeout(done, AGAIN_MS));
    }
  }
}

/** Ask again what the visitor's key may do. Somebody may have given it a right, or taken one. */
export async function readRights() {
  if (session.client !== "key") return;
  const {client, key} = await askAs(stored().key);
  if (client === session.client) session.key = key;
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
  const all = {key: key || stored().key, token: token || stored().token};
  const told = await identify(all);
  sessionStorage.setItem(CREDENTIAL, JSON.stringify(all));
  authorize(all);
  take({...told, error: ""});
  work.resume();
}

/** Throw an error that begins with `wrong` unless the node knows a credential as this `kind` of client. */
async function check(credential, kind, wrong) {
  if (/[^ -\xff]/.test(credential)) throw new Error(`${wrong}: it has a character that none has. Copy it again.`);
  const {client} = await askAs(credential).catch(error => {
    if (!LOGGED_OUT.has(error.code) || error.code === "key_expired") throw error;
    const why = error.code === "wrong_secret" ? ": the secret does not belong to it" : kind === "key" ? ": the cluster has no such key. It may have been revoked" : "";
    throw new Error(`${wrong}${why}.`);
  });
  const found = {metrics: "this token only reads the metrics", key: "this is an access key", admin: "this is the admin token"};
  if (client !== kind && client in found) throw new Error(`${wrong}: ${found[client]}.`);
}

/** Forget the credential and all that it has shown. `reason` says why the visitor has to log in again. */
export function logOut(reason = "") {
  sessionStorage.removeItem(CREDENTIAL);
  if (reason) sessionStorage.setItem(REASON, reason);
  location.reload();
}

/** Return true if the visitor may see the cluster: its nodes, its state and its keys. */
export const seesCluster = () => session.client === "everybody" || session.hasToken;

/** Return true if the visitor may make buckets. */
export const mayMakeBuckets = () => seesCluster() || Boolean(session.key?.create_buckets || session.key?.policy);

/**
 * Return false if the visitor can certainly not do this with a file. `right` is "read" or "write". A
 * key may have further rights by a policy, so only the node knows for sure.
 */
export function may(right, bucket, name = "") {
  if (session.client !== "key") return session.client === "everybody" || (right === "read" && session.client === "nobody");
  const rights = rightsIn(bucket);
  return !rights.length || Boolean(session.key.policy) || rights.some(found => [right, "owner"].includes(found.right) && name.startsWith(found.prefix ?? ""));
}

/** Return true if the visitor may change a bucket's properties and rights. */
export function owns(bucket) {
  return seesCluster() || rightsIn(bucket).some(found => found.right === "owner");
}

const rightsIn = bucket => (session.key ? [...session.key.in_all_buckets, ...session.key.rights.filter(found => found.bucket === bucket)] : []);

// A key may be revoked or end while the page is open.
onRefusal(error => {
  if (isTrying || !sessionStorage.getItem(CREDENTIAL)) return;
  if (!work.isBusy()) return logOut(error.message);
  // To load the page again would lose the files that are still to be uploaded.
  sessionStorage.removeItem(CREDENTIAL);
  authorize({});
  Object.assign(session, {client: "nobody", hasToken: false, key: null, error: error.message});
  redraw();
});
