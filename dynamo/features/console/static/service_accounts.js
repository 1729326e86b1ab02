// The service accounts of a user from MinIO. Each is a key of its own, which a change of the user does not reach.
import {html, nothing} from "./vendor/lit-html.js";
import {openChange} from "./actions.js";
import {get} from "./api.js";
import {openDialog} from "./dialog.js";
import {readable} from "./file_names.js";

export const accountsOf = (user, keys) => keys.filter(key => key.service_account?.user === user);

/** Open the dialog that `describe(key, accounts)` returns, and ask again if the key's policy or its accounts change. */
export const openKeyChange = (id, describe) => openChange(async () => {
  const {keys} = await get("v1/keys");
  const key = keys.find(each => each.id === id);
  if (!key) throw new Error("This key has been revoked meanwhile.");
  const {name, policy} = key;
  return {key: {id, name, policy}, accounts: accountsOf(id, keys).map(each => ({id: each.id, service_account: each.service_account}))};
}, ({key, accounts}) => describe(key, accounts));

/** Return the user and the name of a key or a bucket's client, if it is a service account. */
export const accountLabel = ({service_account: account}) => (account
  ? html`<span class="dim">service account ${account.name ? html`“<bdi>${readable(account.name)}</bdi>” ` : nothing}of <bdi>${readable(account.user)}</bdi></span>`
  : nothing);

export const nameAccounts = accounts =>
  accounts.map(({id, service_account: {name}}) => readable(name ? `${id} (${name})` : id)).join(", ");

/** Return a checkbox, named `accounts`, that includes the accounts in a change. */
export const accountsChoice = (accounts, text) => (accounts.length
  ? html`<label class="choice"><input type="checkbox" name="accounts">
      <span><b>${text}</b><span class="dim">Otherwise these keep their access: <bdi>${nameAccounts(accounts)}</bdi></span></span></label>`
  : nothing);

/** Call `change(account)` for all accounts. Then throw an error that names those that have failed. */
export async function changeAccounts(accounts, change) {
  const failures = [];
  for (const account of accounts) await change(account).catch(error => failures.push(`${nameAccounts([account])}: ${error.message}`));
  if (failures.length) throw new Error(`These service accounts may be unchanged. ${failures.join(" ")}`);
}

/** After a user has lost a grant, offer to `take(id)` it from the accounts. Then call `changed()`. */
export function offerToTakeGrant(accounts, take, changed) {
  if (!accounts.length) return;
  openDialog({
    title: "Remove the grant from the service accounts too?",
    button: "Remove from them too",
    isDangerous: true,
    closed: changed,
    content: () => html`<p>These service accounts of the user keep their permissions: <bdi>${nameAccounts(accounts)}</bdi></p>
      <p>Their policies may allow access even without the grant.</p>`,
    act: () => changeAccounts(accounts, ({id}) => take(id)),
  });
}
