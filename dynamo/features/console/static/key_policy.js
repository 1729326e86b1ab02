// The identity policy of an access key: shown on the Keys page, and edited as JSON.
import {html, nothing} from "./vendor/lit-html.js";
import {send} from "./api.js";
import {showWarningHeader} from "./change_warnings.js";
import {openDialog} from "./dialog.js";
import {policyField, policyText} from "./policy_text.js";

const pathOfPolicy = key => `v1/keys/${encodeURIComponent(key.id)}/policy`;
const EXAMPLE = {Effect: "Allow", Action: "s3:GetObject", Resource: "arn:aws:s3:::photos/*"};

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
    <div class="links"><button @click=${() => edit(key, changed)}>${user ? "Replace" : key.policy ? "Edit" : "Set"} policy…</button>
      ${key.policy ? html`<button @click=${() => remove(key, changed)}>Remove policy…</button>` : nothing}</div>`;
}

function edit(key, changed) {
  const current = key.policy?.documents[""];
  openDialog({
    title: html`Policy of <bdi>${key.name || key.id}</bdi>`,
    button: "Save",
    isWide: true,
    content: () => html`<p>An Allow adds to the key's grants. A Deny overrides every permission.</p>
      ${key.policy?.minio_user ? html`<p class="notice">This replaces all imported policies, including a session policy. MinIO's evaluation rules then no longer apply.</p>` : nothing}
      ${policyField("IAM policy", current, EXAMPLE)}`,
    act: ({policy}) => send("PUT", pathOfPolicy(key), {body: policy, headers: {"Content-Type": "application/json"}}).then(showWarningHeader).then(changed),
  });
}

function remove(key, changed) {
  openDialog({
    title: html`Remove the policy of <bdi>${key.name || key.id}</bdi>?`,
    button: "Remove",
    isDangerous: true,
    content: () => html`<p>The key keeps its grants, and the policy's Deny statements no longer restrict them.</p>`,
    act: () => send("DELETE", pathOfPolicy(key)).then(showWarningHeader).then(changed),
  });
}
