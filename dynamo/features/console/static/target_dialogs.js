// The dialogs that add and remove a bucket's webhooks and mirrors. Each takes the bucket and a
// function that reloads it.
import {html, nothing} from "./vendor/lit-html.js";
import {pathOf, post, send} from "./api.js";
import {openDialog} from "./dialog.js";
import {readable} from "./file_names.js";
import {managesCluster} from "./session.js";

const EVENTS = [["", "stored or deleted"], ["created", "stored"], ["deleted", "deleted"]];
const DELETES = [["all", "Delete their copies too"], ["markers", "Copy delete markers, but keep deleted versions"], ["none", "Keep their copies"]];

const options = list => list.map(([value, text]) => html`<option value=${value}>${text}</option>`);
const field = (label, name, {hint = "", type = "text", isFirst = false} = {}) => html`<label>${label}
  <input name=${name} type=${type} placeholder=${hint} ?required=${isFirst} ?autofocus=${isFirst} spellcheck="false"
    autocomplete=${type === "password" ? "new-password" : "off"}></label>`;
const authority = () => html`<label>Certificate authority, if the nodes do not trust it anyway
  <textarea name="ca" rows="3" spellcheck="false" placeholder="-----BEGIN CERTIFICATE-----"></textarea></label>`;
/** Drop empty fields, so that the node keeps their stored values. */
const filled = fields => Object.fromEntries(Object.entries(fields).filter(([, value]) => value));

export function addWebhook({name: bucket, webhooks: {rules, allowed}}, changed) {
  const labelOf = name => [name, rules.find(rule => rule.webhook === name)?.address].filter(Boolean).join(", ");
  const choices = [...(managesCluster() ? [["", "A new address"]] : []), ...allowed.map(name => [name, labelOf(name)])];
  openDialog({
    title: "Add a webhook",
    button: choices.length ? "Add the webhook" : "",
    content: ({fields}) => {
      if (!choices.length) return html`<p>Only an administrator can set the URL of a webhook. Add the admin token to your log-in, or ask for <code>dynamo webhook allow</code>.</p>`;
      const isNew = !(fields.webhook ?? choices[0][0]);
      return html`${allowed.length ? html`<label>Send to <select name="webhook" autofocus>${options(choices)}</select></label>` : nothing}
        ${isNew ? field("Address of the receiver", "url", {hint: "https://app.example.com/hook", type: "url", isFirst: true}) : nothing}
        <label>For files that are <select name="only">${options(EVENTS)}</select></label>
        ${field("Only names that begin with", "prefix", {hint: "any"})}
        ${field("Only names that end with", "suffix", {hint: "any"})}
        ${isNew ? html`<details><summary>Token, signature and certificate</summary>
          ${field("Token, which is sent with each request", "token", {type: "password"})}
          ${field("Secret, which signs each request", "secret", {type: "password"})}${authority()}</details>` : nothing}
        <p class="dim">The webhook receives future changes only, not existing files.</p>`;
    },
    act: async ({webhook, url, only, prefix, suffix, ...more}) => {
      const name = webhook || (await post("v1/webhooks", {url: url.trim(), only_for: bucket, ...filled(more)})).name;
      await post(`${pathOf(bucket)}/webhooks`, {webhook: name, prefix, suffix, events: only ? [only] : null}).finally(changed);
    },
  });
}

export function removeWebhook({name: bucket}, name, changed) {
  openDialog({
    title: html`Remove the webhook ${name}?`,
    button: "Remove",
    isDangerous: true,
    content: () => html`<p>The webhook receives no more events from this bucket. Pending events are dropped.</p>`,
    act: () => send("DELETE", `${pathOf(bucket)}/webhooks/${encodeURIComponent(name)}`).finally(changed),
  });
}

export function addMirror({name: bucket}, changed) {
  const isAdmin = managesCluster();
  openDialog({
    title: "Add a mirror",
    button: "Add the mirror",
    content: ({isBusy}) => html`
      ${isAdmin ? html`${field("S3 address of the other store", "url", {hint: "https://backup.example.com:9001", type: "url", isFirst: true})}
          ${field("Its access key", "key_id")}${field("Its secret", "secret", {type: "password"})}`
        : html`${field("Name of a remote", "remote", {isFirst: true})}
          <p class="dim">The administrator defines remotes with <code>dynamo remote add</code>. With the admin token you can give an address here.</p>`}
      ${field("Target bucket", "there", {hint: readable(bucket)})}
      ${field("Only names that begin with", "prefix", {hint: "any"})}
      <label>If files are deleted here <select name="deletes">${options(DELETES)}</select></label>
      ${isAdmin ? html`<details><summary>Region and certificate</summary>${field("Region, if the store does not report it", "region")}${authority()}</details>` : nothing}
      <p class="dim" role="status">${isBusy ? "Trying the other store…" : "All files are copied, and from now on each change."}</p>`,
    act: async ({remote, url, there, prefix, deletes, ...more}) => {
      const target = there.trim() || bucket;
      const name = remote?.trim() ?? (await post("v1/remotes", {url: url.trim().replace(/\/$/, ""), only_for: `${bucket}/${target}`, prefix, ...filled(more)})).name;
      const wanted = {remote: name, bucket: target, prefix, deletes: {all: true, none: false}[deletes] ?? deletes};
      tellLimits(await post(`${pathOf(bucket)}/mirrors`, wanted).finally(changed));
    },
  });
}

/** Show the limitations of a new mirror's target. */
function tellLimits({limits, loses_versions: losesVersions}) {
  const texts = limits.length ? limits : losesVersions ? ["That bucket keeps no versions, so it gets only the current ones."] : [];
  // Let the previous dialog close and return the focus first.
  if (texts.length) setTimeout(() => openDialog({title: "The mirror is added", content: () => texts.map(text => html`<p>${text}</p>`)}));
}

export function removeMirror({name: bucket}, {id, url, remote}, changed) {
  openDialog({
    title: "Remove the mirror?",
    button: "Remove mirror",
    isDangerous: true,
    content: () => html`<p>Changes are no longer copied to <bdi class="wrap">${readable(url ?? remote)}</bdi>. The copies there stay as they are.</p>`,
    act: () => send("DELETE", `${pathOf(bucket)}/mirrors/${encodeURIComponent(id)}`).finally(changed),
  });
}
