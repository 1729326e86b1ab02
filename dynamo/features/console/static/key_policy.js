// The identity policy of an access key: shown on the Keys page, and edited as JSON.
import {html, nothing} from "./vendor/lit-html.js";
import {once} from "./actions.js";
import {send} from "./api.js";
import {showWarningHeader} from "./change_warnings.js";
import {isUnedited, policyField, policyText} from "./policy_text.js";
import {accountsChoice, changeAccounts, openKeyChange} from "./service_accounts.js";

const pathOfPolicy = key => `v1/keys/${encodeURIComponent(key.id)}/policy`;
const EXAMPLE = {Effect: "Allow", Action: "s3:GetObject", Resource: "arn:aws:s3:::photos/*"};
const EMPTY_POLICY = JSON.stringify({Version: "2012-10-17", Statement: []});

const putPolicy = (path, body) => send("PUT", path, {body, headers: {"Content-Type": "application/json"}});

/** Replace the policies that service accounts have from their user. Their session policies stay. */
const passOn = (accounts, policy) =>
  changeAccounts(accounts, ({id}) => putPolicy(`v1/keys/${encodeURIComponent(id)}/inherited-policy`, policy));

/** Return the policy section of a key. `changed()` is called after a change. */
export function keyPolicy(key, changed) {
  const {documents = {}, session, minio_user: user, warnings = []} = key.policy ?? {};
  const shown = (title, text) => html`<details ?open=${!user}><summary>${title}</summary>${policyText(text)}</details>`;
  return html`<h3>Policy</h3>
    ${key.policy ? nothing : html`<p class="dim">None. An IAM policy can allow or deny individual actions.</p>`}
    ${user ? html`<p class="dim">Imported from the MinIO user <bdi>${user}</bdi>.</p>` : nothing}
    ${warnings.map(text => html`<p class="notice">${text}</p>`)}
    ${Object.entries(documents).map(([name, text]) => shown(name || "JSON", text))}
    ${session ? shown("Session policy", session) : nothing}
    <div class="links"><button @click=${once(() => edit(key.id, changed))}>${user ? "Replace" : key.policy ? "Edit" : "Set"} policy…</button>
      ${key.policy ? html`<button @click=${once(() => remove(key.id, changed))}>Remove policy…</button>` : nothing}</div>`;
}

function edit(id, changed) {
  let first;
  return openKeyChange(id, (key, accounts) => {
    const current = key.policy?.documents[""];
    first ??= {text: current};
    const save = async ({policy, accounts: includesAccounts}) => {
      if (!isUnedited(policy, current)) showWarningHeader(await putPolicy(pathOfPolicy(key), policy));
      await passOn(includesAccounts ? accounts : [], policy);
    };
    return {
      title: html`Policy of <bdi>${key.name || key.id}</bdi>`,
      button: "Save",
      isWide: true,
      content: () => html`<p>An Allow adds to the key's grants. A Deny overrides every permission.</p>
        ${key.policy?.minio_user ? html`<p class="notice">This replaces all imported policies, including a session policy. MinIO's evaluation rules then no longer apply.</p>` : nothing}
        ${policyField("IAM policy", current, first.text, EXAMPLE)}
        ${accountsChoice(accounts, "Also set it for its service accounts, within their session policies")}`,
      act: fields => save(fields).finally(changed),
    };
  });
}

const remove = (id, changed) => openKeyChange(id, (key, accounts) => {
  const save = async ({accounts: includesAccounts}) => {
    showWarningHeader(await send("DELETE", pathOfPolicy(key)));
    await passOn(includesAccounts ? accounts : [], EMPTY_POLICY);
  };
  return {
    title: html`Remove the policy of <bdi>${key.name || key.id}</bdi>?`,
    button: "Remove",
    isDangerous: true,
    content: () => html`${Object.values(key.policy?.documents ?? {}).map(policyText)}
      <p>The key keeps its grants, and the policy's Deny statements no longer restrict them.</p>
      ${accountsChoice(accounts, "Also remove it from its service accounts")}`,
    act: fields => save(fields).finally(changed),
  };
});
