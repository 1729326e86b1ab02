"""A node with access keys and buckets in many states, and an admin who operates its console."""

import json
from collections.abc import Iterable
from pathlib import Path
from typing import Any

import attrs

from sim.clients.http_client import Response, request_bytes
from sim.world.reactor import Reactor
from tests.live.test_console_keys import log_in
from tests.support.balancers import TOKEN
from tests.support.browser import Browser
from tests.support.fake_providers import OtherStore
from tests.support.served_cluster import ServedCluster

SECRET = "a-long-secret"
STORE = "http://10.0.2.9"
DRIVER = Path(__file__).with_name("dialog_driver.js").read_text()
_CHANGING_FIELDS = ("last_use", "checking", "bytes", "exact")
"""These follow the use of a key, and counters that lag behind."""

Step = tuple[str, str, Any]
"""A method, a path below `/v1`, and a body."""


@attrs.frozen
class Outcome:
    """The open dialogs after a click, and the changes that it sent."""

    titles: list[str]
    button: str
    text: str
    failed_request: str
    """The method of the request that got the 503, or ""."""

    writes: list[str]


class _KeyedCluster(ServedCluster):
    def send_request(
        self, coordinator: str, request: bytes, expected_statuses: Iterable[int] = range(200, 300)
    ) -> Response:
        is_for_files = any(part in request.split()[1] for part in (b"/objects", b"/versions"))
        header = f"\r\nAuthorization: Bearer {f'owner.{SECRET}' if is_for_files else TOKEN}\r\n"
        authorized = request.replace(b"\r\n", header.encode(), 1)
        return super().send_request(coordinator, authorized, expected_statuses)


class Scene:
    def __init__(self) -> None:
        sections = {"access": "keys", "tls": {"required": False}}
        self.cluster = _KeyedCluster(1, sections=sections, admin_token=TOKEN)
        world = self.cluster.world
        self.clock = world.hosts["n1"].wall_clock
        reactor = Reactor(world.network.add_machine("store", STORE.removeprefix("http://")))
        self.store = OtherStore(reactor, self.clock)
        reactor.listenTCP(80, self.store)
        self.call("POST", "keys", {"id": "owner", "secret": SECRET})
        self.call("PUT", "keys/owner/rights", {"right": "owner"})

    def send(self, method: str, path: str, body: bytes = b"", context: str = "") -> Response:
        headers = [(b"X-Dynamo-Context", context.encode())] if context else []
        request = request_bytes(method.encode(), f"/v1/{path}".encode(), headers, body)
        with self.cluster:
            siblings = (409,) if method == "GET" else ()
            return self.cluster.send_request("", request, (*range(200, 300), 404, *siblings))

    def call(self, method: str, path: str, body: Any = None) -> Any:
        response = self.send(method, path, b"" if body is None else json.dumps(body).encode())
        assert method == "GET" or response.status < 300, response.body
        return json.loads(response.body or "null", object_hook=_without_changing_fields)

    def make_bucket(self, name: str, steps: Iterable[Step] = ()) -> None:
        """Create a bucket whose file has siblings or old versions, if its settings allow that.

        `@` in a step stands for the bucket's name.
        """
        self.call("PUT", f"buckets/{name}")
        for step in steps:
            self.call(*json.loads(json.dumps(step).replace("@", name)))
        path = f"buckets/{name}/objects/a.txt"
        self.send("PUT", path, b"first")
        context = self.send("GET", path).context
        for body in (b"second", b"third"):
            self.send("PUT", path, body, context)

    def open(self, browser: Browser) -> None:
        """Let the files grow ten days old, and log in."""
        self.clock.jump(10 * 86400)
        self.cluster.open()
        self.page = browser.open(f"{self.cluster.url}#/keys")
        log_in(self.page, "admin", TOKEN)
        self.page.wait("document.querySelector('.key-list')")
        self.page.js(f"{DRIVER};null")

    def close(self) -> None:
        self.page.close()
        self.cluster.close()

    def read_state(self, bucket: str) -> dict[str, Any]:
        """Return all that the API reports about a bucket, its files and what it may depend on."""
        parts = ("", "/settings", "/code", "/keys", "/webhooks", "/objects", "/versions/a.txt")
        paths = [f"buckets/{bucket}{part}" for part in parts]
        paths += ["keys", "mirrors", "remotes", "webhooks", "deleted-buckets"]
        state = {path: self.call("GET", path) for path in paths}
        file = self.send("GET", f"buckets/{bucket}/objects/a.txt")
        return state | {"file": (file.status, file.body)}

    def visit(self, path: str) -> None:
        """Open a page afresh."""
        self.page.js("driver.close()")
        for address, selector in (("api", "main:not(:has(.files, .keys-page))"), (path, _LOADED)):
            self.page.js(f"location.hash = '#/{address}'")
            self.page.wait(f"document.querySelector('{selector} h1')")
        self.page.js("driver.settle()")

    def press(self, label: str, fail_at: int = 0) -> Outcome:
        """Click a control twice. The request with the number `fail_at` gets a 503."""
        return Outcome(**self.page.js(f"driver.press({json.dumps(label)}, {fail_at})"))

    def fill(self, **fields: str) -> None:
        self.page.js(f"driver.fill({json.dumps(fields)})")

    def save(self, fail_at: int = 0, *, confirms: bool = True) -> Outcome:
        """Click the button of the top dialog twice, and then that of its warnings."""
        return Outcome(**self.page.js(f"driver.save({fail_at}, {json.dumps(confirms)})"))

    def cancel(self) -> None:
        self.page.js("driver.close()")


_LOADED = "main:has(.files, .keys-page)"


def _without_changing_fields(fields: dict[str, Any]) -> dict[str, Any]:
    """Also drop the counts of files, and sort the grants, which have no order."""
    return {
        name: sorted(value, key=str) if name == "rights" else value
        for name, value in fields.items()
        if name not in _CHANGING_FIELDS
        and not (name in ("objects", "versions") and "created" in fields)
    }
