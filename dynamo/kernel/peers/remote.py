"""The `Replica` interface of another node, implemented over HTTP.

Messages are batched in one queue per `RequestLane` (request class), and chunk writes in a separate
queue. Each chunk read is its own request.
"""

from collections.abc import Sequence
from contextlib import suppress
from functools import partial
from math import inf
from urllib.parse import quote

import msgspec
from twisted.internet.defer import Deferred, fail
from twisted.internet.error import ConnectionDone, ConnectionLost

from dynamo.errors import (
    Corrupt,
    DynamoError,
    MissingChunks,
    PeerOfOtherCluster,
    PeerProtocolError,
    PeerRefused,
    PeerUnreachable,
    StorageFault,
    StorageFull,
)
from dynamo.kernel.interfaces import LocalMember
from dynamo.kernel.peers.batch_queue import BatchQueue
from dynamo.kernel.peers.chunk_queue import ChunkQueue
from dynamo.kernel.peers.peer_agent import InMemoryBody
from dynamo.kernel.peers.peer_link import Body, PeerLink
from dynamo.kernel.peers.treq_client import PeerClient
from dynamo.kernel.quorum.latency import DISK_COST, LOOKUP_COST
from dynamo.kernel.quorum.round_trip import MinRttEstimator
from dynamo.kernel.wire import node_info
from dynamo.kernel.wire.batches import encode_batch
from dynamo.kernel.wire.chunk_batches import decode_statuses
from dynamo.kernel.wire.message import (
    READS,
    WRITES,
    AnyRequest,
    PeerReply,
    PeerRequest,
    RequestLane,
)
from dynamo.kernel.wire.node_info import NodeInfo
from dynamo.kernel.wire.peer_messages import CHUNK_LISTS, FILE_SCANS, SCANS, ErrorReply
from dynamo.kernel.wire.protocol import OLDEST

CLIENT_LANES = (READS, WRITES, SCANS, FILE_SCANS, CHUNK_LISTS)
"""Request classes that affect client latency, and are therefore pipelined to distant peers."""

REJECTION_STATUSES = (400, 413)
"""HTTP statuses with which a peer rejects a malformed or oversized batch."""


class _Refusal(msgspec.Struct):
    """The JSON error body of a failed chunk read."""

    error: str = ""
    detail: str = ""


class RemoteReplica:
    """The client for peer `name` at "host:port". It connects on first use.

    With `is_anonymous`, requests have no sender header, and that of a reply is ignored.
    """

    def __init__(
        self,
        client: PeerClient,
        local_member: LocalMember,
        name: str,
        address: str,
        *,
        is_anonymous: bool = False,
    ) -> None:
        self._client = client
        self._local_member = local_member
        self._is_anonymous = is_anonymous
        self.name = name
        self.address = address
        self.link = PeerLink(client, local_member, name, address)
        self._protocol = local_member.protocol
        self._queues: dict[RequestLane, BatchQueue] = {}
        self._chunks: ChunkQueue | None = None
        self._chunks_in_flight = 0
        self.latency = self.link.latency

    def call[Reply: PeerReply](self, op: PeerRequest[Reply]) -> Deferred[Reply]:
        if op.since > OLDEST and OLDEST <= self._protocol.version_of(self.name) < op.since:
            # Sending it would fail its whole batch.
            return fail(PeerRefused(self.name, "needs an upgrade for this operation"))
        lane = op.select_lane()
        return (self._queues.get(lane) or self._add_queue(op, lane)).call(op)

    def fail_pending(self) -> None:
        error = PeerUnreachable(self.name, "is down", sent=False)
        for queue in list(self._queues.values()):
            queue.fail_waiting(error)
        self.link.give_up()

    def _add_queue(self, op: AnyRequest, lane: RequestLane) -> BatchQueue:
        has_clients = op.is_foreground or lane in CLIENT_LANES
        cost = LOOKUP_COST if lane is READS else DISK_COST
        # Created on demand, because most members of a large cluster never talk to each other.
        queue = self._queues[lane] = BatchQueue(
            self.name,
            self._client.reactor,
            partial(self.send_batch, cost if has_clients else inf),
            lane.in_flight_max,
            self._client.nonempty_queues,
            is_slow=self._client.is_slow if lane is READS else lambda: False,
            gathers=lane is READS,
            is_quiet=self._client.is_quiet if lane is READS else lambda: False,
            round_trip=self.latency.round_trip if has_clients else MinRttEstimator(),
        )
        return queue

    @property
    def is_batching(self) -> bool:
        return READS in self._queues and self._queues[READS].is_batching

    def read_chunk(self, digest: bytes, start: int = 0, stop: int | None = None) -> Deferred[bytes]:
        return Deferred.fromCoroutine(self._read_chunk(digest, start, stop))

    def write_chunk(
        self, digest: bytes, data: bytes, upload: bytes = b"", *, is_verified: bool = False
    ) -> Deferred[None]:
        # Signed requests are not batched: the peer would have to buffer a batch to verify it.
        if self.link.needs_signature:
            status = Deferred.fromCoroutine(self._send_chunk(digest, data, upload))
        else:
            self._chunks = self._chunks or ChunkQueue(self._client.reactor, self._send_chunks)
            status = self._chunks.put(digest, data, upload)
        return status.addCallback(self._require_stored)

    async def hello(self, timeout: float, *, requester: str = "") -> NodeInfo:
        path = "/peer/hello" + (f"?for={quote(requester)}" if requester else "")
        _, data = await self.link.request("GET", path, timeout=timeout)
        try:
            return node_info.decode_hello(data)
        except PeerProtocolError as error:
            raise PeerProtocolError(self.name or self.address, error.detail) from None

    async def exchange_state(self, state: bytes, timeout: float) -> bytes:
        code, data = await self.link.request("POST", "/peer/state", state, timeout)
        if code == 400 and b"other_cluster" in data:
            raise PeerOfOtherCluster(self.name or self.address, "belongs to another cluster.name")
        if code != 200:
            raise PeerProtocolError(
                self.name or self.address, f"returned HTTP {code} for a member list exchange"
            )
        return data

    async def send_batch(self, cost: float, ops: Sequence[AnyRequest]) -> Sequence[PeerReply]:
        """Send a batch and return its replies.

        A rejected batch is bisected, so that only the offending request fails.
        """
        self._require_accepted()
        body = encode_batch(ops, None if self._is_anonymous else self._local_member.origin())
        timeout = None
        if extra_s := ops[0].extra_timeout_s():  # Such a request is too large to share a batch.
            timeout = self._client.timeout + extra_s
            cost = inf  # Its duration says nothing about the peer's latency.
        code, data = await self._request_with_retry("POST", "/peer/ops", body, timeout, cost=cost)
        if code in REJECTION_STATUSES and len(ops) > 1:
            half = len(ops) // 2
            first_replies = await self.send_batch(cost, ops[:half])
            return [*first_replies, *await self.send_batch(cost, ops[half:])]
        if code in REJECTION_STATUSES:
            reason = f"returned HTTP {code} for an operation of {len(body)} bytes"
            return [ErrorReply(PeerRefused.code, reason)]
        if code != 200:
            raise PeerProtocolError(self.name, f"returned HTTP {code} for a batch")
        origin, replies = self._client.messages.replies.decode(data)
        if origin is not None and not self._is_anonymous:
            self._local_member.record_origin(origin)
        return replies

    def _require_accepted(self) -> None:
        """Treat a refused member as down. It gets only `hello` and the exchange of member lists."""
        if self._protocol.is_refused(self.name):
            raise PeerUnreachable(self.name, "runs a release that is too old", sent=False)

    async def _request_with_retry(
        self, method: str, path: str, body: Body, timeout: float | None = None, *, cost: float
    ) -> tuple[int, bytes]:
        """Send an idempotent request, and retry once if the connection was closed or reset.

        A pooled connection looks open if the peer has lost power, or has closed it a moment ago.
        """
        try:
            return await self.link.request(method, path, body, timeout, cost=cost)
        except PeerUnreachable as fault:
            if not isinstance(fault.__cause__, ConnectionLost | ConnectionDone):
                raise
            with suppress(PeerUnreachable):
                return await self.link.request(method, path, body, timeout, cost=cost)
            raise  # Only the first error shows that the request may have arrived.

    async def _transfer_chunks(
        self, method: str, path: str, body: Body = b"", count: int = 1
    ) -> tuple[int, bytes]:
        """Read or write `count` chunks. Concurrent transfers share the link, so each costs more."""
        self._require_accepted()
        self._chunks_in_flight += count
        try:
            return await self._request_with_retry(
                method, path, body, cost=DISK_COST * self._chunks_in_flight
            )
        finally:
            self._chunks_in_flight -= count

    async def _read_chunk(self, digest: bytes, start: int, stop: int | None) -> bytes:
        query = "" if stop is None else f"?range={start}-{stop}"
        code, data = await self._transfer_chunks("GET", f"/peer/chunks/{digest.hex()}{query}")
        if code != (200 if stop is None else 206):
            raise self._read_error(digest, code, data)
        return data

    def _read_error(self, digest: bytes, code: int, body: bytes) -> DynamoError:
        """Classify a failed chunk read: the chunk is missing, corrupt or unreadable."""
        try:
            refusal = msgspec.json.decode(body, type=_Refusal)
        except msgspec.DecodeError:
            refusal = _Refusal()
        if refusal.error == MissingChunks.code:
            return MissingChunks((digest,))
        if refusal.error not in (Corrupt.code, StorageFault.code):
            return PeerProtocolError(self.name, f"returned HTTP {code} for a chunk read")
        error_type = Corrupt if refusal.error == Corrupt.code else StorageFault
        return error_type(f"{self.name}: {refusal.detail}")

    async def _send_chunk(self, digest: bytes, data: bytes, upload: bytes) -> int:
        path = f"/peer/chunks/{digest.hex()}" + (f"?upload={upload.hex()}" if upload else "")
        code, _ = await self._transfer_chunks("PUT", path, data)
        return code

    async def _send_chunks(self, body: InMemoryBody, count: int) -> Sequence[int]:
        code, data = await self._transfer_chunks("POST", "/peer/chunks", body, count)
        return decode_statuses(self.name, data, count) if code == 200 else [code] * count

    def _require_stored(self, code: int) -> None:
        if code == 507:
            raise StorageFull(f"The disk of {self.name} is full.")
        if code != 200:
            raise PeerProtocolError(self.name, f"returned HTTP {code} for a chunk write")
