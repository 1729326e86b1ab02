// The fields for the copies of a bucket's files, and for what happens if two clients write at once.
import {html} from "./vendor/lit-html.js";
import {wholeField} from "./number_fields.js";

/** Return the fields for a bucket's properties. An empty number means the cluster's default. */
export function propertyFields({n, r, w, conflicts, quorum}) {
  const quorumSize = (name, label, value) => html`<label>${label}, or “quorum” for more than half
    <input name=${name} pattern="quorum|[1-9][0-9]{0,3}" title="Write a whole number above 0, or quorum."
      placeholder="as in the cluster's settings" .value=${value ?? ""}></label>`;
  const choice = (name, label, value, options) => html`<label>${label}
    <select name=${name}>${options.map(([key, text]) => html`
      <option value=${key} ?selected=${key === (value ?? "")}>${text}</option>`)}</select></label>`;
  return html`
    <label>Copies of each file ${wholeField("n", n, "as in the cluster's settings")}</label>
    ${quorumSize("w", "Copies on disk before a write succeeds", w)}
    ${quorumSize("r", "Copies that must answer a read", r)}
    ${choice("conflicts", "If two clients write a file at once", conflicts, [
      ["siblings", "keep both versions until somebody chooses"], ["latest", "keep only the newest"]])}
    ${choice("quorum", "If a node with a copy is away", quorum, [
      ["", "as in the cluster's settings"], ["sloppy", "another node takes its place"],
      ["strict", "count only the nodes that are there"]])}`;
}

/** Return the properties that differ from those of `bucket`. Others may have changed the rest since. */
export function properties(bucket, {n, r, w, conflicts, quorum}) {
  const number = text => (text === "quorum" ? text : text ? Number(text) : null);
  const changed = {n: number(n), r: number(r), w: number(w), conflicts, quorum: quorum || null};
  return Object.fromEntries(Object.entries(changed).filter(([name, value]) => value !== (bucket[name] ?? null)));
}
