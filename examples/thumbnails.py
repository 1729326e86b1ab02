"""A webhook that keeps a small picture in the bucket `thumbnails` for each one in `photos`.

    pip install pillow
    printf 'a long random text' > secret
    # In the configuration of each node, then restart the nodes:
    #   events: {webhooks: {thumbnails: {url: "http://127.0.0.1:8080/", secret_file: ./secret}}}
    SECRET_FILE=secret python examples/thumbnails.py 8080

docs/guides/events.md has the command that makes the bucket `photos` send its events here.
For a cluster with keys, set NODE, DYNAMO_KEY and DYNAMO_CA as in docs/reference/api.md.

Events may be duplicated or late, so the program reads the photo's current state instead of trusting
the event. It responds when the work is done. If it fails or is down, the cluster retries the event.
"""

import hmac
import io
import json
import os
import sys
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from urllib.parse import unquote_plus

from PIL import Image, ImageOps

from dynamo.client import Client, Failure, NotFound

NODE = os.environ.get("NODE", "http://localhost:8001")
client = Client(NODE, timeout=8)
SIZE = (256, 256)
EVENT_BYTES_MAX = 1024 * 1024


def request(method: str, path: str, body: bytes | None = None, kind: str = "") -> bytes | None:
    """Return the body of a node's response, or None for status 404. Raise `OSError` if it fails."""
    headers = {"Content-Type": kind} if kind else {}
    try:
        return client.request(method, f"/v1/buckets{path}", body, headers).body
    except NotFound:
        return None
    except Failure as failure:
        raise OSError(str(failure)) from None


def shrink(photo: bytes) -> bytes | None:
    """Return the thumbnail as JPEG, or None if the file is not an image."""
    try:
        picture = ImageOps.exif_transpose(Image.open(io.BytesIO(photo))).convert("RGB")
    except OSError, ValueError, Image.DecompressionBombError:
        return None  # A retry would not help, so the event counts as done.
    picture.thumbnail(SIZE)
    small = io.BytesIO()
    picture.save(small, "JPEG")
    return small.getvalue()


def update_thumbnail(key: str) -> None:
    """Create or delete the thumbnail of a file."""
    try:
        small = shrink(client.get("photos", key).siblings[0].data)
    except NotFound:
        small = None
    if small is None:
        client.delete("thumbnails", key)
    else:
        client.put("thumbnails", key, small, content_type="image/jpeg")


class Events(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    timeout = 60
    secret = b""

    def do_POST(self) -> None:
        length = self.headers.get("Content-Length", "")
        body = self.rfile.read(min(int(length), EVENT_BYTES_MAX) if length.isdecimal() else 0)
        signature = "sha256=" + hmac.digest(self.secret, body, "sha256").hex()
        sent = self.headers.get("X-Dynamo-Signature", "")
        if not hmac.compare_digest(signature.encode(), sent.encode()):
            self.send_error(403, "The signature is wrong")
            return
        try:
            for record in json.loads(body)["Records"]:
                # Another bucket may use this webhook too.
                if record["s3"]["bucket"]["name"] == "photos":
                    update_thumbnail(unquote_plus(record["s3"]["object"]["key"]))
        except Failure as error:
            self.log_error("%s", error)
            self.send_error(500)
            return
        self.send_response(204)
        self.end_headers()


if __name__ == "__main__":
    if len(sys.argv) != 2 or not sys.argv[1].isdecimal() or "SECRET_FILE" not in os.environ:
        raise SystemExit("Start it so: SECRET_FILE=secret python examples/thumbnails.py 8080")
    try:
        Events.secret = Path(os.environ["SECRET_FILE"]).read_bytes().strip()
        server = ThreadingHTTPServer(("127.0.0.1", int(sys.argv[1])), Events)
        for bucket in ("/photos", "/thumbnails"):
            if request("GET", bucket) is None:
                request("PUT", bucket, b'{"conflicts": "latest"}', "application/json")
    except OSError as error:
        raise SystemExit(f"The webhook cannot start with the node {NODE}: {error}") from None
    print(f"Waiting for events on port {server.server_port}.", flush=True)
    server.serve_forever()
