"""Moves files while another client writes them, and checks that no acknowledged write is lost.

The ledger follows a write by its metadata, which a copy shares, so these files are checked here.
No loss is excused. The preset therefore has only faults that destroy no disk.
"""

from __future__ import annotations

from random import Random

import attrs
import msgspec
from twisted.internet.defer import Deferred, gatherResults
from twisted.internet.task import deferLater

from dynamo.sim.clients.http_client import Response, request_bytes
from dynamo.sim.clients.requests import Headers
from dynamo.sim.combined.cluster import OperatedCluster
from dynamo.sim.combined.durability import DurabilityChecker
from dynamo.sim.combined.plan import CHUNK_BYTES
from dynamo.sim.world.plan import Plan, PlannedBucket

ATTEMPTS = 3
BURST_MOVES = 6
BURST_PAUSE_S = 0.03
WRITE_DELAYS_S = (0.01, 0.05, 0.3)


@attrs.frozen
class _Path:
    bucket: PlannedBucket
    key: str

    def url(self, route: str = "objects") -> str:
        return f"/v1/buckets/{self.bucket.name}/{route}/{self.key}"


@attrs.frozen
class _Race:
    source: _Path
    target: _Path
    survivors: list[tuple[bytes, ...]]
    """Groups of contents. One of each group must be served at the source or the target."""


class MoveClient:
    def __init__(self, cluster: OperatedCluster, checks: DurabilityChecker, plan: Plan) -> None:
        self._cluster = cluster
        self._checks = checks
        self._buckets = plan.operator_buckets
        self._rng = Random(f"{plan.seed}:moves")
        self._races: list[_Race] = []

    def start_burst(self) -> None:
        """Begin several moves in turn, so that the next fault meets them in different phases."""
        for _ in range(BURST_MOVES):
            self._cluster.world.schedule.spawn(self.race())
            self._cluster.world.run_for(self._rng.uniform(0, BURST_PAUSE_S))

    async def race(self) -> None:
        """Store a file, then move and write it at the same time, through any hosts."""
        rng = self._rng
        source = _Path(rng.choice(self._buckets), f"source{len(self._races)}")
        target = _Path(rng.choice(self._buckets), f"target{len(self._races)}")
        race = _Race(source, source if rng.random() < 0.1 else target, [])
        self._races.append(race)
        first, second = (rng.randbytes(rng.choice((100, 2 * CHUNK_BYTES))) for _ in range(2))
        empty_context = (await self._send("GET", source.url(), [])).context
        if not await self._put(source, first, ""):
            return
        is_sibling = source.bucket.has_siblings and bool(empty_context) and rng.random() < 0.5
        race.survivors.append((first,) if is_sibling else (first, second))

        async def write() -> None:
            await deferLater(self._cluster.reactor, rng.uniform(0, rng.choice(WRITE_DELAYS_S)))
            if await self._put(source, second, empty_context if is_sibling else ""):
                race.survivors.append((second,))

        await gatherResults(map(Deferred.fromCoroutine, (self._move(race), write())))

    def check(self) -> None:
        wait = self._cluster.world.schedule.wait
        for race in self._races:
            served = b"".join(
                wait(self._send("GET", path.url(), [(b"Accept", b"multipart/mixed")])).body
                for path in (race.source, race.target)
            )
            for contents in race.survivors:
                is_kept = any(content in served for content in contents)
                message = f"The move of {race.source.url()} has lost an acknowledged write."
                self._checks.record_check("I1", "" if is_kept else message)

    async def _move(self, race: _Race) -> None:
        body = msgspec.json.encode({"bucket": race.source.bucket.name, "key": race.source.key})
        headers = [(b"Idempotency-Key", race.source.key.encode())]
        for _ in range(ATTEMPTS):
            response = await self._send("POST", race.target.url("move"), headers, body)
            if not response.failed and response.status < 500:
                return

    async def _put(self, path: _Path, body: bytes, context: str) -> bool:
        """Write with a strict quorum, so that the order of writes does not depend on clocks."""
        headers = [(b"X-Dynamo-Context", context.encode())] if context else []
        return (await self._send("PUT", f"{path.url()}?quorum=strict", headers, body)).status == 200

    async def _send(self, method: str, url: str, headers: Headers, body: bytes = b"") -> Response:
        host = self._cluster.pick_host()
        request = request_bytes(method.encode(), url.encode(), headers, body)
        response = await self._cluster.send(host, request)
        while response.stale and method == "GET":
            response = await self._cluster.send(host, request)
        outcome = response.failed or response.status
        self._cluster.world.trace.add("mover", f"{host} {method} {url}: {outcome}")
        return response
