// Shows and edits the JSON of a policy.
import {html, nothing} from "./vendor/lit-html.js";
import {withSigns} from "./file_names.js";

const POLICY_BYTES_MAX = 20 * 1024;

const indented = text => JSON.stringify(JSON.parse(text), null, 2);

export const policyText = text => html`<pre class="policy" tabindex="0">${indented(text).split("\n").map(withSigns).join("\n")}</pre>`;

/** Return the text that the field starts with. It is indented, unless the node would then refuse it as too large. */
const editable = text => (text && new Blob([indented(text)]).size <= POLICY_BYTES_MAX ? indented(text) : text ?? "");

/** Return true if the user has not edited the field. To save it would still change the stored text. */
export const isUnedited = (typed, text) => typed.replaceAll("\r", "").trim() === editable(text).replaceAll("\r", "").trim();

/** Return the field `policy`. If `text` is no longer the `first` one, show it too, because an edited field hides it. */
export function policyField(label, text, first, exampleStatement) {
  const example = JSON.stringify({Version: "2012-10-17", Statement: [exampleStatement]}, null, 2);
  return html`${text === first ? nothing : html`<p class="notice">Somebody has ${text ? "saved this" : "removed the"} policy meanwhile.</p>${text ? policyText(text) : nothing}`}
    <label>${label} <textarea class="policy" name="policy" rows="16" required autofocus spellcheck="false"
      placeholder=${example} .defaultValue=${editable(text)}></textarea></label>`;
}
