// Form fields for a bucket's replication factor, quorums and conflict resolution.
import {html, nothing} from "./vendor/lit-html.js";
import {wholeField, wholeOf} from "./number_fields.js";

/** Return the fields for a bucket's properties. An empty number means the cluster's default. */
export function propertyFields({n, r, w, conflicts, quorum}) {
  const quorumSize = (name, label, value) => html`<label>${label}, or “quorum” for a majority
    <input name=${name} pattern="quorum|[1-9][0-9]{0,3}" title="Write a whole number above 0, or quorum."
      placeholder="cluster default" value=${value ?? ""}></label>`;
  const choice = (name, label, value, options) => html`<label>${label}
    <select name=${name}>${options.map(([key, text]) => html`
      <option value=${key} ?selected=${key === (value ?? "")}>${text}</option>`)}</select></label>`;
  return html`
    <label>Replication factor (N) ${wholeField("n", n, "cluster default")}</label>
    ${quorumSize("w", "Write quorum (W)", w)}
    ${quorumSize("r", "Read quorum (R)", r)}
    ${choice("conflicts", "Concurrent writes", conflicts, [
      ["siblings", "keep them as siblings"], ["latest", "last write wins"]])}
    ${choice("quorum", "If an owner is down", quorum, [
      ["", "cluster default"], ["sloppy", "sloppy quorum: use a fallback node"],
      ["strict", "strict quorum: count only owners"]])}`;
}

/** Return only the changed properties, so that concurrent changes to others are preserved. */
export function properties(bucket, {n, r, w, conflicts, quorum}) {
  const number = text => (text === "quorum" ? text : wholeOf(text));
  const changed = {n: number(n), r: number(r), w: number(w), conflicts, quorum: quorum || null};
  return Object.fromEntries(Object.entries(changed).filter(([name, value]) => value !== (bucket[name] ?? null)));
}
