"""A console on files that are ten days old, a second client, and requests that fail on demand."""

import json
import time
from collections.abc import Mapping
from typing import Any

from dynamo.text.quantities import DAY_S
from sim.clients.http_client import request_bytes
from tests.support.browser import Page
from tests.support.served_cluster import ServedCluster

STRICT = {"conflicts": "latest", "quorum": "strict"}
BUCKETS = {"strict": STRICT, "kept": STRICT, "sloppy": {"conflicts": "latest"}, "split": {}}
"""`kept` also has versions and locks, and `split` keeps siblings."""

TAP = """window.tap = {sent: [], running: 0, writes: 0, failing: null, hasFailed: false};
// Without its polls the page notices a second client only through the action under test.
Object.defineProperty(document, "hidden", {value: true, configurable: true});
const begin = (method, path, body) => {
  const [route] = path.replace(/^v1\\/(buckets\\/[^/]+\\/)?/, "").split(/[/?]/);
  const text = typeof body === "string" ? body : "";
  const name = `${method} ${route}`, isRead = /^(GET|HEAD)|links/.test(name);
  const isWatched = (path + text).includes("item");
  if (isWatched && !tap.writes) tap.sent.push(name);
  const fails = isWatched && !tap.hasFailed && tap.sent.length - 1 === tap.failing;
  tap.hasFailed ||= fails;
  tap.running += 1;
  return {fails, end: status => {
    tap.running -= 1;
    if (status && status < 300 && !isRead && !text.includes("dry_run")) tap.writes += 1;
  }};
};
const {fetch: realFetch} = window, {open, send} = XMLHttpRequest.prototype;
window.fetch = async (path, options) => {
  const {fails, end} = begin(options.method, path, options.body);
  let response;
  try {
    response = await (fails ? Response.json({}, {status: 503}) : realFetch(path, options));
    return response;
  } finally {
    end(response?.status);
  }
};
// Even a body that has arrived can take a busy browser several frames to read.
for (const name of ["json", "arrayBuffer", "blob"]) {
  const read = Response.prototype[name];
  Response.prototype[name] = function () {
    tap.running += 1;
    return read.call(this).finally(() => (tap.running -= 1));
  };
}
XMLHttpRequest.prototype.open = function (...given) {
  open.apply(this, (this.given = given));
};
XMLHttpRequest.prototype.send = function (body) {
  const {fails, end} = begin(...this.given, body);
  this.addEventListener("loadend", () => end(this.status));
  if (fails) queueMicrotask(() => this.dispatchEvent(new Event("loadend")));
  else send.call(this, body);
};
// A closed dialog leaves the page in a later event.
const isBusy = () => tap.running || document.querySelector("dialog:not([open])");
window.settle = async () => {
  for (let quiet = 0; quiet < 2; quiet = isBusy() ? 0 : quiet + 1) {
    await new Promise(requestAnimationFrame);
  }
};"""
"""Lists the requests about a file `item` up to the first write, and fails the one at `failing`."""


class Store(ServedCluster):
    """One node with `BUCKETS`, as the second client uses it."""

    def __init__(self) -> None:
        super().__init__(1)
        self._clock = self.world.hosts["n1"].wall_clock
        # A browser caches no response whose date is long past.
        self._skip(max(0.0, time.time() - 10 * DAY_S - self._clock()))  # noqa: TID251
        for name, properties in BUCKETS.items():
            self.call("PUT", name, properties)
        self.call("PUT", "kept/settings", {"versioning": "on", "locks": True})

    def _skip(self, seconds: float) -> None:
        self._clock.jump(seconds)
        self.run(1)

    def age(self) -> None:
        self._skip(10 * DAY_S)

    def send(
        self, method: str, path: str, body: object = b"", headers: Mapping[str, str] = {}
    ) -> Any:
        """Return the response to a request below `/v1/buckets/`, whatever its status."""
        content = body if isinstance(body, bytes) else json.dumps(body).encode()
        fields = [(name.encode(), value.encode()) for name, value in headers.items()]
        request = request_bytes(method.encode(), f"/v1/buckets/{path}".encode(), fields, content)
        with self:
            return self.send_request("", request, range(200, 500))

    def call(
        self, method: str, path: str, body: object = b"", headers: Mapping[str, str] = {}
    ) -> Any:
        response = self.send(method, path, body, headers)
        assert response.status < 300, response.body
        return json.loads(response.body or "null")

    def find(self, path: str) -> dict[str, Any]:
        response = self.send("GET", path)
        return json.loads(response.body) if response.status == 200 else {}

    def read(self, bucket: str, key: str) -> list[str]:
        """Return the contents of a file: none, one, or those of its siblings."""
        path = f"{bucket}/objects/{key}"
        response = self.send("GET", path)
        if response.status != 409:
            return [response.body.decode()] if response.status == 200 else []
        ids = [sibling["id"] for sibling in json.loads(response.body)["versions"]]
        return sorted(self.send("GET", f"{path}?version={each}").body.decode() for each in ids)

    def write(self, bucket: str, key: str, text: str, headers: Mapping[str, str] = {}) -> None:
        self.call("PUT", f"{bucket}/objects/{key}", text.encode(), headers)

    def read_context(self, bucket: str, key: str) -> dict[str, str]:
        response = self.send("GET", f"{bucket}/objects/{key}")
        return {"X-Dynamo-Context": response.headers[b"x-dynamo-context"].decode()}


def prepare(page: Page) -> Page:
    page.wait("document.querySelector('.bucket-table')")
    page.js(f"{{{TAP}}}; null")
    return page


def visit(page: Page, path: str) -> None:
    """Open a file or a folder afresh, and wait until the page has read all of it."""
    page.js("document.querySelectorAll('dialog').forEach(dialog => dialog.close())")
    page.js("location.hash = '#/files/'")
    page.wait("document.querySelector('.bucket-table')")
    page.js(f"location.hash = {json.dumps(f'#/files/{path}')}")
    page.wait("document.querySelector('.crumbs')")
    page.js("settle()")
    page.js("Object.assign(tap, {sent: [], writes: 0, failing: null, hasFailed: false}), null")


def click_twice(page: Page, text: str, within: str) -> None:
    """Double-click the first button whose label or text begins like this."""
    button = (
        f"[...document.querySelectorAll({json.dumps(f'{within} button:enabled')})].find(each =>"
        f" (each.ariaLabel ?? each.innerText).startsWith({json.dumps(text)}))"
    )
    page.wait(button)
    page.js(f"{button}.id = 'chosen'")
    x, y = page.point("#chosen")
    page.js("document.querySelector('#chosen').removeAttribute('id')")
    for count in (1, 2):
        for kind in ("mousePressed", "mouseReleased"):
            where = {"x": x, "y": y, "button": "left", "clickCount": count}
            page.call("Input.dispatchMouseEvent", type=kind, **where)
    page.js("settle()")


def forget_refusals(page: Page) -> None:
    page.errors[:] = [error for error in page.errors if "Failed to load resource" not in error]
