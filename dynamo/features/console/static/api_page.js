// The API reference, rendered from `/openapi.json`. `#/api/NAME` opens one operation.
import {html, nothing} from "./vendor/lit-html.js";
import {get} from "./api.js";
import {curlLine} from "./api_examples.js";
import {fieldsOf, prose, resolve, typeOf, useDocument, valueRow} from "./api_schemas.js";
import {copyButton} from "./copy_button.js";
import {redraw} from "./drawing.js";
import {session} from "./session.js";

export const title = "API";

const PLACES = {path: "Path", query: "Query", header: "Headers"};
/** Labels of the security schemes. An access key has three schemes; only the first is listed. */
const CREDENTIALS = {accessKey: "an access key", adminToken: "the admin token", metricsToken: "the metrics token", observerKey: "an observer's key"};

let description = null;
let operations = [];
let error = "";
let search = "";
/** The ids of the expanded operations. */
const opened = new Set();
/** The operation in the URL at the last render. */
let named = "";

export async function enter() {
  if (description) return;
  try {
    description = await get("openapi.json");
    useDocument(description);
    operations = Object.entries(description.paths).flatMap(([path, methods]) =>
      Object.entries(methods).map(([method, operation]) => ({...operation, path, method: method.toUpperCase()})));
  } catch (failure) {
    error = failure.message;
  }
  redraw();
}

export function leave() {
  named = "";
}

export function show([name = ""]) {
  if (!description) return waiting();
  if (name !== named) goTo(name);
  const found = operations.filter(matches);
  const groups = description.tags.map(tag => [tag, found.filter(each => each.tags[0] === tag.name)]).filter(([, own]) => own.length);
  return html`<div class="reference">
    <div class="title"><h1>API<small class="dim">${description.info.version}</small></h1>
      <input type="search" aria-label="Find a route" placeholder="Find a route" .value=${search} @input=${find}>
      <a class="button" href="openapi.json" download>openapi.json</a></div>
    ${search ? nothing : html`<section class="card about">${prose(description.info.description)}</section>`}
    ${groups.map(([tag, own]) => html`<section class="card routes"><h2>${tag.name}</h2>
      <p class="dim">${prose(tag.description, true)}</p>${own.map(route)}</section>`)}
    ${found.length ? nothing : html`<p class="empty dim" role="status">No route matches.</p>`}</div>`;
}

function waiting() {
  if (!error) return html`<p class="empty late dim" role="status">Loading the description…</p>`;
  const again = () => {
    error = "";
    redraw();
    enter();
  };
  return html`<p class="notice bad" role="alert">${error} <button @click=${again}>Try again</button></p>`;
}

/** Expand an operation, and scroll to it after rendering. */
function goTo(name) {
  named = name;
  if (!name) return;
  search = "";
  opened.add(name);
  queueMicrotask(() => document.getElementById(`api-${name}`)?.scrollIntoView());
}

function find(event) {
  search = event.target.value;
  redraw();
}

function matches({method, path, summary, description: more, operationId, parameters = []}) {
  const text = [method, path, summary, more, operationId, ...parameters.map(each => each.name)].join(" ").toLowerCase();
  return search.toLowerCase().split(/\s+/).every(word => text.includes(word));
}

function route(operation) {
  const {operationId: name, method, path, summary} = operation;
  const toggle = event => {
    event.preventDefault();
    if (!opened.delete(name)) opened.add(name);
    redraw();
  };
  return html`<details id=${`api-${name}`} class="route" ?open=${opened.has(name)}>
    <summary @click=${toggle}><b class=${`method ${method.toLowerCase()}`}>${method}</b>
      <code>${path.split(/(?=\/)/).map(part => html`${part}<wbr>`)}</code><span class="dim">${prose(summary, true)}</span></summary>
    ${opened.has(name) ? details(operation) : nothing}</details>`;
}

function details(operation) {
  const {operationId: name, description: more, parameters = [], requestBody, responses, security} = operation;
  const line = curlLine(operation);
  const answers = Object.entries(responses).map(([status, answer]) => [status, resolve(answer), "$ref" in answer]);
  const shared = answers.filter(([, , isShared]) => isShared);
  return html`<div class="operation">
    ${prose(more)}
    <p class="dim">${whoMay(security)} In generated clients: <a href=${`#/api/${name}`}><code>${name}</code></a></p>
    <div class="example"><pre>${line}</pre>${copyButton(line)}</div>
    ${Object.entries(PLACES).map(([place, heading]) => parameterList(heading, parameters.filter(each => each.in === place)))}
    ${requestBody ? html`<h3>Body</h3>${content(requestBody.content, true)}` : nothing}
    <h3>Responses</h3>
    <dl class="answers">${answers.filter(([, , isShared]) => !isShared).map(answerRow)}</dl>
    ${shared.length ? html`<details><summary>Common errors</summary><dl class="answers">${shared.map(answerRow)}</dl></details>` : nothing}</div>`;
}

function whoMay(security) {
  const names = security.flatMap(Object.keys).flatMap(scheme => CREDENTIALS[scheme] ?? []);
  if (!names.length) return "It needs no credential.";
  if (session.client === "everybody") return `This node requires no credential. Nodes with access control accept ${names.join(" or ")}.`;
  const needs = `It needs ${names.join(" or ")}`;
  return security.some(each => !Object.keys(each).length) ? `${needs} for all that is not public.` : `${needs}.`;
}

function parameterList(heading, parameters) {
  const row = ({name, schema, required, description: text}) => valueRow(name, {...schema, description: text}, required ? "required" : "");
  return parameters.length ? html`<h3>${heading}</h3><dl class="fields">${parameters.map(row)}</dl>` : nothing;
}

function answerRow([status, {description: text, content: body, headers = {}}]) {
  const named = Object.entries(headers).map(([name, header]) => valueRow(name, {...header.schema, description: header.description}, "header"));
  const more = html`${body ? content(body, false) : nothing}${named.length ? html`<dl class="fields">${named}</dl>` : nothing}`;
  const isError = status >= "400";
  return html`<div><dt class=${isError ? "warn" : "accent"}>${status}</dt>
    <dd>${prose(text)}${isError && body ? html`<details><summary>Fields</summary>${more}</details>` : more}</dd></div>`;
}

/** Return a body. Media types with the same schema are shown together. */
function content(byMedia, isRequest) {
  const kinds = new Map();
  for (const [media, {schema}] of Object.entries(byMedia)) {
    const key = JSON.stringify(schema);
    kinds.set(key, [...(kinds.get(key) ?? []), media]);
  }
  return [...kinds].map(([key, media]) => {
    const schema = JSON.parse(key);
    const fields = fieldsOf(schema, isRequest);
    return html`<p class="dim"><code>${media.join(", ")}</code>${fields ? "" : `: ${typeOf(schema)}`}</p>${fields ?? nothing}`;
  });
}
