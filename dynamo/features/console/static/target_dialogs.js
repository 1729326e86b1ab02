// The dialogs that add and remove a bucket's webhooks, and the fields that those of mirrors share. Each
// takes the bucket's name and a function that reloads the page.
import {html, nothing} from "./vendor/lit-html.js";
import {get, pathOf, post, send} from "./api.js";
import {readable} from "./file_names.js";
import {filesOf} from "./rule_dialogs.js";
import {managesCluster} from "./session.js";
import {nothingToDo, openSetting} from "./setting_dialog.js";

const EVENTS = [["", "stored or deleted"], ["created", "stored"], ["deleted", "deleted"]];
const EVENT_WORDS = {"s3:ObjectCreated:*": "stored", "s3:ObjectRemoved:*": "deleted"};

export const options = (list, first) => list.map(([value, text]) => html`<option value=${value} ?selected=${value === first}>${text}</option>`);
export const field = (label, name, {hint = "", type = "text", isFirst = false, value = ""} = {}) => html`<label>${label}
  <input name=${name} type=${type} value=${value} placeholder=${hint} ?required=${isFirst} ?autofocus=${isFirst} spellcheck="false"
    autocomplete=${type === "password" ? "new-password" : "off"}></label>`;
export const authority = () => html`<label>Certificate authority, if the nodes do not trust it anyway
  <textarea name="ca" rows="3" spellcheck="false" placeholder="-----BEGIN CERTIFICATE-----"></textarea></label>`;
/** Drop empty fields, so that the node keeps their stored values. */
export const filled = fields => Object.fromEntries(Object.entries(fields).filter(([, value]) => value));

/** Await a request that uses a remote or webhook. If it is refused, remove that again, unless it is among the `earlier` ones. */
export const orUnregister = (request, route, name, earlier) => request.catch(async error => {
  // After any other failure, the request may have taken effect.
  const isRefused = error.status >= 400 && error.status < 500;
  if (isRefused && !earlier.includes(name)) await send("DELETE", `v1/${route}/${encodeURIComponent(name)}`).catch(() => null);
  throw error;
});

const eventWords = events => events.map(event => EVENT_WORDS[event] ?? event).join(", ");

export const describeWebhookRule = ({prefix, suffix, events}) =>
  html`${filesOf(prefix)}${suffix ? html` ${prefix ? "and" : "that"} end with “<bdi>${readable(suffix)}</bdi>”` : nothing}: ${eventWords(events)}`;

export const readWebhooks = name => get(`${pathOf(name)}/webhooks`);

/** Return the API's `events` for a new rule. The choice "same" takes those of a similar rule. */
function eventsFor(only, similar) {
  if (only !== "same") return only ? [only] : null;
  const kinds = Object.entries({created: "s3:ObjectCreated:", deleted: "s3:ObjectRemoved:"})
    .filter(([, start]) => similar.events.some(event => event.startsWith(start))).map(([kind]) => kind);
  return kinds.length ? kinds : null;
}

export const addWebhook = (name, changed) => openSetting(name, changed, {fields: ["rules", "allowed"], read: readWebhooks}, ({rules, allowed}) => {
  const labelOf = webhook => [webhook, rules.find(rule => rule.webhook === webhook)?.address].filter(Boolean).join(", ");
  const choices = [...(managesCluster() ? [["", "A new address"]] : []), ...allowed.map(webhook => [webhook, labelOf(webhook)])];
  const title = "Add a webhook";
  if (!choices.length) {
    return {title, form: () => html`<p>Only an administrator can set the URL of a webhook. Add the admin token to your log-in, or ask for <code>dynamo webhook allow</code>.</p>`};
  }
  // The node does not reveal the path of a URL, so any rule for the same host may be the one that the user means.
  const match = ({webhook = choices[0][0], url = "", prefix = "", suffix = ""}) => {
    const related = rules.filter(rule => (webhook ? rule.webhook === webhook : rule.address === URL.parse(url.trim())?.origin));
    const alike = related.filter(rule => rule.prefix === prefix && rule.suffix === suffix);
    return {isNew: !webhook, first: related[0], similar: alike[0] ?? related[0], alike};
  };
  return {
    title,
    button: "Save the webhook",
    form: fields => {
      const {isNew, first, similar, alike} = match(fields);
      const secret = (label, key) => field(label, key, {type: "password", hint: first ? "unchanged" : ""});
      return html`${allowed.length ? html`<label>Send to <select name="webhook" autofocus>${options(choices)}</select></label>` : nothing}
        ${isNew ? field("Address of the receiver", "url", {hint: "https://app.example.com/hook", type: "url", isFirst: true}) : nothing}
        <label>For files that are <select name="only">${options(EVENTS)}
          ${similar ? html`<option value="same" selected>${alike.length > 1 ? "as now" : `${eventWords(similar.events)}, as now`}</option>` : nothing}</select></label>
        ${field("Only names that begin with", "prefix", {hint: "any", value: first?.prefix})}
        ${field("Only names that end with", "suffix", {hint: "any", value: first?.suffix})}
        ${isNew ? html`<details><summary>Token, signature and certificate</summary>
          ${secret("Token, which is sent with each request", "token")}${secret("Secret, which signs each request", "secret")}${authority()}</details>` : nothing}
        ${first ? html`<p class="notice">The form starts from the rule that this receiver has. The same address and names edit that rule, and others add one.</p>`
          : html`<p class="dim">The webhook receives future changes only, not existing files.</p>`}`;
    },
    save: async fields => {
      const {url, only, prefix, suffix, token, secret, ca} = fields;
      const {similar, alike} = match(fields);
      const webhook = fields.webhook || (await post("v1/webhooks", {url: url.trim(), only_for: name, ...filled({token, secret, ca})})).name;
      if (only === "same" && alike.some(rule => rule.webhook === webhook)) return;
      await orUnregister(post(`${pathOf(name)}/webhooks`, {webhook, prefix, suffix, events: eventsFor(only, similar)}), "webhooks", webhook, allowed);
    },
  };
});

export function removeWebhook(name, changed, webhook) {
  const read = async () => ({rules: (await readWebhooks(name)).rules.filter(rule => rule.webhook === webhook)});
  return openSetting(name, changed, {fields: ["rules"], read}, ({rules}) => (rules.length ? {
    title: html`Remove the webhook ${webhook}?`,
    button: "Remove",
    isDangerous: true,
    form: () => html`${rules.map(rule => html`<p class="dim wrap">${describeWebhookRule(rule)}</p>`)}
      <p>The webhook receives no more events from this bucket. Pending events are dropped.</p>`,
    save: () => send("DELETE", `${pathOf(name)}/webhooks/${encodeURIComponent(webhook)}`),
  } : nothingToDo("This webhook has been removed meanwhile.")));
}
