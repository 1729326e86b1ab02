// The dialogs that add and remove a bucket's webhooks, and the fields that those of mirrors share. Each
// takes the bucket's name and a function that reloads the page.
import {html, nothing} from "./vendor/lit-html.js";
import {ApiError, get, pathOf, post, send} from "./api.js";
import {readable} from "./file_names.js";
import {filesOf} from "./rule_dialogs.js";
import {managesCluster} from "./session.js";
import {nothingToDo, openSetting} from "./setting_dialog.js";

const EVENTS = [["", "stored or deleted"], ["created", "stored"], ["deleted", "deleted"]];
const EVENT_WORDS = {"s3:ObjectCreated:*": "stored", "s3:ObjectRemoved:*": "deleted"};
const NO_RULE = "No webhook of this bucket alone has exactly this address. To add it, choose the files to report. "
  + "To change the token of a shared webhook, use “dynamo webhook allow”.";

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

/** Let the fields follow the rule of the chosen webhook again, although the user has edited them for another. */
function resetNames({target}) {
  const {value, form} = target;
  form.reset();
  target.value = value;
}

export const addWebhook = (name, changed) => openSetting(name, changed, {fields: ["rules", "allowed"], read: readWebhooks}, ({rules, allowed}) => {
  const labelOf = webhook => [webhook, rules.find(rule => rule.webhook === webhook)?.address].filter(Boolean).join(", ");
  const choices = [...(managesCluster() ? [["", "A new address"]] : []), ...allowed.map(webhook => [webhook, labelOf(webhook)])];
  const title = "Add a webhook";
  if (!choices.length) {
    return {title, form: () => html`<p>Only an administrator can set the URL of a webhook. Add the admin token to your log-in, or ask for <code>dynamo webhook allow</code>.</p>`};
  }
  const rulesOf = webhook => rules.filter(rule => rule.webhook === webhook);
  const withNames = (some, {prefix = "", suffix = ""}) => some.filter(rule => rule.prefix === prefix && rule.suffix === suffix);
  return {
    title,
    button: "Save the webhook",
    form: fields => {
      const {webhook = choices[0][0], url = ""} = fields;
      const [first] = rulesOf(webhook);
      const alike = withNames(rulesOf(webhook), fields);
      // The node does not reveal the path of a URL, so only saving shows which webhook an address is.
      const mayExist = !webhook && rules.some(rule => rule.address === URL.parse(url.trim())?.origin);
      const same = mayExist || alike.length > 1 ? "as now" : first && `${eventWords((alike[0] ?? first).events)}, as now`;
      const secret = (label, key) => field(label, key, {type: "password"});
      return html`${allowed.length ? html`<label>Send to <select name="webhook" autofocus @input=${resetNames}>${options(choices)}</select></label>` : nothing}
        ${webhook ? nothing : field("Address of the receiver", "url", {hint: "https://app.example.com/hook", type: "url", isFirst: true})}
        <label>For files that are <select name="only">${options(EVENTS)}
          ${same ? html`<option value="same" selected>${same}</option>` : nothing}</select></label>
        ${field("Only names that begin with", "prefix", {hint: "any", value: first?.prefix})}
        ${field("Only names that end with", "suffix", {hint: "any", value: first?.suffix})}
        ${webhook ? nothing : html`<details><summary>Token, signature and certificate</summary>
          ${secret("Token, which is sent with each request", "token")}${secret("Secret, which signs each request", "secret")}${authority()}</details>`}
        ${first ? html`<p class="notice">${alike.length ? "This edits the rule that this webhook has for these names."
          : html`This adds a rule. The webhook also keeps this one: ${describeWebhookRule(first)}.`}</p>`
          : mayExist ? html`<p class="notice">If this address is a webhook already, empty fields keep their values. To edit its rule, choose it under “Send to”.</p>`
            : html`<p class="dim">The webhook receives future changes only, not existing files.</p>`}`;
    },
    save: async fields => {
      const {url, only, prefix, suffix, token, secret, ca} = fields;
      const webhook = fields.webhook || (await post("v1/webhooks", {url: url.trim(), only_for: name, ...filled({token, secret, ca})})).name;
      const own = rulesOf(webhook);
      const alike = withNames(own, fields);
      if (only === "same" && !own.length) {
        await orUnregister(Promise.reject(new ApiError(400, "", NO_RULE)), "webhooks", webhook, allowed);
      }
      const isUnseen = !fields.webhook && own.length > 0;
      if (only === "same" && (alike.length || (isUnseen && !prefix && !suffix))) return;
      if (isUnseen && !alike.length) {
        throw new Error(`This address is the webhook ${webhook}, which has a rule for other names. No rule was added${
          token || secret || ca ? ", but the token, secret and certificate are saved" : ""}. Choose it under “Send to” to see or change its rules.`);
      }
      await orUnregister(post(`${pathOf(name)}/webhooks`, {webhook, prefix, suffix, events: eventsFor(only, own[0])}), "webhooks", webhook, allowed);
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
