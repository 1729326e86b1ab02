"""The client of an `--operator` run. It writes each key only once, so there are no conflicts."""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from random import Random
from typing import Literal

import attrs

from dynamo.kernel.storage.disk.chunks import digest_of
from dynamo.sim.clients import requests
from dynamo.sim.clients.http_client import Response
from dynamo.sim.operator.cluster import OperatedCluster
from dynamo.sim.operator.plan import CHUNK_BYTES
from dynamo.sim.world.plan import PlannedBucket

INLINE_SHARE = 0.15
INLINE_BYTES = 100
CHUNKS_MAX = 4


@attrs.define(eq=False)
class ClientFile:
    """A file that the client has tried to store."""

    bucket: PlannedBucket
    key: str
    """The file's key, which is unique across all buckets."""

    body: bytes
    state: Literal["uncertain", "stored", "damaged", "deleted"] = "uncertain"
    """`uncertain`: the last request is unacknowledged. `damaged`: lost to injected corruption."""

    was_damaged: bool = False
    stored_at: float = 0.0
    context: str = ""
    chunks: tuple[bytes, ...] = attrs.field(init=False)

    def __attrs_post_init__(self) -> None:
        starts = range(0, len(self.body), CHUNK_BYTES) if len(self.body) >= CHUNK_BYTES else ()
        self.chunks = tuple(
            digest_of(self.body[offset : offset + CHUNK_BYTES]) for offset in starts
        )

    def __str__(self) -> str:
        return f"{self.bucket.name}/{self.key}"


class ClientFileTracker:
    """Tracks all files of a run, and sends the requests for them."""

    def __init__(self, cluster: OperatedCluster, buckets: Sequence[PlannedBucket]) -> None:
        self._cluster = cluster
        self.buckets = buckets
        self._rng = Random(f"{cluster.world.seed}:files")
        self.files: list[ClientFile] = []
        self.response_counts: Counter[str] = Counter()

    def files_in_states(self, *states: str) -> list[ClientFile]:
        return [file for file in self.files if file.state in states]

    async def put(self, bucket: PlannedBucket) -> ClientFile:
        rng = self._rng
        size = rng.randint(CHUNK_BYTES + 1, CHUNKS_MAX * CHUNK_BYTES)
        body = rng.randbytes(INLINE_BYTES if rng.random() < INLINE_SHARE else size)
        file = ClientFile(bucket, f"f{len(self.files):03}", body)
        self.files.append(file)
        if (await self.request("PUT", file)).status in (200, 201):
            file.state = "stored"
            file.stored_at = self._cluster.world.elapsed()
        return file

    async def delete(self, file: ClientFile) -> None:
        """Try to delete a file. Only a delete with the causal context is guaranteed to remove
        it."""
        if not file.context:
            await self.request("HEAD", file)
        file.state = "uncertain"
        if (await self.request("DELETE", file)).status == 204 and file.context:
            file.state = "deleted"

    async def run_random_operation(self) -> None:
        """Store, read or delete a random file."""
        stored_files = self.files_in_states("stored")
        choice = self._rng.random()
        if choice < 0.6 or not stored_files:
            await self.put(self._rng.choice(self.buckets))
        elif choice < 0.8:
            await self.request("GET", self._rng.choice(stored_files))
        else:
            await self.delete(self._rng.choice(stored_files))

    async def request(self, method: str, file: ClientFile) -> Response:
        """Send a request for a file to a random host."""
        cluster = self._cluster
        body = file.body if method == "PUT" else b""
        host = cluster.pick_host()
        headers = (
            [(b"X-Dynamo-Context", file.context.encode())]
            if method == "DELETE" and file.context
            else []
        )
        request = requests.object_request(
            method.encode(), file.bucket.name, file.key, {}, headers, body
        )
        response = await cluster.send(host, request)
        while response.stale and method != "PUT":
            response = await cluster.send(host, request)
        if response.status == 200:
            file.context = response.context
        outcome = response.failed or response.status
        self.response_counts[f"{method.lower()} {outcome}"] += 1
        error = response.body.decode() if response.status >= 500 else ""
        cluster.world.trace.add("client", f"{host} {method} {file}: {outcome} {error}".strip())
        return response
