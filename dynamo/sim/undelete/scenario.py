"""Checks that deleted buckets can be restored after a node is killed and another joins.

One bucket is versioned and one retains siblings. Both contain encrypted, erasure-coded and deleted
files, which must read the same after the undelete. Finally an undelete races with a purge and a
crash, after which the bucket must be either complete or freed.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from random import Random
from typing import Any

import msgspec
from twisted.internet.defer import Deferred

from dynamo.sim.clients.erasure_coding import CHUNK_BYTES
from dynamo.sim.clients.http_client import HttpClient, Response, request_bytes
from dynamo.sim.scenario_runner import ScenarioFailure
from dynamo.sim.world.reactor import Reactor
from dynamo.sim.world.world import API_PORT, S3_PORT, World
from dynamo.text.xml_tree import parse_xml_tree

VERSIONS = "versions"
SIBLINGS = "siblings"
BUCKETS = (VERSIONS, SIBLINGS)
KEYS = ("plain", "encrypted", "deleted")
TIMEOUT_S = 120.0
ENCRYPTION = (b"x-amz-server-side-encryption", b"AES256")

Headers = Sequence[tuple[bytes, bytes]]


class UndeleteScenario:
    def __init__(self, seed: int) -> None:
        self.rng = Random(f"{seed}:undelete")
        self.events: list[str] = []
        settings = {"listen": {"s3": S3_PORT}, "cluster": {"partitions": 8}}
        self.world = World(seed, 4, founders=3, settings=settings, chunk_bytes=CHUNK_BYTES)
        self._client = HttpClient(Reactor(self.world.client_machine("client", 1)))

    def run(self) -> None:
        """Run the scenario. Raise `ScenarioFailure` on a violation."""
        world = self.world
        for name in world.members:
            world.start(name)
        self._await_ring()
        self._fill_buckets()
        victim = self.rng.choice(world.members)
        if self._draw_event("a replica misses deletes"):
            world.kill(victim)
        for bucket in BUCKETS:
            self._request("DELETE", f"/{bucket}/deleted")
        reads_before = {bucket: self._read_all(bucket) for bucket in BUCKETS}
        for bucket in BUCKETS:
            self._request("DELETE", f"/v1/buckets/{bucket}")
            self._request("GET", f"/{bucket}/plain", expect=[404])
        if is_reused := self._draw_event("name reused"):
            self._request("PUT", f"/v1/buckets/{SIBLINGS}")
            self._request("PUT", f"/{SIBLINGS}/deleted", b"in another bucket")
        self._change_members(victim)
        if is_reused:
            self._request("POST", f"/v1/deleted-buckets/{SIBLINGS}/undelete", expect=[409])
            self._request("DELETE", f"/v1/buckets/{SIBLINGS}?purge=true")
        for bucket in BUCKETS:
            self._request("POST", f"/v1/deleted-buckets/{bucket}/undelete")
            self._check_reads(bucket, reads_before[bucket])
        self._await_ring()
        bucket = self.rng.choice(BUCKETS)
        self._race_with_purge(bucket, reads_before[bucket])

    def _fill_buckets(self) -> None:
        self._request("PUT", f"/v1/buckets/{VERSIONS}", b'{"conflicts": "latest"}')
        self._request("PUT", f"/v1/buckets/{VERSIONS}/settings", b'{"versioning": "on"}')
        self._request("PUT", f"/v1/buckets/{SIBLINGS}")
        for bucket in BUCKETS:
            code = b'{"code": "2+1", "after_s": 0, "force": true}'
            self._request("PUT", f"/v1/buckets/{bucket}/code", code)
            for key in KEYS:
                headers = [ENCRYPTION] if key == "encrypted" else []
                self._request("PUT", f"/{bucket}/{key}", self._large_body(), headers)
            path = f"/v1/buckets/{bucket}/objects/plain"
            context = [(b"X-Dynamo-Context", self._request("GET", path).context.encode())]
            for body in (self._large_body(), b"small"):
                self._request("PUT", path, body, context if bucket == SIBLINGS else [])
        self._request("GET", f"/v1/buckets/{SIBLINGS}/objects/plain", expect=[300])
        self._wait_until(lambda: all(map(self._is_coded, BUCKETS)), "No files were erasure-coded")

    def _large_body(self) -> bytes:
        return self.rng.randbytes(self.rng.randint(CHUNK_BYTES + 1, 3 * CHUNK_BYTES))

    def _is_coded(self, bucket: str) -> bool:
        return bool(self._get_json(f"/v1/buckets/{bucket}/code")["coded_bytes"])

    def _change_members(self, victim: str) -> None:
        world = self.world
        world.run_for(self.rng.uniform(0, 3))
        if victim in world.running():
            world.cut_power(victim)
        world.admit("n4")
        world.start("n4")
        world.run_for(self.rng.uniform(0, 3))
        if self._draw_event("node lost permanently"):
            removal = msgspec.json.encode({"name": victim, "force": True})
            self._wait_until(
                lambda: (
                    self._request("POST", "/v1/cluster/remove", removal, expect=[202, 409]).status
                    == 202
                ),
                f"{victim} could not be removed",
            )
        else:
            world.start(victim)
        if not self._draw_event("undelete during the ring change"):
            self._await_ring()
            world.run_for(self.rng.uniform(0, 5))

    def _race_with_purge(self, bucket: str, reads_before: dict[str, object]) -> None:
        world = self.world
        rng = self.rng
        bucket_id = world.node(world.running()[0]).buckets.get(bucket).bucket_id
        self._request("DELETE", f"/v1/buckets/{bucket}")
        pending_responses = {}
        for action in rng.sample(["undelete", "purge"], 2):
            pending_responses[action] = self._send("POST", f"/v1/deleted-buckets/{bucket}/{action}")
            world.run_for(rng.expovariate(100))
        if self._draw_event("crash during the race"):
            world.cut_power(victim := rng.choice(world.running()))
            world.start(victim)
        acked_actions = {
            action
            for action, pending in pending_responses.items()
            if world.schedule.wait(pending).status == 204
        }
        self._await_ring()
        # This purge settles the outcome if both requests have failed.
        self._request("POST", f"/v1/deleted-buckets/{bucket}/purge", expect=[204, 404])
        world.run_for(3)
        exists = self._request("GET", f"/v1/buckets/{bucket}", expect=[200, 404]).status == 200
        winner = "undelete" if exists else "purge"
        self.events.append(f"{winner} won")
        if acked_actions - {winner}:
            raise ScenarioFailure(
                f"The {winner} took effect, but {sorted(acked_actions)} were acknowledged."
            )
        if exists:
            self._check_reads(bucket, reads_before)
            return
        stores = [world.node(name).records for name in world.running()]
        self._wait_until(
            lambda: not any(store.bucket_sizes().get(bucket_id, (0, 0))[0] for store in stores),
            "The purged bucket was not freed",
        )

    def _read_all(self, bucket: str) -> dict[str, object]:
        """Return the responses for the settings, and for every file, sibling and version."""
        base = f"/v1/buckets/{bucket}"
        responses = dict[str, object]()
        paths = [f"{base}/settings", *(f"{base}/objects/{key}" for key in KEYS)]
        paths += [
            f"/{bucket}/{element.findtext('Key')}?versionId={element.findtext('VersionId')}"
            for element in parse_xml_tree(self._request("GET", f"/{bucket}?versions").body)
            if element.tag == "Version"
        ]
        while paths:
            path = paths.pop()
            response = self._request("GET", path, expect=[200, 300, 404])
            if response.status == 300:
                siblings = msgspec.json.decode(response.body)["versions"]
                paths += [f"{path}?version={sibling['id']}" for sibling in siblings]
            else:
                responses[path] = response.status, response.body, response.header(b"etag")
        return responses

    def _check_reads(self, bucket: str, reads_before: dict[str, object]) -> None:
        reads_after = self._read_all(bucket)
        if paths := [
            path
            for path in reads_before | reads_after
            if reads_before.get(path) != reads_after.get(path)
        ]:
            raise ScenarioFailure(f"These reads have changed: {', '.join(paths)}")

    def _draw_event(self, event: str) -> bool:
        if self.rng.random() < 0.5:
            self.events.append(event)
        return event in self.events

    def _await_ring(self) -> None:
        names = self.world.running()

        def is_settled(name: str) -> bool:
            view = self.world.node(name).view
            return view.joined and view.second_ring is None and sorted(view.ring.hosts) == names

        self._wait_until(lambda: all(map(is_settled, names)), "The ring did not settle")

    def _wait_until(self, is_done: Callable[[], bool], failure_message: str) -> None:
        if not self.world.run_until(is_done, 1.0, TIMEOUT_S):
            raise ScenarioFailure(f"{failure_message} within {TIMEOUT_S:g} s.")

    def _get_json(self, path: str) -> Any:
        return msgspec.json.decode(self._request("GET", path).body)

    def _send(
        self, method: str, path: str, body: bytes = b"", headers: Headers = ()
    ) -> Deferred[Response]:
        """Send a request to a random node. Paths outside `/v1` go to the S3 API."""
        port = API_PORT if path.startswith("/v1/") else S3_PORT
        fields = [(b"Content-Type", b"application/json"), *headers]
        request = request_bytes(method.encode(), path.encode(), fields, body)
        address = self.world.address(self.rng.choice(self.world.running()), port)
        return self._client.send(address, request, timeout_s=15, ending="close")

    def _request(
        self,
        method: str,
        path: str,
        body: bytes = b"",
        headers: Headers = (),
        expect: Sequence[int] = (200, 201, 204),
    ) -> Response:
        """Repeat a request while the cluster is unavailable, and check its status."""
        if method != "GET" and path.startswith("/v1/"):
            headers = [*headers, (b"Idempotency-Key", b"%d" % self.rng.getrandbits(64))]
        deadline = self.world.schedule.now + TIMEOUT_S
        while True:
            response = self.world.schedule.wait(self._send(method, path, body, headers))
            if response.status in expect and not response.failed:
                return response
            if (
                not (response.failed or response.status == 503)
                or self.world.schedule.now > deadline
            ):
                reason = response.failed or f"{response.status} {response.body[:300]!r}"
                raise ScenarioFailure(f"{method} {path}: {reason}")
            self.world.run_for(0.5)
