"""Streams partitions from other members, for `OwnershipTransfer` and `DiskRecovery`.

The unit of work is a *pair* of a partition and a source member (`dynamo.kernel.ring.recovery`). A
source first hands over feature state such as votes (`PartitionState`). Each round then compares a
batch of Merkle roots, and pulls the differing keys, records and chunks. One pass completes a pair,
because later writes reach this node directly. Nothing is pushed to the source.

A file that cannot be copied keeps its pair incomplete. A record is only stored without a chunk if
every member confirms that it has no intact copy.

There is no fixed rate limit. The runner throttles between steps and chunks, according to client
load on this node and on the sources. A failed source is retried after a delay.
"""

from collections import deque
from contextlib import suppress
from math import inf
from typing import Any

import attrs
from twisted.internet.defer import CancelledError, Deferred, DeferredList
from twisted.internet.interfaces import IReactorTime

from dynamo.api.model import Moving
from dynamo.errors import DynamoError, StorageFull
from dynamo.kernel.background.moved_state import StateCopyTracker
from dynamo.kernel.rebalance.pull_pass import PartitionPull
from dynamo.kernel.repair.partition_sync import RepairContext
from dynamo.kernel.replica.chunk_verification import find_unreadable
from dynamo.kernel.replica.headroom import PAUSED_MESSAGE
from dynamo.kernel.replica.transfer import TransferThrottle, fetch_chunk, other_members
from dynamo.kernel.ring.layout.data_requirements import TRANSFERS_MAX
from dynamo.kernel.ring.recovery import PartitionPullTracker
from dynamo.kernel.ring.source_evidence import Pair
from dynamo.kernel.wire.chunk_batches import CHUNK_BYTES_MAX
from dynamo.kernel.wire.tree_messages import Pull, TreeRoots
from dynamo.log import make_logger
from dynamo.runtime.locks import Semaphore
from dynamo.text.phrases import format_size

ROUND_MIN = 8
ROUND_MAX = 64
"""Partitions compared per round. Early rounds are small, to yield a time estimate quickly."""

PULLS_AT_ONCE = 8
PULLS_AT_ONCE_MAX = 64
"""The maximum number of concurrent partition pulls, which share requests and commits."""

STEP_KEYS = 256
STEP_BYTES = 2 * 1024 * 1024
"""The target size of the records in one step. Processing them delays client requests."""

STEP_CHUNK_BYTES = 256 * 1024 * 1024
"""The target size of the chunks in one step. It is larger, because a step yields between chunks."""

CHUNKS_AT_ONCE = 8
"""The number of concurrent chunk fetches."""

RETRY_S = 5.0
"""The retry delay for a failed source."""

BLOCKED_RETRY_S = 15.0
"""The retry delay for a partition with records that could not be copied."""

LOGGED_BYTES = 1_000_000
LOGGED_S = 5.0
"""Progress is only logged for transfers that exceed this size or duration."""

GRANT_S = 10.0
"""How long a source's reported time budget stays valid."""

GRANT_RENEWED_S = 1.0
"""The interval for refreshing a source's time budget during chunk transfers."""

DISK_FULL_MESSAGE = (
    "The disk of this node is full, so it cannot copy its missing files. Free up space."
)
"""Peers compare the text; do not change it."""

log = make_logger()


@attrs.define(eq=False, repr=False)
class PartitionPuller:
    """Copies the missing data of all partitions in `state`. `clock` is monotonic."""

    context: RepairContext
    state: PartitionPullTracker
    clock: IReactorTime
    sources: StateCopyTracker
    is_ring_change: bool = False
    """True for a ring change, in which recovering members are no valid sources. False for disk
    recovery."""

    pace: TransferThrottle = attrs.field(init=False)
    """Set by the task that runs this worker."""

    incomplete_sources: set[Pair] = attrs.field(factory=set)
    """Each partition, source and replication factor for which the source was incomplete."""

    work_done: int = attrs.field(default=0, init=False)
    """The chunks and keys that were copied, without the keys of blocked partitions."""

    _logged_tenths: int = -1
    """The last logged progress in tenths, or -1 if the start has not been logged."""

    _start_sample: tuple[float, int] | None = None
    """The time and the byte counter when the current transfer began."""

    _queue: deque[PartitionPull] = attrs.field(factory=deque)
    _retry_at: dict[str | Pair, float] = attrs.field(factory=dict)
    """The earliest retry time, by source or by (partition, source) pair."""

    _chunk_slots: Semaphore = attrs.field(factory=lambda: Semaphore(CHUNKS_AT_ONCE))
    _chunk_bytes: int = 0
    """Chunk bytes fetched in the current step."""

    _bucket_copies: dict[bytes, int] = attrs.field(factory=dict, init=False)
    """The replication factor of each bucket at the last check."""

    _blockers: dict[Pair, str] = attrs.field(factory=dict)
    """The error that blocks each (partition, source) pair."""

    _unready_pairs: set[Pair] = attrs.field(factory=set)
    """The (partition, source) pairs whose source has no Merkle root to offer yet."""

    _active_pulls: list[PartitionPull] = attrs.field(factory=list)
    _concurrency: int = PULLS_AT_ONCE
    _grants: dict[str, tuple[float, float]] = attrs.field(factory=dict)
    """(report time, background time budget) by source."""

    async def step(self) -> bool:
        """Pull one batch, and return True if more work may be ready.

        Requires complete Merkle trees and an unfinished `state`.
        """
        if not self._queue and not await self._start_round():
            return False
        keys_before = self.state.keys
        bytes_before = self.state.bytes
        self._chunk_bytes = 0
        pulls = [self._queue.popleft() for _ in range(min(self._concurrency, len(self._queue)))]
        self._active_pulls = pulls
        await DeferredList([Deferred.fromCoroutine(self._pull_batch(pull)) for pull in pulls])
        self._active_pulls = []
        self.state.sample(self.clock.seconds())
        keys = self.state.keys - keys_before
        size = self.state.bytes - bytes_before - self._chunk_bytes
        fill_ratio = max(keys / STEP_KEYS, size / STEP_BYTES, self._chunk_bytes / STEP_CHUNK_BYTES)
        self._adapt_concurrency(len(pulls), fill_ratio)
        return True

    def _adapt_concurrency(self, partitions: int, fill_ratio: float) -> None:
        """Adjust the number of concurrent pulls, so that steps approach their target size.

        `partitions` is the number of pulls in the last step, and `fill_ratio` its size divided by
        the target.
        """
        if fill_ratio > 1.0:
            self._concurrency = max(1, int(partitions / fill_ratio))
        elif fill_ratio < 0.5 and partitions == self._concurrency:
            self._concurrency = min(PULLS_AT_ONCE_MAX, 2 * self._concurrency)

    def record_granted_share(self, peer: str, share: float) -> None:
        self._grants[peer] = (self.clock.seconds(), share)

    def granted_share(self) -> float:
        """Return the smallest background time budget that a source has recently reported."""
        cutoff = self.clock.seconds() - GRANT_S
        self._grants = {peer: grant for peer, grant in self._grants.items() if grant[0] > cutoff}
        return min((share for _, share in self._grants.values()), default=1.0)

    def check_trees_current(self) -> bool:
        """Return True if the Merkle trees match the current replication factors.

        Otherwise they are rebuilt, and the transfer starts over.
        """
        is_unchanged = not self.restart_if_copies_changed()
        if self.context.check_trees_current():
            return is_unchanged
        self.restart_from_scratch()
        return False

    def restart_if_copies_changed(self) -> bool:
        """Start over, and return True, if a bucket's replication factor has changed.

        Its keys are then in other trees, whose pulls may have completed without them.
        """
        records = self.context.records
        old_copies = self._bucket_copies
        self._bucket_copies = {i: records.merkle_index.copies_of(i) for i in records.buckets.by_id}
        if all(old_copies.get(i, copies) == copies for i, copies in self._bucket_copies.items()):
            return False
        self.restart_from_scratch()
        return True

    def restart_from_scratch(self) -> None:
        """Discard all progress, so that every partition is compared again."""
        self.state.restart_from_scratch()
        self.sources.restart_from_scratch()
        self._queue.clear()
        self._active_pulls = []
        self._unready_pairs.clear()
        self.incomplete_sources.clear()
        self._blockers.clear()

    def restart_log(self) -> None:
        """Make the next `log_progress` announce a new transfer."""
        self._logged_tenths = -1
        self._start_sample = None

    def check_worth_logging(self) -> bool:
        """Return True if the current transfer is large or slow enough to be logged."""
        if self._start_sample is None:
            self._start_sample = (self.clock.seconds(), self.state.bytes)
        started_at, start_bytes = self._start_sample
        copied_bytes = self.state.bytes - start_bytes
        elapsed_s = self.clock.seconds() - started_at
        return copied_bytes >= LOGGED_BYTES or elapsed_s >= LOGGED_S

    def log_progress(self, start_message: str, done_label: str) -> None:
        """Log the start of a large transfer, and each 10% of its progress.

        `start_message` is a format string with `{left}`; `done_label` is the adjective for finished
        partitions.
        """
        tenths = self.state.completed_tenths()
        if tenths == self._logged_tenths or self.state.is_done or not self.check_worth_logging():
            return
        is_first_log = self._logged_tenths < 0
        self._logged_tenths = tenths
        progress = self.state.progress(self.clock.seconds())
        if is_first_log:
            log.info(start_message, left=progress.partitions_left)
        else:
            log.info(
                "{n} partitions are {done}, {left} are left. {size} were copied so far, {rate} a "
                "second.",
                n=progress.partitions_done,
                done=done_label,
                left=progress.partitions_left,
                size=format_size(progress.bytes),
                rate=format_size(progress.bytes_per_second),
            )

    def member_appeared(self, peer: str) -> None:
        """Clear the retry delay of a member that has come up."""
        self._retry_at.pop(peer, None)

    def describe_lack_of_space(self) -> str:
        return PAUSED_MESSAGE if self.context.trees.headroom.is_paused else DISK_FULL_MESSAGE

    def members_not_ready(self) -> list[str]:
        """Return the sources that are still building their Merkle trees or recovering."""
        return sorted({pair[1] for pair in self._unready_pairs if not self.state.is_complete(pair)})

    def blocked_reason(self) -> str:
        """Name a file that cannot be copied, with the reason and the remedy, or return ""."""
        pairs = (pair for group in self.state.incomplete_pairs() for pair in group)
        return next(filter(None, map(self._blockers.get, pairs)), "")

    def active_pull_progress(self, now: float) -> list[Moving]:
        """Return the progress of up to `TRANSFERS_MAX` active pulls, for status output."""
        pulls = [*self._active_pulls, *(p for p in self._queue if p not in self._active_pulls)]
        started_pulls = [pull for pull in pulls if pull.started_at is not None]
        return [pull.transfer_status(now) for pull in started_pulls[:TRANSFERS_MAX]]

    def _assign_partitions(self) -> dict[tuple[str, int], list[int]]:
        """Choose the next round's partitions, grouped by source and replication factor."""
        now = self.clock.seconds()
        view = self.context.view
        retry_at = self._retry_at
        peers = [m.name for m in view.ring.members if view.is_healthy(m.name)]
        ready_peers = {p for p in peers if retry_at.get(p, 0.0) <= now}
        assignments: dict[tuple[str, int], list[int]] = {}
        # Begin with few partitions, and take more as pairs become complete.
        free_slots = min(max(ROUND_MIN, self.state.version), ROUND_MAX)
        for pairs in self.state.incomplete_pairs():
            ready_pairs = [
                pair for pair in pairs if pair[1] in ready_peers and retry_at.get(pair, 0.0) <= now
            ]
            if ready_pairs:
                partition, peer, copies = ready_pairs[0]
                assignments.setdefault((peer, copies), []).append(partition)
                free_slots -= 1
                if not free_slots:
                    break
        return assignments

    async def _start_round(self) -> bool:
        """Begin a round. Return True if any member answered."""
        assignments = self._assign_partitions()
        for peer, error in (await self.sources.copy_state(peer for peer, _ in assignments)).items():
            self._back_off(peer, error)
        batches = sorted(
            assignment
            for assignment in assignments.items()
            if assignment[0][0] in self.sources.copied
        )
        outcomes: list[tuple[bool, Any]] = await DeferredList(
            [
                Deferred.fromCoroutine(self._compare_roots(peer, copies, partitions))
                for (peer, copies), partitions in batches
            ],
            consumeErrors=True,
        )
        for ((peer, _), _), (ok, result) in zip(batches, outcomes, strict=True):
            if not ok:
                result.trap(DynamoError)
                self._back_off(peer, result.value)
        return any(ok for ok, _ in outcomes)

    async def _compare_roots(self, peer: str, copies: int, partitions: list[int]) -> None:
        """Compare some partitions with a member, and queue those that differ."""
        view = self.context.view
        records = self.context.records
        local_roots = [records.merkle_index.root(copies, p) for p in partitions]
        op = TreeRoots(
            view.name,
            view.ring.partitions,
            copies,
            tuple(partitions),
            tuple(local_roots),
            not self.is_ring_change,
            takes_incomplete=self.is_ring_change,
        )
        reply = await self.context.fetch_roots(peer, op)
        if peer not in self.sources.copied:
            return  # The transfer was restarted meanwhile.
        self.state.evidence.previous_copies.update(reply.awaited)
        self.incomplete_sources.update((partition, peer, copies) for partition in reply.incomplete)
        for partition, peer_root in zip(partitions, reply.roots, strict=True):
            local_root = records.merkle_index.root(copies, partition)
            if not peer_root:
                self._unready_pairs.add((partition, peer, copies))
                self._retry_at[partition, peer, copies] = self.clock.seconds() + RETRY_S
                continue
            self._unready_pairs.discard((partition, peer, copies))
            is_emptied = partition in reply.emptied
            self.state.evidence.record_source((partition, peer, copies), is_emptied=is_emptied)
            if local_root == peer_root:
                self.state.mark_complete((partition, peer, copies))
                self.context.trees.note_comparison((partition, peer, copies), True, "")
            elif local_root:
                self._queue.append(
                    PartitionPull(
                        self.context, peer, copies, partition, pace=self.pace, puller=self
                    )
                )

    async def _pull_batch(self, pull: PartitionPull) -> None:
        """Pull one batch of a partition, and requeue the partition if it is unfinished."""
        if not self.context.view.is_healthy(pull.peer):
            return
        keys_before = pull.keys_copied
        with self.context.records.in_flight.track():
            try:
                is_complete = await pull.step(self.clock.seconds())
                has_copied = self.state.has_free_space or pull.keys_copied > 0
                self.state.has_free_space = has_copied and not self.context.trees.headroom.is_paused
            except DynamoError as error:
                self.state.has_free_space = not isinstance(error, StorageFull)
                self._back_off(pull.peer, error)
                return
            except CancelledError:
                self._back_off(pull.peer, "this node is stopping")
                return
            except Exception:
                self._back_off(pull.peer, "copying a partition failed")
                log.failure("Copying a partition from {peer} failed", peer=pull.peer)
                return
        if pull not in self._active_pulls:
            return  # The transfer was restarted meanwhile.
        pair = (pull.partition, pull.peer, pull.copies)
        self.work_done += 0 if pair in self._blockers else pull.keys_copied - keys_before
        if not is_complete:
            self._queue.append(pull)
        elif not pull.failed:
            self.state.mark_complete(pair)
        else:
            self._blockers[pair] = pull.blocker
            self._retry_at[pair] = self.clock.seconds() + BLOCKED_RETRY_S

    def _back_off(self, peer: str, reason: object) -> None:
        """Back off from a failed source for `RETRY_S`."""
        log.debug("Will retry {peer} later: {why}", peer=peer, why=reason)
        self._retry_at[peer] = self.clock.seconds() + RETRY_S

    async def fetch(self, digest: bytes, peer: str) -> int:
        """Fetch a chunk unless it is intact locally, and return the number of bytes copied.

        `peer` is tried first, then all other members. Raises the errors of `fetch_chunk`.
        """
        return await self._chunk_slots.run(self._fetch, digest, peer)

    async def _fetch(self, digest: bytes, peer: str) -> int:
        view = self.context.view
        await self._refresh_source_budget(peer)
        await self.pace.throttle()
        with await view.transfers.take(CHUNK_BYTES_MAX):
            if not await find_unreadable(view.replica(view.name), [digest]):
                return 0
            data = await fetch_chunk(digest, [view.replica(peer), *other_members(view, peer)])
            await view.replica(view.name).write_chunk(digest, data)
        self._chunk_bytes += len(data)
        self.work_done += 1
        return len(data)

    async def _refresh_source_budget(self, peer: str) -> None:
        """Refresh a source's time budget if it is stale, since one file can take hours."""
        reported_at, share = self._grants.get(peer, (-inf, 1.0))
        if self.clock.seconds() - reported_at < GRANT_RENEWED_S:
            return
        self.record_granted_share(
            peer, share
        )  # Prevents duplicate requests from concurrent fetches.
        with suppress(DynamoError):  # The chunks may still come from other members.
            reply = await self.context.send(peer, Pull(()))
            self.record_granted_share(peer, reply.share)
