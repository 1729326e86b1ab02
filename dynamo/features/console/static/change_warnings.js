// Sends changes of a bucket, and shows the node's warnings about them.
import {html, nothing} from "./vendor/lit-html.js";
import {get, pathOf, post} from "./api.js";
import {openDialog} from "./dialog.js";
import {withSigns} from "./file_names.js";

const HEADINGS = {
  deletes_sooner: "Deletes sooner", opens_more: "Opens access", lowers_redundancy: "Lowers redundancy",
  weakens_protection: "Weakens protection", no_effect: "Check this", irreversible: "Permanent",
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
    content: () => html`<p>Nothing has changed yet. This will hold after the change:</p>${warningList(warnings)}
      ${isPermanent ? html`<label class="choice"><input type="checkbox" name="understood"><span><b>I understand that this cannot be undone</b></span></label>` : nothing}`,
    act: confirm,
    closed: () => decline(new Error()),
  }));
}

export const showWarnings = warnings => openDialog({title: "Saved, with a warning", content: () => warningList(warnings)});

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

/** Get the settings that `only` names. */
export const getSettings = (name, only) => get(`${pathOf(name)}/settings?only=${only}`);

/** Return the functions that change a bucket. `requireUnchanged()` throws if others changed it during a confirmation. */
export function bucketEditor(name, requireUnchanged) {
  const confirm = async warnings => {
    if (!warnings.length) return;
    await confirmWarnings(warnings);
    await requireUnchanged();
  };
  const route = (method, path) => ({
    /** Throw if the node would refuse the change. Otherwise return its warnings. */
    check: async change => (await post(path, {...change, dry_run: true}, method)).warnings ?? [],
    send: (change, confirmed) => sendAndWarn(method, path, change, confirmed),
  });
  const [settings, properties] = [route("PUT", `${pathOf(name)}/settings`), route("PATCH", pathOf(name))];
  const confirmAndSend = ({check, send}) => async change => {
    if (!Object.keys(change).length) return;
    const warnings = await check(change);
    await confirm(warnings);
    await send(change, warnings);
  };
  return {confirm, settings, properties, putSettings: confirmAndSend(settings), changeProperties: confirmAndSend(properties)};
}
