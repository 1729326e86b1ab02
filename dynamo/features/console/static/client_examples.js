// Copyable examples of using a bucket from other clients.
import {html, nothing} from "./vendor/lit-html.js";
import {pathOf} from "./api.js";
import {copyButton} from "./copy_button.js";
import {quoted} from "./file_names.js";
import {session} from "./session.js";

const REGION = "us-east-1";

/** The S3 port for each console port, in the files of `dynamo connect nginx` and `haproxy`. */
const BALANCER_PORTS = {"https:443": "9443", "http:8080": "9080"};

const portOf = address => address.slice(address.lastIndexOf(":") + 1);
const pagePort = page => page.port || (page.protocol === "https:" ? "443" : "80");

/** Return true if the page came through a forwarded port, and `advertise.s3` does not name that host. */
function isS3PortUnknown(page) {
  const [api] = session.nodes;
  if (!api || portOf(api) === pagePort(page)) return false;
  const isOnPageHost = address => address.startsWith(`${page.hostname}:`);
  return isOnPageHost(api) || !isOnPageHost(session.s3);
}

/** Return the address for S3 clients, as this browser reaches the node. Null if there is none. */
export function s3Address(page = location) {
  if (!session.s3) return null;
  const balancerPort = isS3PortUnknown(page) && BALANCER_PORTS[page.protocol + pagePort(page)];
  return `${page.protocol}//${page.hostname}:${balancerPort || portOf(session.s3)}`;
}

/** The examples for each client, as [description, command] pairs. */
const PROGRAMS = {
  curl: ({bucket, key, secret, token}) => {
    const user = key ? ` -u ${secret ? '"$KEY"' : quoted(key)}` : "";
    const address = new URL(pathOf(bucket), document.baseURI).href;
    const file = quoted(`${address}/objects/cat.jpg`);
    return [
      ...(secret ? [["Set the key", `KEY=${quoted(`${key}:${secret}${token ? `.${token}` : ""}`)}`]] : []),
      ["Upload a file", `curl${user} -T cat.jpg -H 'Content-Type: image/jpeg' ${file}`],
      ["Download it", `curl${user} -o cat.jpg ${file}`],
      ["List the files in a folder", `curl${user} ${quoted(`${address}/objects?prefix=2026/&delimiter=/`)}`],
      ["Delete a file", `curl${user} -X DELETE ${file}`],
    ];
  },
  rclone: ({bucket, key, secret, token, s3}) => [
    ["Configure rclone", `rclone config create dynamo s3 provider=Other endpoint=${s3} region=${REGION} access_key_id=${quoted(key)} secret_access_key=${quoted(secret)}${token ? ` session_token=${token}` : ""}`],
    ["Copy a folder", `rclone copy ./photos ${quoted(`dynamo:${bucket}`)}`],
  ],
  aws: ({bucket, ...access}) => [
    ["Configure aws", environment(access, {AWS_ENDPOINT_URL: access.s3, AWS_REGION: REGION})],
    ["Copy a folder", `aws s3 sync ./photos ${quoted(`s3://${bucket}`)}`],
  ],
  boto3: ({bucket, key, secret, token, s3}) => [["Store a file from Python", `import boto3

s3 = boto3.client("s3", endpoint_url="${s3}", region_name="${REGION}",
                  aws_access_key_id=${JSON.stringify(key)}, aws_secret_access_key=${JSON.stringify(secret)}${token ? `,\n                  aws_session_token="${token}"` : ""})
s3.upload_file("cat.jpg", ${JSON.stringify(bucket)}, "cat.jpg")`]],
  restic: ({bucket, ...access}) => [
    ["Set the key for restic", environment(access)],
    ["Back up a folder", `restic -r ${quoted(`s3:${access.s3}/${bucket}`)} init\nrestic -r ${quoted(`s3:${access.s3}/${bucket}`)} backup ~/Documents`],
  ],
};

const environment = ({key, secret, token}, more = {}) =>
  Object.entries({AWS_ACCESS_KEY_ID: key, AWS_SECRET_ACCESS_KEY: secret, ...(token && {AWS_SESSION_TOKEN: token}), ...more})
    .map(([name, value]) => `export ${name}=${quoted(value)}`).join("\n");

/**
 * Return a render function for the examples and the client selector. `redraw` is called when the
 * selection changes. Without `secret`, the examples contain a placeholder.
 */
export function clientExamples({bucket, key, secret, token}, redraw) {
  const s3 = s3Address();
  const names = s3 ? Object.keys(PROGRAMS) : ["curl"];
  let chosen = names[0];
  const choose = name => () => {
    chosen = name;
    redraw();
  };
  return () => {
    const access = chosen === "curl" ? {key, secret} : {key: key ?? "any", secret: secret ?? (key ? "SECRET" : "any")};
    return html`<div class="links programs" role="group" aria-label="Program">${names.map(name => html`
        <button type="button" aria-pressed=${name === chosen} @click=${choose(name)}>${name}</button>`)}</div>
      ${PROGRAMS[chosen]({bucket, s3, token, ...access}).map(([text, line]) => html`<p class="command"><span>${text}</span>
        <code>${line}</code> ${copyButton(line)}</p>`)}
      ${chosen !== "curl" && isS3PortUnknown(location) ? html`<p class="dim">This page came through a load balancer or a forwarded port. If that serves S3 at another address than ${s3}, change the endpoint.</p>` : nothing}
      ${s3 ? nothing : html`<p class="dim">This node does not serve S3. With <code>listen.s3</code> in its configuration, rclone, aws, boto3 and restic work too.</p>`}`;
  };
}
