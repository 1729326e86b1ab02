"""Two clusters in one simulated world, with client and operator helpers for each."""

from collections.abc import Callable
from typing import Any
from urllib.parse import quote

import attrs
import msgspec
from msgspec.structs import replace

from dynamo.config import Config
from dynamo.text.xml_tree import parse_xml_tree
from sim.clients.http_client import HttpClient, Response, request_bytes
from sim.world.disk import DriveSnapshot
from sim.world.reactor import Reactor
from sim.world.world import API_PORT, S3_PORT, World

BUCKET = "box"

STAGED = "staged/"
"""The prefix of the sources of moves and copies, which do not stand in for their targets."""

TIMEOUT_S = 60.0
"""Maximum time for which a cluster may be unavailable."""

STALE_ATTEMPTS_MAX = 3
"""How often a request is sent if the node has closed the kept-alive connection."""


class MirrorViolation(Exception):
    """A mirroring guarantee was violated."""


class TwoClusterWorld(World):
    """A simulated world with two clusters: one of `size` nodes, and one of a single node."""

    def __init__(self, seed: int, size: int) -> None:
        self._secondary_name = f"n{size + 1}"
        settings = {"listen": {"s3": S3_PORT}, "cluster": {"partitions": 16}}
        super().__init__(seed, size + 1, settings=settings)

    def _make_config(self, name: str, ip: str, weight: float = 1.0) -> Config:
        config = super()._make_config(name, ip, weight)
        seeds = config.cluster.seeds[: 0 if name == self._secondary_name else len(self.names) - 1]
        return replace(config, cluster=replace(config.cluster, seeds=seeds))


@attrs.define(eq=False)
class MirrorSite:
    """One of the two mirrored clusters, with an HTTP client for it."""

    world: World
    names: list[str]
    snapshots: dict[str, DriveSnapshot] = attrs.field(factory=dict)
    _client: HttpClient = attrs.field(init=False)

    def __attrs_post_init__(self) -> None:
        number = int(self.names[0][1:])
        self._client = HttpClient(Reactor(self.world.client_machine(f"client{number}", number)))

    @property
    def url(self) -> str:
        """The address of the S3 API."""
        return f"http://{self.world.hosts[self.names[0]].machine.ip}:{S3_PORT}"

    def start(self) -> None:
        """Start the nodes that are down, and wait until all are ready."""
        for name in self.names:
            if self.world.hosts[name].node is None:
                self.world.start(name)
        self.wait_until(self._is_ready, "The nodes do not become ready")

    def _is_ready(self) -> bool:
        responses = (self.request("GET", "/readyz", coordinator=name) for name in self.names)
        has_full_ring = (
            len(self.world.node(n).view.ring.members) == len(self.names) for n in self.names
        )
        return all(response.status == 200 for response in responses) and all(has_full_ring)

    def kill(self) -> None:
        for name in self.names:
            self.world.kill(name)

    def wait_until(self, is_done: Callable[[], bool], failure_message: str) -> None:
        """Advance time until `is_done()`. Raise `MirrorViolation` on timeout."""
        if not self.world.run_until(is_done, 0.3, TIMEOUT_S):
            raise MirrorViolation(f"{failure_message} within {TIMEOUT_S:g} s.")

    def request(
        self,
        method: str,
        path: str,
        body: bytes = b"",
        *,
        coordinator: str = "",
        copy_source: str = "",
    ) -> Response:
        """Send a request, to the S3 API if its path begins with the bucket."""
        port = S3_PORT if path.startswith(f"/{BUCKET}") else API_PORT
        headers = [(b"Content-Type", b"application/json")]
        if copy_source:
            headers.append((b"x-amz-copy-source", copy_source.encode()))
        request = request_bytes(method.encode(), path.encode(), headers, body)
        address = self.world.address(coordinator or self.names[0], port)
        for _ in range(STALE_ATTEMPTS_MAX):
            response = self.world.schedule.wait(
                self._client.send(address, request, timeout_s=TIMEOUT_S)
            )
            if not response.stale:
                return response
        raise MirrorViolation(f"{method} {path} finds only connections that the node has closed.")

    def request_with_retries(self, method: str, path: str, body: bytes = b"") -> Response:
        """Retry a request until it succeeds or returns 404."""
        deadline = self.world.schedule.now + TIMEOUT_S
        while not (200 <= (response := self.request(method, path, body)).status < 300):
            if response.status == 404:
                break
            if self.world.schedule.now > deadline:
                raise MirrorViolation(
                    f"{method} {path} fails: {response.failed or response.body.decode()}"
                )
            self.world.run_for(0.3)
        return response

    def request_json(self, method: str, path: str, body: object = None) -> Any:
        """Send a JSON request with retries, and return the decoded response."""
        content = b"" if body is None else msgspec.json.encode(body)
        return msgspec.json.decode(self.request_with_retries(method, path, content).body)

    def list_versions(self, prefix: str = "") -> list[tuple[str, str, str]]:
        """Return the key, the id and the ETag of all versions. Delete markers have no ETag."""
        response = self.request_with_retries("GET", f"/{BUCKET}?versions&prefix={quote(prefix)}")
        return [
            (
                element.findtext("Key", ""),
                element.findtext("VersionId", ""),
                element.findtext("ETag", "").strip('"'),
            )
            for element in parse_xml_tree(response.body)
            if element.tag in ("Version", "DeleteMarker")
        ]

    def etags(self) -> set[str]:
        return {etag for key, _, etag in self.list_versions() if not key.startswith(STAGED)}

    def write_by(self, way: str, key: str, body: bytes, coordinator: str) -> Response:
        """Write a file with `PUT`, or upload it under another name and `COPY` or `MOVE` it."""
        path = f"/{BUCKET}/{key}"
        if way == "PUT":
            return self.request("PUT", path, body, coordinator=coordinator)
        source_key = STAGED + body.hex()
        source_path = f"/{BUCKET}/{source_key}"
        self.request("PUT", source_path, body, coordinator=coordinator)
        if way == "COPY":
            return self.request("PUT", path, coordinator=coordinator, copy_source=source_path)
        source = msgspec.json.encode({"bucket": BUCKET, "key": source_key})
        move_path = f"/v1/buckets/{BUCKET}/move/{key}"
        return self.request("POST", move_path, source, coordinator=coordinator)

    def mirror_to(self, target: MirrorSite) -> None:
        """Configure mirroring of the bucket to the other site. Idempotent."""
        self.request_json("PUT", "/v1/remotes/other", {"url": target.url})
        self.request_json("POST", f"/v1/buckets/{BUCKET}/mirrors", {"remote": "other"})

    def run_mirror_action(self, action: str, body: object) -> Any:
        """Run the mirror action `resume` or `verify`, and return the response."""
        (mirror,) = self.request_json("GET", "/v1/mirrors")["mirrors"]
        return self.request_json(
            "POST", f"/v1/buckets/{BUCKET}/mirrors/{mirror['id']}/{action}", body
        )

    def mirror_status(self) -> Any:
        """Return the mirror's replication status."""
        return next(
            iter(self.request_json("GET", "/v1/deliveries")["deliveries"]), {"state": "", "held": 0}
        )
