"""Copies partitions from other members to this node, as fast as clients allow.

This serves two tasks: `OwnershipTransfer` before the ring changes, and `DiskRecovery` after a disk
was lost. The work is a list of pairs, each of a partition and a member that holds it
(`dynamo.kernel.ring.recovery`).

A member first hands over what features keep beside the records (`MovedState`), such as its votes.
A round then takes some partitions and compares the Merkle tree of each with that of one member. One
request carries many roots. What differs is pulled: the keys, then their records in batches, then
missing chunks. After one pass through the differences the pair is complete. Later writes need no
second pass, because they reach this node like any write.

A pair with a file that cannot be copied stays incomplete, however often it is tried. Only if every
member answers that it has no intact copy of a chunk is the record stored without that chunk.

Only clients bound the rate: the runner pauses after each step, and between the chunks of a long
one. Members also say which share of their time background work may use, and the runner respects
that. A member that failed is left alone for a while. Nothing is sent to other members, because
anti-entropy does that.
"""

from __future__ import annotations

from collections import deque
from contextlib import suppress
from math import inf
from typing import Any

import attrs
from twisted.internet.defer import CancelledError, Deferred, DeferredList, DeferredSemaphore
from twisted.internet.interfaces import IReactorTime

from dynamo.errors import DynamoError, StorageFull
from dynamo.kernel.background.moved_state import StateSources
from dynamo.kernel.rebalance.handover import BLOCKED_ADVICE
from dynamo.kernel.rebalance.pull_pass import PartitionPull
from dynamo.kernel.repair.partition_sync import RepairContext
from dynamo.kernel.replica.chunk_verification import read_each
from dynamo.kernel.replica.transfer import Pace, fetch_chunk, other_members
from dynamo.kernel.ring.layout.data_requirements import MOVING_MAX, Moving
from dynamo.kernel.ring.recovery import Pair, RecoveryProgress
from dynamo.kernel.wire.peer_messages import Pull, TreeRoots
from dynamo.log import make_logger
from dynamo.runtime.byte_source import LARGE_READ
from dynamo.text.phrases import spoken_size

ROUND_MIN, ROUND_MAX = 8, 64
"""Partitions that one round compares. With few of them, the first are complete soon. The first
rounds take even fewer, so that the time left can be estimated early."""

AT_ONCE = 8
AT_ONCE_MAX = 64
"""Partitions that are pulled at the same time, at first and at most.

Requests that begin in the same turn of the reactor travel together. Requests and commits take the
time, not records. So the number is adjusted until a step is as large as the limits below."""

STEP_KEYS = 256
STEP_BYTES = 2 * 1024 * 1024
"""Data that a step should pull. Clients have to wait while its records are read, sent and
stored."""

STEP_CHUNK_BYTES = 256 * 1024 * 1024
"""Bytes in chunks that a step should pull. They may be more, because it pauses between them."""

CHUNKS_AT_ONCE = 8
"""Chunks that are fetched at the same time, of up to 1 MiB each."""

RETRY_S = 5.0
"""Seconds until a member that failed is asked again."""

BLOCKED_RETRY_S = 15.0
"""Seconds until a pair is tried again if some of its records could not be copied."""

LOGGED_BYTES, LOGGED_S = 1_000_000, 5.0
"""The log shows the progress once this many bytes were copied, or after so many seconds."""

GRANT_S = 10.0
"""Seconds for which the share that a member reported is valid."""

GRANT_RENEWED_S = 1.0
"""Seconds after which a member that sends only chunks is asked for its share again."""

NO_ROOM = "The disk of this node is full, so it cannot copy the files that it lacks. Make room."

log = make_logger()


@attrs.define(eq=False)
class PartitionPuller:
    """A worker that copies the missing data of all pairs in `state`. `clock` is monotonic."""

    context: RepairContext
    state: RecoveryProgress
    clock: IReactorTime
    sources: StateSources
    moves: bool = False
    """True if the ring changes, and False if this node lost its disk.

    A member that has lost data itself is no source for a new ring."""

    pace: Pace = attrs.field(init=False)
    """Set by the task that runs this worker."""

    needs_all_owners: set[tuple[int, int]] = attrs.field(factory=set)
    """The partitions, each with its number of copies, of which a source was incomplete."""

    _told: int = -1
    """The tenths of the work whose end was logged last. Below 0, not even the beginning was."""

    _began: tuple[float, int] | None = None
    """When the present work began, and how many bytes had been copied by then."""

    _queue: deque[PartitionPull] = attrs.field(factory=deque)
    _held_until: dict[str | Pair, float] = attrs.field(factory=dict)
    """Time when a member, or a single pair, may be tried again."""

    _chunks: DeferredSemaphore = attrs.field(factory=lambda: DeferredSemaphore(CHUNKS_AT_ONCE))
    _chunk_bytes: int = 0
    """Bytes in chunks that the present step has fetched."""

    _blockers: dict[Pair, str] = attrs.field(factory=dict)
    """By pair, why its last pass could not copy a file."""

    _unready: set[Pair] = attrs.field(factory=set)
    """Pairs whose member could not tell yet what it holds."""

    _underway: list[PartitionPull] = attrs.field(factory=list)
    _at_once: int = AT_ONCE
    _grants: dict[str, tuple[float, float]] = attrs.field(factory=dict)
    """By member, when it reported its share, and that share."""

    async def step(self) -> bool:
        """Pull a bounded piece. Return True if there may be more to do now.

        Do not call this before the node has counted its keys, nor when `state` is done.
        """
        if not self._queue and not await self._compare():
            return False
        keys, size, self._chunk_bytes = self.state.keys, self.state.bytes, 0
        slices = [self._queue.popleft() for _ in range(min(self._at_once, len(self._queue)))]
        self._underway = slices
        await DeferredList([Deferred.fromCoroutine(self._pull(pull)) for pull in slices])
        self._underway = []
        self.state.sample(self.clock.seconds())
        keys, size = self.state.keys - keys, self.state.bytes - size - self._chunk_bytes
        full = max(keys / STEP_KEYS, size / STEP_BYTES, self._chunk_bytes / STEP_CHUNK_BYTES)
        self._learn(len(slices), full)
        return True

    def _learn(self, partitions: int, full: float) -> None:
        """Adjust the number of partitions that the next step pulls.

        The last step pulled from so many `partitions`. `full` is its size, where 1.0 is the size
        that a step should have.
        """
        if full > 1.0:
            self._at_once = max(1, int(partitions / full))
        elif full < 0.5 and partitions == self._at_once:
            self._at_once = min(AT_ONCE_MAX, 2 * self._at_once)

    def limit_share(self, peer: str, share: float) -> None:
        """Note which share of its time a member allows for background work, from 0 to 1."""
        self._grants[peer] = (self.clock.seconds(), share)

    def granted_share(self) -> float:
        """Return the smallest share that any member has reported lately."""
        since = self.clock.seconds() - GRANT_S
        self._grants = {peer: told for peer, told in self._grants.items() if told[0] > since}
        return min((share for _, share in self._grants.values()), default=1.0)

    def check_counts(self) -> bool:
        """Return True if the trees are up to date with the buckets' numbers of copies.

        If not, all keys are counted again, and then all pairs have to be compared again.
        """
        if self.context.are_trees_current():
            return True
        self.begin_anew()
        return False

    def begin_anew(self) -> None:
        """Forget which pairs are complete, so that all are compared again."""
        self.state.begin_anew()
        self.sources.begin_anew()
        self._queue.clear()
        self._underway = []
        self._unready.clear()
        self.needs_all_owners.clear()
        self._blockers.clear()

    def restart_log(self) -> None:
        """Let the next `log_progress` log the beginning of new work."""
        self._told, self._began = -1, None

    def is_worth_a_line(self) -> bool:
        """Return True if the present work has copied much data, or has taken long."""
        if self._began is None:
            self._began = (self.clock.seconds(), self.state.bytes)
        began, size = self._began
        copied, took = self.state.bytes - size, self.clock.seconds() - began
        return copied >= LOGGED_BYTES or took >= LOGGED_S

    def log_progress(self, beginning: str, done: str) -> None:
        """Log the beginning, and then each tenth of the partitions, unless it is little work.

        `beginning` is the first message, with a place for `{left}`. `done` is the word for a
        partition that is complete.
        """
        tenths = self.state.tenths()
        if tenths == self._told or self.state.is_done or not self.is_worth_a_line():
            return
        began, self._told = self._told < 0, tenths
        progress = self.state.progress(self.clock.seconds())
        if began:
            log.info(beginning, left=progress.partitions_left)
        else:
            log.info(
                "{n} partitions are {done}, {left} are left. {size} were copied so far, {rate} a "
                "second.",
                n=progress.partitions_done,
                done=done,
                left=progress.partitions_left,
                size=spoken_size(progress.bytes),
                rate=spoken_size(progress.bytes_per_second),
            )

    def appeared(self, peer: str) -> None:
        """Ask a member at the next step, because it has come up."""
        self._held_until.pop(peer, None)

    def members_not_ready(self) -> list[str]:
        """Return the members that cannot tell yet what they hold.

        They are still counting their keys, or copying back what they lost themselves.
        """
        return sorted({pair[1] for pair in self._unready if not self.state.is_complete(pair)})

    def why_blocked(self) -> str:
        """Name a file that cannot be copied, with the reason and the remedy, or return ""."""
        pairs = (pair for each in self.state.incomplete_pairs() for pair in each)
        blocker = next(filter(None, map(self._blockers.get, pairs)), "")
        return blocker and f"{blocker} {BLOCKED_ADVICE}"

    def partitions_moving(self, now: float) -> list[Moving]:
        """Return what operators see of the partitions being pulled, for `MOVING_MAX` at most."""
        pulls = [*self._underway, *(p for p in self._queue if p not in self._underway)]
        begun = [pull for pull in pulls if pull.began is not None]
        return [pull.moving(now) for pull in begun[:MOVING_MAX]]

    def _assign(self) -> dict[tuple[str, int], list[int]]:
        """Choose the partitions for the next round. Return them by member and number of copies."""
        now, view, held = self.clock.seconds(), self.context.view, self._held_until
        peers = [m.name for m in view.ring.members if view.is_healthy(m.name)]
        asked = {p for p in peers if held.get(p, 0.0) <= now}
        found: dict[tuple[str, int], list[int]] = {}
        # Begin with few partitions, and take more as pairs become complete.
        left = min(max(ROUND_MIN, self.state.version), ROUND_MAX)
        for pairs in self.state.incomplete_pairs():
            able = [pair for pair in pairs if pair[1] in asked and held.get(pair, 0.0) <= now]
            if able:
                partition, peer, copies = able[0]
                found.setdefault((peer, copies), []).append(partition)
                left -= 1
                if not left:
                    break
        return found

    # Comparing and pulling.

    async def _compare(self) -> bool:
        """Begin a round. Return True if any member answered."""
        wanted = self._assign()
        for peer, error in (await self.sources.take(peer for peer, _ in wanted)).items():
            self._hold(peer, error)
        assigned = sorted(each for each in wanted.items() if each[0][0] in self.sources.copied)
        outcomes: list[tuple[bool, Any]] = await DeferredList(
            [
                Deferred.fromCoroutine(self._roots(peer, copies, partitions))
                for (peer, copies), partitions in assigned
            ],
            consumeErrors=True,
        )
        for ((peer, _), _), (ok, result) in zip(assigned, outcomes, strict=True):
            if not ok:
                result.trap(DynamoError)
                self._hold(peer, result.value)
        return any(ok for ok, _ in outcomes)

    async def _roots(self, peer: str, copies: int, partitions: list[int]) -> None:
        """Compare some partitions with a member, and queue those that differ."""
        view, records = self.context.view, self.context.records
        mine = [records.merkle_index.root(copies, p) for p in partitions]
        op = TreeRoots(
            view.name,
            view.ring.partitions,
            copies,
            tuple(partitions),
            tuple(mine),
            not self.moves,
            takes_incomplete=self.moves,
        )
        reply = await self.context.ask_roots(peer, op)
        if peer not in self.sources.copied:
            return  # The work began anew meanwhile.
        self.needs_all_owners.update((partition, copies) for partition in reply.incomplete)
        for partition, theirs in zip(partitions, reply.roots, strict=True):
            here = records.merkle_index.root(copies, partition)
            if not theirs:
                self._unready.add((partition, peer, copies))
                self._held_until[partition, peer, copies] = self.clock.seconds() + RETRY_S
                continue
            self._unready.discard((partition, peer, copies))
            if here == theirs:
                self.state.mark_complete((partition, peer, copies))
                self.context.trees.note_comparison((partition, peer, copies), True, "")
            elif here:
                self._queue.append(
                    PartitionPull(
                        self.context, peer, copies, partition, pace=self.pace, puller=self
                    )
                )

    async def _pull(self, pull: PartitionPull) -> None:
        """Pull a piece of one partition, and queue it again if there is more."""
        if not self.context.view.is_healthy(pull.peer):
            return
        with self.context.records.in_flight.work():
            try:
                done = await pull.step(self.clock.seconds())
                self.state.has_room = self.state.has_room or pull.done > 0
            except DynamoError as error:
                self.state.has_room = not isinstance(error, StorageFull)
                self._hold(pull.peer, error)
                return
            except CancelledError:
                self._hold(pull.peer, "this node stops")
                return
            except Exception:
                self._hold(pull.peer, "copying a partition failed")
                log.failure("Copying a partition from {peer} failed", peer=pull.peer)
                return
        if pull not in self._underway:
            return  # The work began anew meanwhile.
        pair = (pull.partition, pull.peer, pull.copies)
        if not done:
            self._queue.append(pull)
        elif not pull.failed:
            self.state.mark_complete(pair)
        else:
            self._blockers[pair] = pull.blocker
            self._held_until[pair] = self.clock.seconds() + BLOCKED_RETRY_S

    def _hold(self, peer: str, why: object) -> None:
        """Leave a member alone for a while."""
        log.debug("{peer} is asked again later: {why}", peer=peer, why=why)
        self._held_until[peer] = self.clock.seconds() + RETRY_S

    async def fetch(self, digest: bytes, peer: str) -> int:
        """Make sure that a chunk is intact on this disk. Return the bytes that were copied for it.

        It comes from `peer` or any other member. Raises the errors of `fetch_chunk`.
        """
        return await self._chunks.run(self._fetch, digest, peer)

    async def _fetch(self, digest: bytes, peer: str) -> int:
        view = self.context.view
        await self._renew_grant(peer)
        await self.pace.give_way()
        with await view.transfers.take(LARGE_READ):
            if not await read_each(view.replica(view.name), [digest]):
                return 0
            data = await fetch_chunk(digest, [view.replica(peer), *other_members(view, peer)])
            await view.replica(view.name).write_chunk(digest, data)
        self._chunk_bytes += len(data)
        return len(data)

    async def _renew_grant(self, peer: str) -> None:
        """Ask a member for its share, unless it has told it lately. A large file takes hours."""
        told, share = self._grants.get(peer, (-inf, 1.0))
        if self.clock.seconds() - told < GRANT_RENEWED_S:
            return
        self.limit_share(peer, share)  # The other chunks need not ask too.
        with suppress(DynamoError):  # The chunks may still come from other members.
            reply = await self.context.ask(peer, Pull(()))
            self.limit_share(peer, reply.share)
