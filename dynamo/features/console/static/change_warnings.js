// Sends changes of a bucket, and shows the node's warnings about them.
import {html, nothing} from "./vendor/lit-html.js";
import {get, pathOf, post} from "./api.js";
import {openDialog} from "./dialog.js";
import {withSigns} from "./file_names.js";

const HEADINGS = {
  deletes_sooner: "Deletes sooner", opens_more: "Opens access", lowers_redundancy: "Lowers redundancy",
  weakens_protection: "Weakens protection", no_effect: "Has no effect", irreversible: "Permanent",
  lacks_space: "Does not fit",
};

const warningList = warnings => html`<ul class="warnings">${warnings.map(({kind, message}) =>
  html`<li class="notice"><b>${HEADINGS[kind] ?? "Warning"}</b><p>${withSigns(message)}</p></li>`)}</ul>`;

/** Ask whether to continue. If the user declines, throw an error without a message, which keeps the form open. */
export function confirmWarnings(warnings) {
  const isPermanent = warnings.some(({kind}) => kind === "irreversible");
  return new Promise((confirm, decline) => openDialog({
    title: "Make this change?",
    button: "Make the change",
    isDangerous: true,
    isReady: ({understood}) => !isPermanent || Boolean(understood),
    content: () => html`${warningList(warnings)}
      ${isPermanent ? html`<label class="choice"><input type="checkbox" name="understood"><span><b>I understand that this cannot be undone</b></span></label>` : nothing}`,
    act: confirm,
    closed: () => decline(new Error()),
  }));
}

const showWarnings = warnings => openDialog({title: "Saved, with a warning", content: () => warningList(warnings)});

/** Show the warnings of a response that has no body. */
export function showWarningHeader({headers}) {
  const text = headers.get("X-Dynamo-Warning");
  if (text) showWarnings([{message: decodeURIComponent(text)}]);
}

/** Send a change, and show those of its warnings that are not among the `confirmed` ones. */
export async function sendAndWarn(method, path, change, confirmed = []) {
  const {warnings = []} = await post(path, change, method);
  const unseen = warnings.filter(({message}) => !confirmed.some(warning => warning.message === message));
  if (unseen.length) showWarnings(unseen);
}

async function confirmAndSend(method, path, buildChange) {
  const {warnings = []} = await post(path, {...await buildChange(), dry_run: true}, method);
  if (warnings.length) await confirmWarnings(warnings);
  await sendAndWarn(method, path, await buildChange(), warnings);
}

/** Get the settings that `only` names. */
export const getSettings = (name, only) => get(`${pathOf(name)}/settings?only=${only}`);

export const putSettings = (bucket, settings) => confirmAndSend("PUT", `${pathOf(bucket.name)}/settings`, () => settings);
export const changeProperties = (bucket, properties) => confirmAndSend("PATCH", pathOf(bucket.name), () => properties);

/** Edit a list of rules. It is read again after the confirmation, to preserve concurrent changes. */
export function editRules(bucket, name, edit) {
  const path = `${pathOf(bucket.name)}/settings`;
  return confirmAndSend("PUT", path, async () => ({[name]: edit((await getSettings(bucket.name, name))[name])}));
}
