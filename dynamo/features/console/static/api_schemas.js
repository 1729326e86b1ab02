// Renders the JSON Schemas of the OpenAPI document as type descriptions and field lists.
import {html, nothing} from "./vendor/lit-html.js";

const DEPTH_MAX = 6;
const FORMATS = {binary: "bytes", "date-time": "time (RFC 3339)"};

let root = {};

/** Look up references in this OpenAPI document from now on. */
export function useDocument(description) {
  root = description;
}

/** Resolve a `$ref`. Fields next to it override those of its target. */
export function resolve({$ref, ...own}) {
  return $ref ? {...$ref.split("/").slice(1).reduce((found, name) => found[name], root), ...own} : own;
}

/** Return a schema's alternatives, except string spellings of another alternative. */
export const choicesOf = schema => (schema.anyOf?.filter(each => !each["x-in-quotes"]) ?? [schema]).map(resolve);

/** Return the values that a schema allows, in words. */
export function typeOf(schema) {
  return choicesOf(schema).map(plainType).join(" or ");
}

function plainType({type, enum: values, format, items, additionalProperties: value, minimum, maximum}) {
  if (values) return values.map(each => JSON.stringify(each)).join(" or ");
  if (type === "array") return items ? `list of ${typeOf(items)}` : "list";
  if (type === "object" && value) return `map of ${typeOf(value)}`;
  if (minimum === undefined) return FORMATS[format] ?? type ?? "anything";
  return maximum < 1e9 ? `${type} ${minimum} to ${maximum}` : `${type} from ${minimum}`;
}

/** Return the object schema in `schema`, its items or its values, or null. */
function objectIn(schema) {
  for (const choice of choicesOf(schema)) {
    const inner = choice.items ?? choice.additionalProperties;
    const found = choice.properties ? choice : inner && objectIn(inner);
    if (found) return found;
  }
  return null;
}

/**
 * Render a schema's fields, or return null. Marks required request fields and optional response
 * fields.
 */
export function fieldsOf(schema, isRequest, depth = 0) {
  const object = objectIn(schema);
  if (!object || depth > DEPTH_MAX) return null;
  const mark = (name, field) => {
    if (object.required?.includes(name)) return isRequest ? "required" : "";
    return isRequest || "default" in field ? "" : "may be missing";
  };
  return html`<dl class="fields">${Object.entries(object.properties).map(([name, field]) =>
    valueRow(name, field, mark(name, field), fieldsOf(field, isRequest, depth + 1)))}</dl>`;
}

/** Return the row of a parameter or a field. `inner` is the list of its own fields. */
export function valueRow(name, schema, mark, inner = null) {
  return html`<div><dt><code>${name}</code></dt>
    <dd><p class="dim">${typeOf(schema)}${mark ? `, ${mark}` : ""}</p>${prose(schema.description)}</dd>
    ${inner ? html`<dd class="inner"><details><summary>Fields of ${name}</summary>${inner}</details></dd>` : nothing}</div>`;
}

/** Return a text with paragraphs, lists and code in backquotes. It never becomes markup. */
export function prose(text = "", isInline = false) {
  const inline = line => line.split("`").map((part, index) => (index % 2 ? html`<code>${part}</code>` : part));
  if (isInline) return inline(text);
  return text.split("\n\n").filter(Boolean).map(block => (block.startsWith("- ")
    ? html`<ul>${block.split("\n").map(line => html`<li>${inline(line.slice(2))}</li>`)}</ul>`
    : html`<p>${inline(block)}</p>`));
}
