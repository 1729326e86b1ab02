"""Deletes tombstones when no node can bring the deleted file back any more.

A tombstone has to outlive all older versions of its key. No timer can tell when that is, because a
member may be down for a year and still hold one (riak_kv issue 679). So the first owner of a key
asks every member. `dynamo.kernel.replica.tombstone_responder` describes the four requests. One of
them covers many keys.

The attempt ends if a member is down, holds another version of the key, or has stored something for
it meanwhile. It is made again later. If a crash leaves the tombstone on some owners only,
anti-entropy copies it back to the others.

In a bucket that keeps the latest version, the first round only settles a tombstone, and a second
one deletes it (`dynamo.kernel.storage.records.purge.needs_settling`).

The same requests shorten contexts that have grown long. Once no older version is left, a record
needs only the context entries of its live versions.
"""

from __future__ import annotations

from collections.abc import Sequence
from itertools import islice
from random import Random
from typing import Protocol

import attrs
from twisted.internet.interfaces import IReactorTime
from twisted.internet.task import deferLater

from dynamo.errors import Corrupt, DynamoError, NotReady, PeerBroke
from dynamo.kernel.background.task import Task
from dynamo.kernel.hosts import hosts_of
from dynamo.kernel.interfaces import ClusterView
from dynamo.kernel.membership.agreed_clock import AgreedClock
from dynamo.kernel.merkle import fingerprint
from dynamo.kernel.model.hybrid_clock import LOGICAL_BITS
from dynamo.kernel.model.record import RETRIED_MS, Record
from dynamo.kernel.replica.tombstone_responder import ring_of
from dynamo.kernel.storage.disk.engine import View
from dynamo.kernel.storage.records import tombstone_index
from dynamo.kernel.storage.records.key_index import index_row
from dynamo.kernel.storage.records.record_rows import load_owned
from dynamo.kernel.storage.records.record_store import RecordStore
from dynamo.kernel.wire import control_messages
from dynamo.kernel.wire.commit_watermarks import MessageOrigin
from dynamo.kernel.wire.control_messages import PurgeCandidate
from dynamo.kernel.wire.message import PeerRequest
from dynamo.log import make_logger
from dynamo.runtime.outcomes import all_results

BATCH = 128
"""Tombstones in one request. Every member looks them all up between two of its commits."""

ROWS = 1024
"""Tombstones that are looked at to fill one request."""

POLL_S = 0.1
POLLS_MAX = 200
"""Number of times that a member is asked if its earlier work has ended, before the attempt is
given up."""

ROUNDS = 2**62
"""Each attempt has a random number below this."""

log = make_logger()


class TombstoneKeeper(Protocol):
    """A feature that needs some tombstones for longer than the kernel does.

    Implemented by `dynamo.features.feed.trimming.LogTrimming` and
    `dynamo.features.mirrors.tombstones.CopiedDeletes`.
    """

    def needs_tombstone(self, bucket_id: bytes, key: bytes, tombstone: Record, now_ms: int) -> bool:
        """Return True if the tombstone must not be purged yet. Only the first owner asks."""


@attrs.define(eq=False)
class TombstoneCollector(Task):
    """The background task that deletes tombstones, for keys whose first owner is this node."""

    name = "tombstones"
    idle_s = 2.0
    wakes_on = ("ring",)

    view: ClusterView
    records: RecordStore
    clock: IReactorTime
    rng: Random
    agreed_clock: AgreedClock
    keepers: Sequence[TombstoneKeeper]

    waits_for: str = ""
    """The reason why tombstones cannot be deleted at the moment, or ""."""

    purged: int = 0
    """Tombstones that this node has had deleted everywhere."""
    _after: bytes = b""

    async def step(self) -> bool:
        """Try to delete one batch. Return True if any went, because then there may be more."""
        if not self.pending():
            self._note("")
            return False
        if self.view.layout.stage != "steady":
            self._note("the ring is changing")
            return False
        names = self._names()
        away = [name for name in names if not self.view.is_healthy(name)]
        if away:
            partly = hosts_of(name for name in names if name not in away)
            who = ", ".join(f"each process of {h}" if h in partly else h for h in hosts_of(away))
            self._note(f"{who} must be up, because all members have to agree")
            return False
        await self._load()
        batch = self._next_batch()
        if not batch:
            return False
        try:
            gone = await self._purge_everywhere(names, batch)
            settled = self._settled(batch)
            return gone + (await self._purge_everywhere(names, settled) if settled else 0) > 0
        except DynamoError as error:
            self._note(str(error))
            return False

    def progress(self) -> tuple[int, int]:
        """Return how many tombstones this process had deleted, and how many this node still has."""
        return self.purged, self.pending()

    def pending(self) -> int:
        """Return how many tombstones this node holds as an owner."""
        return tombstone_index.count(self.records.engine.view())

    def _names(self) -> list[str]:
        """Return the members to ask: those of the ring, and those that are about to join it."""
        names = {member.name for member in self.view.ring.members}
        joining = [m for m in self.view.members() if m.role == "joining"]
        names.update(m.name for m in joining if m.liveness in ("alive", "suspect"))
        return sorted(names)

    async def _load(self) -> None:
        """Bring the records that `_next_batch` looks at into memory, if the disk is slow."""
        if self.records.preloader.is_needed:
            view = self.records.engine.view()
            rows = islice(tombstone_index.walk(view, self._after), ROWS)
            keys = [(bucket_id, key) for _, bucket_id, key in rows]
            del view, rows
            await self.records.load(keys, whole=False)

    def _next_batch(self) -> list[PurgeCandidate]:
        """Return the next tombstones of keys whose first owner is this node."""
        ring, view, found = self.view.ring, self.records.engine.view(), []
        after, self._after = self._after, b""
        for seen, (where, bucket_id, key) in enumerate(tombstone_index.walk(view, after), start=1):
            if bucket_id in self.records.buckets.by_id:
                partition = ring.partition(bucket_id, key)
                owners = ring.owners(partition, self.records.merkle_index.copies_of(bucket_id))
                if owners[:1] == (self.view.name,):
                    found += self._candidate(view, where, bucket_id, key)
            if len(found) >= BATCH or seen >= ROWS:
                self._after = where
                break
        return found

    def _candidate(
        self, view: View, where: bytes, bucket_id: bytes, key: bytes
    ) -> list[PurgeCandidate]:
        """Return the key with its fingerprint, as a list of one, or an empty list.

        The list is empty if the record has nothing to purge any more, or if it is still needed.
        """
        try:
            record = load_owned(view, bucket_id, key)
        except Corrupt as error:
            log.error("A tombstone is corrupt and stays until it is repaired: {why}", why=error)
            return []
        if not record.is_purgeable() or (
            record.is_tombstone() and self._is_needed(bucket_id, key, record)
        ):
            return []
        return [(bucket_id, key, fingerprint(where, record))]

    def _is_needed(self, bucket_id: bytes, key: bytes, tombstone: Record) -> bool:
        """Return True if a tombstone is too young to go.

        A client may still repeat a write that it remembers, which would bring the file back.
        """
        now_ms = self.agreed_clock.wall_ms()
        if tombstone.newest_repeatable() > (now_ms - RETRIED_MS) << LOGICAL_BITS:
            return True
        return any(each.needs_tombstone(bucket_id, key, tombstone, now_ms) for each in self.keepers)

    def _settled(self, batch: list[PurgeCandidate]) -> list[PurgeCandidate]:
        """Return the tombstones that a first round has settled. They go in a second one."""
        view = self.records.engine.view()
        return [
            candidate
            for bucket_id, key, before in batch
            for candidate in self._candidate(view, index_row(bucket_id, key), bucket_id, key)
            if candidate[2] != before
        ]

    async def _purge_everywhere(self, names: Sequence[str], batch: list[PurgeCandidate]) -> int:
        """Send the four requests to all members. Return how many tombstones left this disk."""
        me, ring, number = self.view.name, ring_of(self.view), self.rng.randrange(ROUNDS)
        check_request = control_messages.TombstoneCheck(me, ring, number, tuple(batch))
        batch = _agreed(batch, await self._ask_all(names, check_request))
        if not batch:
            self._note("an owner has another version, or hints for it are still on their way")
            return 0
        fences = await all_results(self._drain_member(name, ring) for name in names)
        keys = tuple([(bucket_id, key) for bucket_id, key, _ in batch])
        fence_request = control_messages.TombstoneFence(me, ring, number, keys, tuple(fences))
        batch = _agreed(batch, await self._ask_all(names, fence_request))
        if not batch:
            return 0
        gone = await self._purge(names, control_messages.TombstonePurge(me, number, tuple(batch)))
        self._note("")
        self.purged += gone
        log.debug("{n} tombstones were deleted on all members", n=gone)
        return gone

    async def _drain_member(self, name: str, ring: str) -> MessageOrigin:
        """Wait until a member has ended all work that began before the check. Return its fence.

        It takes two rounds. When the first ends, the member names the fence. The second waits for
        the requests that it had sent before, so that the fence refuses none that is still wanted.
        """
        reply = await self._ask_to_drain(name, ring, 0)
        for _ in range(2):
            fence = reply.fence
            moment, polls = reply.mark, 0
            reply = await self._ask_to_drain(name, ring, moment)
            while not reply.ended:
                polls += 1
                if polls > POLLS_MAX:
                    raise NotReady(f"{name} has requests in progress that do not end.")
                await deferLater(self.clock, POLL_S)  # type: ignore[arg-type]
                reply = await self._ask_to_drain(name, ring, moment)
        return fence

    async def _ask_to_drain(
        self, name: str, ring: str, moment: int
    ) -> control_messages.TombstoneDrainReply:
        reply = await self.view.replica(name).call(control_messages.TombstoneDrain(ring, moment))
        if not isinstance(reply, control_messages.TombstoneDrainReply):
            raise PeerBroke(name, "did not say whether its earlier requests have ended")
        return reply

    async def _ask_all(self, names: Sequence[str], op: PeerRequest) -> list[tuple[bool, ...]]:
        """Return the answers of all members. Raises the first error when all calls have ended."""
        replies = await all_results([self.view.replica(name).call(op) for name in names])
        answers = []
        for name, reply in zip(names, replies, strict=True):
            if not isinstance(reply, control_messages.TombstoneCheckReply):
                raise PeerBroke(name, "did not answer about tombstones")
            answers.append(reply.yes)
        return answers

    async def _purge(self, names: Sequence[str], request: control_messages.TombstonePurge) -> int:
        """Delete the tombstones on all members. Return how many this node deleted.

        This node is the last. If another one fails, this node still has the tombstone, and so it
        will try again.
        """
        others = [self.view.replica(name).call(request) for name in names if name != self.view.name]
        await all_results(others)
        reply = await self.view.replica(self.view.name).call(request)
        return len(reply.yes) if isinstance(reply, control_messages.TombstoneCheckReply) else 0

    def _note(self, why: str) -> None:
        """Remember why nothing can be deleted.

        If this lasts, it becomes one of the problems in `/v1/problems` and in the log.
        """
        if why != self.waits_for:
            self.waits_for = why
            if why:
                log.debug("Tombstones of deleted files are kept for now: {why}", why=why)


def _agreed(batch: list[PurgeCandidate], answers: list[tuple[bool, ...]]) -> list[PurgeCandidate]:
    """Return those of the batch that every member agreed to."""
    if any(len(yes) != len(batch) for yes in answers):
        return []
    return [candidate for i, candidate in enumerate(batch) if all(yes[i] for yes in answers)]
