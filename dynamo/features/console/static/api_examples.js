// Example curl commands for the API reference. Upper-case words are placeholders.
import {choicesOf, resolve} from "./api_schemas.js";
import {session} from "./session.js";

const METHODS = {GET: [], HEAD: ["-I"]};
const VARIABLES = {accessKey: "DYNAMO_KEY", adminToken: "DYNAMO_ADMIN_TOKEN"};

const quoted = text => (/^[\w@%+=:,./-]+$/.test(text) ? text : `'${text.replaceAll("'", "'\\''")}'`);

/** Return the curl command for an operation, with its required fields. */
export function curlLine({method, path, parameters, requestBody, security}) {
  const address = new URL(`.${path.replace(/\{(\w+)\}/g, (_, name) => name.toUpperCase())}`, document.baseURI);
  const body = bodyOptions(requestBody?.content ?? {});
  const isImplied = body[0]?.startsWith("-T") || (method === "POST" && body.length);
  const how = isImplied ? [] : METHODS[method] ?? [`-X ${method}`];
  const manage = parameters?.some(({name, required}) => required && name === "Dynamo-Manage") ? ["-H 'Dynamo-Manage: true'"] : [];
  const [first, more] = [["curl", ...how, quoted(address.href)].join(" "), [...credential(security), ...manage, ...body]];
  return [first, ...more].join(more.length > 1 ? " \\\n  " : " ");
}

function credential(security) {
  const variable = security.flatMap(Object.keys).map(scheme => VARIABLES[scheme]).find(Boolean);
  return variable && session.client !== "everybody" ? [`-H "Authorization: Bearer $${variable}"`] : [];
}

function bodyOptions(content) {
  if ("application/octet-stream" in content) return ["-T FILE"];
  const {schema} = content["multipart/form-data"] ?? content["application/json"] ?? {};
  if (!schema) return [];
  const {properties, required = []} = resolve(schema);
  const values = required.map(name => [name, sample(name, properties[name])]);
  if ("multipart/form-data" in content) return values.map(([name, value]) => `-F ${name}=${value}`);
  return [`-d ${quoted(JSON.stringify(Object.fromEntries(values)))}`];
}

function sample(name, schema) {
  const [first] = choicesOf(schema);
  return first.enum?.[0] ?? `${first.format === "binary" ? "@" : ""}${name.toUpperCase()}`;
}
