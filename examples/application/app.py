"""A web page from which browsers upload files directly to the store, with presigned URLs.

It needs only Python, and the bucket and key of store.yaml. docs/guides/first-application.md has the
steps. It has no user accounts, so anyone who can open the page can upload and download.

    APP_SECRET            the secret of the access key `app`
    S3_ENDPOINT           where this program reaches the store (default: http://localhost:9001)
    S3_PUBLIC_ENDPOINT    where browsers reach it (default: S3_ENDPOINT)
    S3_CA                 the file with the cluster's CA certificate, if S3_ENDPOINT needs one
    APP_ADDRESS           the IPv4 address on which to listen, at port 8080 (default: 127.0.0.1)

With an SDK, `presign` is one call, such as boto3's `generate_presigned_url`.
"""

import hashlib
import hmac
import json
import os
import signal
import ssl
import sys
import time
from contextlib import suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.error import HTTPError
from urllib.parse import parse_qs, quote, urlencode, urlsplit
from urllib.request import urlopen
from xml.etree import ElementTree

BUCKET = "uploads"
KEY_ID = "app"
REGION = "us-east-1"
PORT = 8080
URL_LIFETIME_S = 900
UPLOAD_LIFETIME_S = 12 * 3600  # 5 GiB at 1 Mbit/s, in case a proxy holds the upload until its end
TIMEOUT_S = 30

SECRET = os.environ.get("APP_SECRET", "")
ENDPOINT = (os.environ.get("S3_ENDPOINT") or "http://localhost:9001").rstrip("/")
PUBLIC_ENDPOINT = (os.environ.get("S3_PUBLIC_ENDPOINT") or ENDPOINT).rstrip("/")
CA = os.environ.get("S3_CA") or None
ADDRESS = os.environ.get("APP_ADDRESS") or "127.0.0.1"

PAGE = """\
<!doctype html>
<html lang="en">
<meta charset="utf-8">
<title>Uploads</title>
<h1>Uploads</h1>
<label>Upload a file: <input type="file"></label>
<p role="status"></p>
<ul></ul>
<script type="module">
const [input, message, list] = document.querySelectorAll("input, p, ul");

async function request(url, options) {
  const response = await fetch(url, options);
  if (!response.ok) throw new Error(await response.text());
  return response;
}

async function showFiles() {
  const files = await (await request("/files")).json();
  list.replaceChildren(...files.map(({name, url}) => {
    const item = document.createElement("li");
    item.append(Object.assign(document.createElement("a"), {href: url, textContent: name}));
    return item;
  }));
}

async function upload(file) {
  message.textContent = `Uploading ${file.name}`;
  const url = await (await request("/upload-url?name=" + encodeURIComponent(file.name))).text();
  await request(url, {method: "PUT", body: file});
  await showFiles();
  message.textContent = `Stored ${file.name}`;
}

const showError = (error) => { message.textContent = error.message; };
input.onchange = () => input.files.length && upload(input.files[0]).catch(showError);
showFiles().catch(showError);
</script>
"""


class StoreError(Exception):
    """The store is unreachable, or has refused a request."""


def presign(endpoint: str, method: str, name: str, query: dict[str, str]) -> str:
    """Return a URL that permits one kind of request for a while (AWS Signature Version 4)."""
    timestamp = time.strftime("%Y%m%dT%H%M%SZ", time.gmtime())
    scope = f"{timestamp[:8]}/{REGION}/s3/aws4_request"
    parameters = query | {
        "X-Amz-Algorithm": "AWS4-HMAC-SHA256",
        "X-Amz-Credential": f"{KEY_ID}/{scope}",
        "X-Amz-Date": timestamp,
        "X-Amz-Expires": str(UPLOAD_LIFETIME_S if method == "PUT" else URL_LIFETIME_S),
        "X-Amz-SignedHeaders": "host",
    }
    path = quote(f"/{BUCKET}/{name}")
    query_string = urlencode(sorted(parameters.items()), quote_via=quote)
    host = urlsplit(endpoint).netloc
    request = f"{method}\n{path}\n{query_string}\nhost:{host}\n\nhost\nUNSIGNED-PAYLOAD"
    digest = hashlib.sha256(request.encode()).hexdigest()
    signature = f"AWS4{SECRET}".encode()
    for text in (*scope.split("/"), f"AWS4-HMAC-SHA256\n{timestamp}\n{scope}\n{digest}"):
        signature = hmac.digest(signature, text.encode(), "sha256")
    return f"{endpoint}{path}?{query_string}&X-Amz-Signature={signature.hex()}"


def list_files() -> list[dict[str, str]]:
    """Return the first 1,000 files, each with a URL that downloads it."""
    url = presign(ENDPOINT, "GET", "", {"list-type": "2"})
    try:
        context = ssl.create_default_context(cafile=CA)
        with urlopen(url, timeout=TIMEOUT_S, context=context) as response:
            listing = ElementTree.parse(response)
    except HTTPError as error:
        raise StoreError(
            f"{ENDPOINT} refused to list {BUCKET}. Has store.yaml been applied, with this "
            f"APP_SECRET?\n{error.read().decode(errors='replace')}"
        ) from None
    except (OSError, ValueError, ElementTree.ParseError) as error:
        raise StoreError(
            f"The request to {ENDPOINT} failed: {error}. Check the node, S3_ENDPOINT and S3_CA."
        ) from None
    # A browser must save an uploaded HTML file, rather than run its scripts.
    query = {"response-content-disposition": "attachment"}
    names = [key.text or "" for key in listing.iterfind("{*}Contents/{*}Key")]
    return [{"name": name, "url": presign(PUBLIC_ENDPOINT, "GET", name, query)} for name in names]


class Requests(BaseHTTPRequestHandler):
    """Serves the page and the URLs. The content of files never passes through this program."""

    timeout = TIMEOUT_S

    def do_GET(self) -> None:
        url = urlsplit(self.path)
        name = parse_qs(url.query).get("name", [""])[0]
        if url.path == "/":
            self.respond(200, PAGE, "text/html")
        elif url.path == "/upload-url" and name:
            self.respond(200, presign(PUBLIC_ENDPOINT, "PUT", name, {}))
        elif url.path == "/files":
            try:
                self.respond(200, json.dumps(list_files()), "application/json")
            except StoreError as error:
                self.respond(502, str(error))
        else:
            self.respond(404, "Use /, /files or /upload-url?name=NAME.")

    def respond(self, status: int, text: str, content_type: str = "text/plain") -> None:
        self.send_response(status)
        self.send_header("Content-Type", f"{content_type}; charset=utf-8")
        self.end_headers()
        self.wfile.write(text.encode())


def main() -> None:
    if not SECRET:
        sys.exit("Set APP_SECRET to the secret with which you applied store.yaml.")
    # As the first process of a container, Python would ignore this signal.
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    try:
        server = ThreadingHTTPServer((ADDRESS, PORT), Requests)
    except OSError as error:
        sys.exit(f"Cannot listen on {ADDRESS}:{PORT}: {error.strerror}.")
    with server, suppress(KeyboardInterrupt):
        print(f"Open http://localhost:{PORT}", flush=True)
        server.serve_forever()


if __name__ == "__main__":
    main()
