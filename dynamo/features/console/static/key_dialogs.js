// Dialogs for creating, rotating and revoking access keys.
import {html, nothing} from "./vendor/lit-html.js";
import {get, pathOf, post, send} from "./api.js";
import {clientExamples} from "./client_examples.js";
import {copyButton} from "./copy_button.js";
import {openDialog} from "./dialog.js";
import {readable} from "./file_names.js";
import {names} from "./format.js";
import {accountsChoice, changeAccounts, nameAccounts, openKeyChange} from "./service_accounts.js";
import {logIn, session} from "./session.js";

const DAY_MS = 86400000;
const ENDS = [["", "never"], ["1", "tomorrow"], ["30", "in 30 days"], ["90", "in 90 days"], ["365", "in a year"]];
const OVERLAPS = [["0", "immediately"], ["3600", "in an hour"], ["86400", "in a day"]];
const MAY = [["read write", "read and write"], ["read", "only read"], ["write", "only write"], ["owner", "own the bucket"]];
export const OBSERVES = "It may observe the cluster: its state and audit log, with all names but no content";

const options = list => list.map(([value, text]) => html`<option value=${value}>${text}</option>`);

/** Prompt for a name and permissions, create the key, and show its secret. */
export async function makeKey(changed) {
  const buckets = (await get("v1/buckets")).buckets.map(({name}) => name);
  openDialog({
    title: "New key",
    button: "Create key",
    isReady: ({name}) => Boolean(name?.trim()),
    content: ({fields}) => html`
      <label>Name <input name="name" required autofocus autocomplete="off" maxlength="255" placeholder="who or what uses it, such as backup"></label>
      ${buckets.length ? html`<label>Bucket <select name="bucket"><option value="">none yet</option>${buckets.map(name => html`<option>${name}</option>`)}</select></label>` : nothing}
      ${fields.bucket ? html`<label>It may <select name="may">${options(MAY)}</select></label>` : nothing}
      <label class="check"><input type="checkbox" name="makes" ?checked=${!buckets.length}> It may create buckets, and owns them</label>
      <label class="check"><input type="checkbox" name="observes"> ${OBSERVES}</label>
      <label>Expires <select name="ends">${options(ENDS)}</select></label>
      <details><summary>Choose its id and secret</summary>
        <label>Id <input name="key_id" autocomplete="off" spellcheck="false" placeholder="random"></label>
        <label>Secret <input name="secret" type="password" autocomplete="new-password" placeholder="random"></label>
        <label class="check"><input type="checkbox" name="reuses_id"> Reuse the id of a revoked key, and inherit its buckets</label></details>`,
    act: async ({name, bucket, may = "read write", makes, observes, ends, key_id: id, secret, reuses_id: reusesId}) => {
      const {keys} = await get("v1/keys");
      if (keys.some(key => key.id === id.trim())) throw new Error("A key has this id already. Choose another one.");
      if (keys.some(key => key.name === name.trim())) throw new Error("A key has this name already. Choose another one.");
      const expires = ends ? new Date(Date.now() + ends * DAY_MS).toISOString() : null;
      const key = await post("v1/keys", {name: name.trim(), expires, create_buckets: Boolean(makes), ...observes && {observe: true}, id: id.trim() || null, secret: secret || null, reuse_id: Boolean(reusesId)});
      let error = "";
      try {
        for (const right of bucket ? may.split(" ") : []) await post(`${pathOf(bucket)}/keys/${encodeURIComponent(key.id)}`, {right}, "PUT");
      } catch (failed) {
        error = `The key was created, but may lack permissions on ${bucket}: ${failed.message}`;
      }
      changed();
      showSecret(key, bucket, error);
    },
  });
}

/** Show a new key with its secret and client examples. */
function showSecret(key, bucket, error) {
  const line = (label, value) => html`<p class="command"><span>${label}</span><code>${value}</code> ${copyButton(value)}</p>`;
  const lines = clientExamples({bucket: bucket || "photos", key: key.id, secret: key.secret}, () => dialog.draw());
  const dialog = openDialog({
    title: html`The key ${key.name}`,
    isWide: true,
    content: () => html`${error ? html`<p class="notice bad" role="alert">${error}</p>` : nothing}
      ${line("Key", key.id)}${line("Secret", key.secret)}
      <p class="notice">Copy the secret now. It cannot be shown again, and a lost one has to be replaced.</p>
      ${lines()}`,
  });
}

/** Rotate a key's secret after confirmation, and show the new one. */
export function askToRotate(keyId) {
  return openKeyChange(keyId, (key, accounts) => ({
    title: html`A new secret for <bdi>${readable(key.name || key.id)}</bdi>?`,
    button: "Rotate secret",
    isDangerous: true,
    content: () => html`<p>The key keeps its id, its permissions and its buckets.</p>
      ${accounts.length ? html`<p class="notice">Its service accounts keep their secrets: <bdi>${nameAccounts(accounts)}</bdi></p>` : nothing}
      <label>The old secret and its presigned URLs expire <select name="overlap" autofocus>${options(OVERLAPS)}</select></label>`,
    act: async ({overlap}) => {
      const made = await post(`v1/keys/${encodeURIComponent(key.id)}/rotate`, {overlap: Number(overlap)});
      // The secret cannot be fetched again, so no failure may hide it.
      const error = session.key?.id === key.id && await logIn({key: `${key.id}.${made.secret}`}).catch(failed => `Log in again with the new secret. ${failed.message}`);
      showSecret(made, made.rights[0]?.bucket, error);
    },
  }));
}

/** Revoke a key after confirmation. `done(message)` reports which nodes already reject it. */
export function askToRevoke(keyId, done) {
  const revoke = ({id}) => send("DELETE", `v1/keys/${encodeURIComponent(id)}`);
  const revokeIfPresent = account => revoke(account).catch(error => (error.status === 404 ? null : Promise.reject(error)));
  return openKeyChange(keyId, (key, accounts) => ({
    title: html`Revoke ${key.name || key.id}?`,
    button: "Revoke",
    isDangerous: true,
    content: () => html`<p>All nodes will reject the key and its presigned URLs. This cannot be undone.</p>
      ${accountsChoice(accounts, "Also revoke its service accounts")}`,
    act: async ({accounts: includesAccounts}) => {
      if (includesAccounts) await changeAccounts(accounts, revokeIfPresent);
      const response = await revoke(key);
      const told = response.status === 204 ? {} : await response.json();
      const ofAccounts = accounts.length ? ` Its service accounts are ${includesAccounts ? "revoked too" : "not revoked"}: ${nameAccounts(accounts)}.` : "";
      await done(`${key.name || key.id} is revoked. ${refusedBy(told)}${ofAccounts}`);
    },
  }));
}

function refusedBy({known_to: known = [], unknown_to: unknown = []}) {
  if (!unknown.length) return "All nodes reject it.";
  return `${names(known)} ${known.length === 1 ? "rejects" : "reject"} it. ${names(unknown)} ${unknown.length === 1 ? "is" : "are"} down, and will reject it before serving clients again.`;
}
