"""A simulated cluster of three distant sites, for counting the round trips of S3 requests.

The nodes use the real peer transport. The simulated TCP has handshakes but no congestion control.
"""

import re
from collections.abc import Callable, Coroutine
from random import Random
from statistics import median
from typing import Any

from twisted.internet.defer import Deferred
from twisted.internet.task import deferLater

from dynamo.runtime.outcomes import gather_results
from sim.clients.http_client import HttpClient, Response, request_bytes
from sim.world.reactor import Reactor
from sim.world.world import S3_PORT, World

KIB, MIB = 1024, 1024 * 1024
BYTES_PER_S = 1.25e9

Job = Callable[[str], Coroutine[Any, Any, object]]
"""Sends the requests of one operation on the given key."""


class DistantSites:
    """Three nodes that are `round_trip_s` apart, and an S3 client next to the first."""

    def __init__(self, round_trip_s: float = 0.1) -> None:
        self._round_trip_s, self._rng = round_trip_s, Random(1)
        settings: dict[str, Any] = {"listen": {"s3": S3_PORT}, "gossip": {"profile": "wan"}}
        self._world = world = World(1, 3, settings=settings)
        self._clock = Reactor(world.client_machine("client", 1))
        self._client = HttpClient(self._clock)
        nodes = [host.machine.ip for host in world.hosts.values()]
        for path in world.network.paths(nodes, nodes):
            path.latency, path.jitter, path.bandwidth = round_trip_s / 2, 0, BYTES_PER_S
        for path in world.network.links_both_ways([self._clock.machine.ip], nodes):
            path.latency, path.jitter, path.bandwidth = 0, 0, BYTES_PER_S
        for name in world.names:
            world.start(name)
        world.run_for(30)
        world.schedule.wait(Deferred.fromCoroutine(self.send("PUT", "")))

    async def send(self, method: str, target: str, body: bytes = b"") -> Response:
        request = request_bytes(method.encode(), f"/far/{target}".encode(), [], body)
        response = await self._client.send(
            self._world.address("n1", S3_PORT), request, timeout_s=60
        )
        assert 200 <= response.status < 300, response
        return response

    async def put(self, size: int, key: str) -> Response:
        return await self.send("PUT", key, self._rng.randbytes(size))

    async def put_multipart(self, key: str) -> None:
        """Create a multipart upload, send one small part, and complete it."""
        created = await self.send("POST", f"{key}?uploads")
        upload = f"{key}?uploadId={re.findall('<UploadId>(.*?)<', created.body.decode())[0]}"
        etag = (await self.put(4 * KIB, f"{upload}&partNumber=1")).header(b"etag")
        part = f"<Part><PartNumber>1</PartNumber><ETag>{etag}</ETag></Part>"
        body = f"<CompleteMultipartUpload>{part}</CompleteMultipartUpload>"
        await self.send("POST", upload, body.encode())

    def count_round_trips(self, job: Job, clients: int = 1, repeats: int = 3) -> float:
        """Return the median latency of `job` in round trips. Clients pause at random."""
        latencies = []

        async def run_client(client: int) -> None:
            for repeat in range(repeats):
                await deferLater(self._clock, self._rng.uniform(0, self._round_trip_s))
                started_at = self._clock.seconds()
                await job(f"{client}-{repeat}")
                latencies.append(self._clock.seconds() - started_at)

        work = gather_results(map(run_client, range(clients)))
        self._world.schedule.wait(Deferred.fromCoroutine(work))
        return float(median(latencies) / self._round_trip_s)
