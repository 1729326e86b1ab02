"""Replicates the chunks of one upload to several targets, each at its own rate.

Each target has a `SendWindow`, and a backlog of chunks that do not fit into it yet. The client gets
backpressure unless a write quorum of targets can take another chunk. A target whose backlog grows
too long is dropped, and receives the file later by hinted handoff.

A dropped target can rejoin (`readmission`). It then gets new chunks like the others, and is
backfilled from them. It counts towards the final quorum only once it has every chunk.
"""

from collections import deque
from collections.abc import Callable, Collection, Sequence
from functools import partial
from itertools import chain
from math import inf
from typing import Any, NamedTuple

import attrs
from twisted.internet.defer import CancelledError, Deferred, succeed
from twisted.internet.interfaces import IDelayedCall, IReactorTime

from dynamo.errors import QuorumNotMet, StorageFull
from dynamo.kernel.coordinator.bodies.readmission import RETRY_S, ReadmissionSchedule
from dynamo.kernel.coordinator.bodies.send_window import SendWindow
from dynamo.kernel.coordinator.replica_selector import ReplicaSelector
from dynamo.kernel.interfaces import ClusterView, Replica
from dynamo.kernel.quorum.counting import JointQuorum, describe_faults
from dynamo.kernel.quorum.hedging import overdue_after_s
from dynamo.kernel.quorum.latency import LOOKUP_COST
from dynamo.kernel.quorum.scatter_gather import ScatterGather
from dynamo.kernel.replica.chunk_verification import VERIFY_BATCH, find_unverified
from dynamo.kernel.replica.transfer import (
    QUERY_DIGESTS_MAX,
    FetchChunk,
    fetch_chunk,
    notify_with_retries,
    send_missing_chunks,
)
from dynamo.kernel.wire.chunk_batches import CHUNK_BYTES_MAX
from dynamo.kernel.wire.peer_messages import ChunksDiscard, ChunksMissing
from dynamo.runtime.memory_budget import SPARE_FRACTION, MemoryBudget, MemoryLease, clear_tracebacks
from dynamo.runtime.outcomes import gather_results

BUSY_BYTES = 8 * 1024 * 1024
"""A node counts as busy while other requests use at least this much of its memory budget."""

WARM_CHUNKS = 4
"""Slow start on a busy node: an upload's in-flight limit grows by one after this many chunks. A
full window would not speed up short uploads there, and would delay other requests."""

BACKLOG_MIN = 2
"""Number of unsent chunks that may queue for a slow replica even under memory pressure."""

SINGLE_CHUNKS = 8
"""Number of initial chunks that are sent ungrouped, so that short uploads have low latency."""

GATHER_S = 0.1
"""Maximum seconds that a chunk waits for others to share its request."""

STRAGGLER_WAIT_S = 1.0
"""Maximum seconds to wait for the remaining targets once a quorum has all chunks."""

BACKLOG_WAIT_FRACTION = 0.25
"""Extra time that an upload waits for a replica with unsent chunks, as a fraction of its
duration."""

EARLY_SYNC_CHUNKS = 4
"""Minimum upload length for an extra request that starts the replicas' syncs before the commit."""

RENEW_S = 15.0
"""Maximum seconds between renewals of an upload's chunk pins."""

RECHECK_CHUNKS_MAX = 8192
"""Maximum number of chunks that a renewal checks on an idle replica."""


class ChunkTargets(NamedTuple):
    """The nodes that receive an upload's chunks, and the quorum that must store them."""

    names: Sequence[str]
    needed: JointQuorum
    absent: Sequence[str] = ()
    """Owners that are down. They join the upload if they return."""


@attrs.define(eq=False, repr=False)
class _Chunk:
    digest: bytes
    data: bytes
    lease: MemoryLease
    references: int = 1
    """Reference count of `data`: one for each replica that needs it, and one while it is being
    batched."""


@attrs.define(eq=False, repr=False)
class _Target:
    replica: Replica
    window: SendWindow
    backlog: deque[_Chunk] = attrs.field(factory=deque)
    requests: int = 0
    waiters: list[Deferred[None]] = attrs.field(factory=list)
    """The callers of `when_delivered`."""

    @property
    def is_idle(self) -> bool:
        return not (self.requests or self.backlog)


class _RequestId(NamedTuple):
    target: str
    number: int


class _Request(NamedTuple):
    digests: Sequence[bytes]
    chunks: Sequence[_Chunk]
    sent_at: float
    delivered: int
    """Chunks that the replica had acknowledged when this request was sent, for measuring its
    rate."""


class _SharedChunks(NamedTuple):
    digests: Sequence[bytes]
    source: FetchChunk
    trusted_names: Collection[str]


class ChunkFanOut(ScatterGather[_RequestId, None]):
    """Sends an upload's chunks to `targets`, of which a quorum must store them all.

    The replicas pin the chunks under `upload_id`. The caller must finish with `complete` or
    `discard`. Methods raise `StorageFull` or `QuorumNotMet` if too many replicas fail, or make no
    progress for `timeout` seconds. `group_chunks` is as in `SendWindow`.
    """

    def __init__(
        self,
        upload_id: bytes,
        view: ClusterView,
        targets: ChunkTargets,
        clock: IReactorTime,
        budget: MemoryBudget,
        timeout: float,
        group_chunks: int,
    ) -> None:
        ScatterGather.__init__(self, clock)
        self.upload_id = upload_id
        self._view = view
        self._quorum = targets.needed
        self._budget = budget
        self._timeout = timeout
        self._group_chunks = group_chunks
        self.is_complete = False
        self._backfills_end_at = inf
        self._targets: dict[str, _Target] = {}
        self._active: dict[str, _Target] = {}
        """The replicas that still receive chunks, because they have neither failed nor fallen
        behind."""
        self._faults: dict[str, str] = {}
        """The error text for each replica that was dropped from the upload."""
        self._requests: dict[_RequestId, _Request] = {}
        self._request_count = self._response_count = self._chunk_count = self._held_bytes = 0
        self._group: list[_Chunk] = []
        """Chunks that are waiting for more, so that they share a request."""
        self._gather_timer: IDelayedCall | None = None
        self._dispatched_digests: list[bytes] = []
        """The digests of the chunks that have been handed to the active targets."""
        self._shared_chunks: _SharedChunks | None = None
        self._discarded_digests: tuple[bytes, ...] = ()
        self._started_at = self._renewed_at = clock.seconds()
        self._renewal_timer = clock.callLater(RETRY_S, self._renew_pins)
        self._readmission = ReadmissionSchedule(view, clock)
        for name in targets.names:
            self._admit_target(name)
        for name in targets.absent:
            self._readmission.add_failed(name)

    @property
    def names(self) -> tuple[str, ...]:
        """The nodes that may have pinned chunks of the upload."""
        return tuple(self._targets)

    def send(self, digest: bytes, data: bytes, lease: MemoryLease) -> None:
        """Queue a verified chunk for all active targets, and free `lease` when none needs it."""
        self._group.append(_Chunk(digest, data, lease))
        self._held_bytes += len(data)
        self._chunk_count += 1
        if len(self._group) == self._group_chunks or not self._should_batch():
            self._dispatch_batch()
        elif self._gather_timer is None:
            self._gather_timer = self.clock.callLater(GATHER_S, self._dispatch_batch)
        self._require_quorum()

    async def wait_for_window(self) -> None:
        """Wait until a quorum of targets can take another chunk."""
        await self._wait_for_quorum(self._can_take_chunk)

    async def share(
        self, digests: Sequence[bytes], source: FetchChunk, trusted_names: Collection[str]
    ) -> None:
        """Copy existing chunks from `source` to the targets that lack them, then `complete`.

        A target that is not in `trusted_names` verifies those that it already has. Stragglers get
        only spare memory, and `timeout` more seconds, so that they hold back no ring change.
        """
        self._shared_chunks = _SharedChunks(digests, source, trusted_names)
        for target in list(self._active.values()):
            self._send_shared_chunks(target)
        await self.complete(leaves_stragglers=True)

    async def drain(self) -> None:
        """Wait until all chunks have been sent to a quorum, though not necessarily stored."""
        self._dispatch_batch()
        await self._wait_for_quorum(lambda target: not target.backlog)

    async def complete(self, *, leaves_stragglers: bool = False) -> None:
        """Wait until a quorum of targets has all chunks, and briefly for the other targets.

        With `leaves_stragglers`, chunks may still be on their way to slow targets. The caller must
        then await `when_delivered` before it sends the record to a target that may lack them.
        """
        if self.is_complete:
            return
        self._dispatch_batch()
        await self._wait_for_quorum(lambda target: target.is_idle)
        active_targets = self._active.values()
        started_at = self.clock.seconds()
        remaining_s = min(self._timeout, STRAGGLER_WAIT_S)
        if any(target.backlog for target in active_targets):
            grace_s = min(
                remaining_s, max(GATHER_S, BACKLOG_WAIT_FRACTION * (started_at - self._started_at))
            )
            await self.wait(grace_s, lambda: not any(target.backlog for target in active_targets))
            self._drop_lagging(BACKLOG_MIN)
            remaining_s -= self.clock.seconds() - started_at
        await self._wait_for_stragglers(remaining_s, leaves_stragglers)
        self._drop_lagging(0)
        self.is_complete = True
        self._backfills_end_at = self.clock.seconds() + self._timeout
        self._end_renewals()
        if self._chunk_count >= EARLY_SYNC_CHUNKS:
            # A replica syncs its staged chunks when it is asked about them. Otherwise it would only
            # start when the record arrives, after the coordinator's own sync and commit.
            request = ChunksMissing(tuple(self._dispatched_digests[-EARLY_SYNC_CHUNKS:]))
            for target in list(active_targets):
                notify_with_retries(self._view, target.replica.name, request, self.clock, 1)

    async def _wait_for_stragglers(self, timeout_s: float, may_leave: bool) -> None:
        """Wait until all targets are idle, or those that are overdue can finish on their own."""
        active_targets = self._active.values()
        deadline = self.clock.seconds() + timeout_s

        def can_finish_alone() -> bool:
            # Stragglers hold memory. If it is short, waiting for them slows the clients down.
            is_backfilling = self._shared_chunks is None and any(
                not request.chunks for request in self._requests.values()
            )
            has_backlog = any(target.backlog for target in active_targets)
            return may_leave and self._has_spare_memory() and not (is_backfilling or has_backlog)

        def find_stragglers() -> set[str]:
            return self._select_targets(lambda target: not target.is_idle)

        await self.wait(timeout_s, lambda: not find_stragglers() or can_finish_alone())
        selector = ReplicaSelector(self._view, self.clock)

        def are_all_overdue() -> bool:
            stragglers = find_stragglers()
            return not stragglers or stragglers <= selector.find_overdue(self._active)

        while not are_all_overdue() and (remaining_s := deadline - self.clock.seconds()) > 0:
            delay_s = overdue_after_s(selector.fastest_s(self._active, LOOKUP_COST))
            await self.wait(min(delay_s, remaining_s), are_all_overdue)
            if self._shared_chunks is None:
                break  # In a copy, even a fast target may still lack many chunks.

    def when_delivered(self, name: str) -> Deferred[None]:
        """Fire when no more chunks of the completed upload are on their way to this node."""
        target = self._active.get(name)
        if target is None or not target.requests:
            return succeed(None)
        target.waiters.append(Deferred())
        return target.waiters[-1]

    def discard(self, digests: Sequence[bytes]) -> None:
        """Abort the upload, and unpin its chunks on each target after its last response."""
        self._discarded_digests = tuple(digests)
        self._release_chunks(self._take_batch())
        self._end_renewals()
        for name, target in self._targets.items():
            self._drop_target(name, "the upload was aborted")
            if not target.requests:
                self._release_pins(name, self._discarded_digests)

    def _release_pins(self, name: str, digests: Sequence[bytes]) -> None:
        release_upload_pins(self._view, name, digests, self.upload_id, self.clock)

    def on_response(self, request_id: _RequestId, response: None) -> None:
        target = self._targets[request_id.target]
        request = self._requests[request_id]
        clock = self.clock
        if self.is_complete:
            # The target may already have the record, with chunks from another node. Nothing
            # would then release these pins.
            clock.callLater(self._timeout, self._release_pins, target.replica.name, request.digests)
        window = target.window
        window.delivered += len(request.chunks)
        window.resize(window.delivered - request.delivered, clock.seconds() - request.sent_at)
        self._end_request(request_id)
        self._send_backlog(target)

    def on_error(self, request_id: _RequestId, error: BaseException) -> None:
        clear_tracebacks(error)
        self.errors[request_id] = error
        if request_id.target in self._active and not isinstance(error, StorageFull):
            self._readmission.add_failed(request_id.target)
        self._drop_target(request_id.target, str(error))
        self._end_request(request_id)

    def _admit_target(self, name: str) -> None:
        """Make a target active, and send it the earlier chunks that it lacks."""
        replica = self._view.replica(name)
        window = SendWindow(replica.latency.round_trip.seconds, self._group_chunks)
        target = self._targets.setdefault(name, _Target(replica, window))
        target.replica = replica  # A restarted member may have another address.
        self._active[name] = target
        self._faults.pop(name, None)
        if self._dispatched_digests:
            self._backfill(
                target, tuple(self._dispatched_digests), partial(self._fetch_dispatched, name)
            )
        self._send_shared_chunks(target)

    def _send_shared_chunks(self, target: _Target) -> None:
        if self._shared_chunks is not None:
            digests, source, trusted_names = self._shared_chunks
            verifies = target.replica.name not in trusted_names
            self._backfill(target, digests, source, verifies=verifies)

    def _backfill(
        self,
        target: _Target,
        digests: Sequence[bytes],
        source: FetchChunk,
        *,
        verifies: bool = False,
    ) -> None:
        """Start to pin chunks on a target, and to send it those that it lacks from `source`."""
        unverified_digests = dict.fromkeys(digests if verifies else ())

        def record_progress() -> None:
            if self._discarded_digests or not self._may_backfill():
                raise CancelledError
            self._response_count += 1

        async def fetch(digest: bytes) -> bytes:
            record_progress()  # The target has stored the previous chunk.
            unverified_digests.pop(digest, None)
            return await source(digest)

        async def send(replica: Replica) -> None:
            for offset in range(0, len(digests), QUERY_DIGESTS_MAX):
                batch = digests[offset : offset + QUERY_DIGESTS_MAX]
                await send_missing_chunks(
                    replica, batch, fetch, self.upload_id, memory=self._budget
                )
                record_progress()
            found_digests = list(unverified_digests)
            for offset in range(0, len(found_digests), VERIFY_BATCH):
                record_progress()
                batch = found_digests[offset : offset + VERIFY_BATCH]
                for digest in await find_unverified(replica, batch):
                    with await self._budget.take(CHUNK_BYTES_MAX):
                        await replica.write_chunk(digest, await fetch(digest), self.upload_id)

        self._track_request(target, digests, (), Deferred.fromCoroutine(send(target.replica)))

    async def _fetch_dispatched(self, receiver: str, digest: bytes) -> bytes:
        """Return a chunk from memory if it is still in flight, or else from another target."""
        if self.is_complete or receiver not in self._active:
            raise CancelledError
        chunks_in_flight = (request.chunks for request in self._requests.values())
        for chunk in chain(
            *chunks_in_flight, *(target.backlog for target in self._active.values())
        ):
            if chunk.digest == digest:
                return chunk.data
        # This node has the chunks of a staged body without being a target.
        names = dict.fromkeys([*self._active, self._view.name, *self._targets])
        return await fetch_chunk(digest, [self._view.replica(n) for n in names if n != receiver])

    def _has_spare_memory(self) -> bool:
        budget = self._budget
        return not budget.streams_waiting and budget.used <= SPARE_FRACTION * budget.limit

    def _may_backfill(self) -> bool:
        """Return False if a straggler of a completed upload should be left to handoff."""
        return not self.is_complete or (
            self._has_spare_memory() and self.clock.seconds() <= self._backfills_end_at
        )

    def _can_take_chunk(self, target: _Target) -> bool:
        window = target.window
        has_memory = self._has_spare_memory()
        # With a window of one chunk, the client sends the next one meanwhile.
        limit = max(window.size, 2) if has_memory else self._group_chunks
        is_busy = self._budget.used - self._held_bytes >= BUSY_BYTES
        if not has_memory or (is_busy and not window.is_distant):
            limit = min(limit, 1 + self._chunk_count // WARM_CHUNKS)
        return window.in_flight + len(target.backlog) < limit

    def _should_batch(self) -> bool:
        """Return True if the upload is long and fast enough to batch several chunks per request."""
        if self._chunk_count <= SINGLE_CHUNKS or not self._has_spare_memory():
            return False
        return self._quorum.is_met(
            self._select_targets(lambda target: target.window.size > self._group_chunks)
        )

    def _take_batch(self) -> list[_Chunk]:
        if self._gather_timer is not None and self._gather_timer.active():
            self._gather_timer.cancel()
        group, self._group, self._gather_timer = self._group, [], None
        return group

    def _dispatch_batch(self) -> None:
        """Append the gathered chunks to each backlog, and send what the windows allow."""
        if not (group := self._take_batch()):
            return
        targets = list(self._active.values())
        for chunk in group:
            chunk.references += len(targets)
            self._dispatched_digests.append(chunk.digest)
        for target in targets:
            target.backlog += group
        for target in targets:
            self._send_backlog(target)
        backlog_max = max((target.window.size_max for target in targets), default=0)
        self._drop_lagging(backlog_max if self._has_spare_memory() else BACKLOG_MIN)
        self._release_chunks(group)

    def _send_backlog(self, target: _Target) -> None:
        backlog = target.backlog
        window = target.window
        write_chunk = target.replica.write_chunk
        while backlog and window.in_flight < window.size:
            # A group may overshoot a larger window, so that groups do not stay fragmented.
            limit = self._group_chunks if window.size > self._group_chunks else 1
            chunks = [backlog.popleft() for _ in range(min(len(backlog), limit))]
            writes = [
                write_chunk(c.digest, c.data, self.upload_id, is_verified=True) for c in chunks
            ]
            deferred = (
                writes[0] if len(writes) == 1 else Deferred.fromCoroutine(gather_results(writes))
            )
            self._track_request(target, [chunk.digest for chunk in chunks], chunks, deferred)

    def _track_request(
        self,
        target: _Target,
        digests: Sequence[bytes],
        chunks: Sequence[_Chunk],
        deferred: Deferred[Any],
    ) -> None:
        self._request_count += 1
        request_id = _RequestId(target.replica.name, self._request_count)
        window = target.window
        self._requests[request_id] = _Request(
            digests, chunks, self.clock.seconds(), window.delivered
        )
        target.requests += 1
        window.in_flight += len(chunks)
        self.track(request_id, deferred)

    def _end_request(self, request_id: _RequestId) -> None:
        target = self._targets[request_id.target]
        request = self._requests.pop(request_id)
        self._response_count += 1
        target.requests -= 1
        target.window.in_flight -= len(request.chunks)
        if self._discarded_digests and not target.requests:
            self._release_pins(target.replica.name, self._discarded_digests)
        self._release_chunks(request.chunks)
        while target.waiters and not target.requests:
            target.waiters.pop(0).callback(None)

    def _release_chunks(self, chunks: Sequence[_Chunk]) -> None:
        for chunk in chunks:
            chunk.references -= 1
            if not chunk.references:
                self._held_bytes -= len(chunk.data)
                chunk.data = b""  # Freeing the lease may immediately run another upload.
                chunk.lease.free()

    async def _wait_for_quorum(self, is_ready: Callable[[_Target], bool]) -> None:
        while not self._quorum.is_met(self._select_targets(is_ready)):
            if not self._quorum.is_met(self._active.keys()):
                self._require_quorum()
            elif not await self._wait_for_response():
                shortfall = self._quorum.shortfall(
                    self._select_targets(lambda target: target.is_idle)
                )
                raise QuorumNotMet("write", *shortfall, "the chunks were not stored in time")

    async def _wait_for_response(self) -> bool:
        """Wait until any request succeeds or fails. Return False on timeout."""
        count_before = self._response_count
        await self.wait(self._timeout, lambda: self._response_count > count_before)
        return self._response_count > count_before

    def _select_targets(self, predicate: Callable[[_Target], bool]) -> set[str]:
        return {name for name, target in self._active.items() if predicate(target)}

    def _drop_lagging(self, backlog_max: int) -> None:
        """Stop sending to replicas with over `backlog_max` unsent chunks, if the rest form a
        quorum."""
        lagging_names = self._select_targets(lambda target: len(target.backlog) > backlog_max)
        if lagging_names and self._quorum.is_met(self._active.keys() - lagging_names):
            for name in sorted(lagging_names):
                self._readmission.add_slow(name)
                self._drop_target(name, "too slow")

    def _drop_target(self, name: str, reason: str) -> None:
        if (target := self._active.pop(name, None)) is not None:
            self._faults[name] = reason
            unsent_chunks = list(target.backlog)
            target.backlog.clear()
            self._release_chunks(unsent_chunks)

    def _require_quorum(self) -> None:
        if not self._quorum.is_met(self._active.keys()):
            for name in self._readmission.take_due(is_urgent=True):
                self._admit_target(name)
        if self._quorum.is_met(self._active.keys()):
            return
        reason = describe_faults(self._faults)
        if any(isinstance(error, StorageFull) for error in self.errors.values()):
            raise StorageFull(f"Too few nodes have enough free space ({reason}).")
        raise QuorumNotMet("write", *self._quorum.shortfall(self._active.keys()), reason)

    def _renew_pins(self) -> None:
        """Readmit the targets that have recovered, and renew the pins when that is due."""
        self._renewal_timer = self.clock.callLater(RETRY_S, self._renew_pins)
        for name in self._readmission.take_due(is_urgent=False):
            if self._renewal_timer.active():  # A response may have ended the upload.
                self._admit_target(name)
        if self.clock.seconds() + RETRY_S < self._renewed_at + RENEW_S:
            return
        self._renewed_at = self.clock.seconds()
        for name, target in list(self._active.items()):
            if target.is_idle and (digests := self._dispatched_digests[-RECHECK_CHUNKS_MAX:]):
                # A restart between two chunks fails no request, but loses the pins.
                self._backfill(target, digests, partial(self._fetch_dispatched, name))
            else:
                notify_with_retries(
                    self._view, name, ChunksMissing((), self.upload_id), self.clock, 1
                )

    def _end_renewals(self) -> None:
        if self._renewal_timer.active():
            self._renewal_timer.cancel()


def release_upload_pins(
    view: ClusterView, name: str, digests: Sequence[bytes], upload_id: bytes, clock: IReactorTime
) -> None:
    """Release an upload's pins on a node, which then deletes the unreferenced chunks.

    A node that misses the request deletes them after its next start, or after an hour.
    """
    notify_with_retries(view, name, ChunksDiscard(tuple(digests), upload_id), clock)
