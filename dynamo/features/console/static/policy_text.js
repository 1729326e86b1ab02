// Shows and edits the JSON of a policy.
import {html} from "./vendor/lit-html.js";
import {withSigns} from "./file_names.js";

const POLICY_BYTES_MAX = 20 * 1024;

const indented = text => JSON.stringify(JSON.parse(text), null, 2);

export const policyText = text => html`<pre class="policy" tabindex="0">${indented(text).split("\n").map(withSigns).join("\n")}</pre>`;

/** Return the field `policy`. Its text is indented, unless the node would then refuse it as too large. */
export function policyField(label, text, exampleStatement) {
  const example = JSON.stringify({Version: "2012-10-17", Statement: [exampleStatement]}, null, 2);
  const value = text && new Blob([indented(text)]).size <= POLICY_BYTES_MAX ? indented(text) : text ?? "";
  return html`<label>${label} <textarea class="policy" name="policy" rows="16" required autofocus spellcheck="false"
    placeholder=${example} .defaultValue=${value}></textarea></label>`;
}
