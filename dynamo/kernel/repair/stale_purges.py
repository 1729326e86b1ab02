"""Tells which purges predate a restore of snapshots, and so must not erase this node's files.

A restore may be meant to undo the purge of a bucket. A member that was not restored spreads that
purge again. Its state looks like that of a purge which this node has missed while it was down, but
each of these facts tells them apart:

- A peer has seen a later state of this directory. So that it has, a node sends each purge to all
  members. Only the first processes after a restore learn this, for the buckets deleted by then.
- This node has missed the deletion, and another member has been restored since.
- The bucket was deleted before a start of this node, and a majority did not know of it afterwards.
  Without a restore, every majority would.

A bucket whose grace period is still running can be undeleted, so its purge will be a new one.
"""

import attrs
import msgspec

from dynamo.errors import NotReady
from dynamo.kernel.membership.cluster_clock import AgreedClock
from dynamo.kernel.membership.directory_history import Rollback
from dynamo.kernel.membership.membership import Membership
from dynamo.kernel.quorum.counting import majority
from dynamo.kernel.replica.fan_out import query_members
from dynamo.kernel.storage.buckets.index import has_records
from dynamo.kernel.storage.facts import read_optional_fact, write_fact
from dynamo.kernel.storage.records.record_store import RecordStore
from dynamo.kernel.wire.peer_messages import BucketMerge

REPLY_TIMEOUT_S = 1.0

KNOWN_DELETIONS_ROW = b"known deletions"
"""The `meta` key for `KnownDeletions`."""


class KnownDeletions(msgspec.Struct, frozen=True, array_like=True):
    """What a directory has learned about deleted buckets."""

    complete_until_ms: int = 0
    """Up to this Unix time, it knows of every deletion that a majority knows of."""

    is_stale: dict[bytes, bool] = {}
    """The verdict for each bucket id that was deleted earlier or is stale, until it is freed."""


@attrs.define(eq=False, repr=False)
class StalePurgeGuard:
    """Decides whether the files of a purged bucket are freed or set aside."""

    _view: Membership
    _records: RecordStore
    _clock: AgreedClock
    _known: KnownDeletions = attrs.field(factory=KnownDeletions, init=False)
    _started_at: float = attrs.field(init=False)
    _has_seen_majority: bool = attrs.field(default=False, init=False)
    _has_noted_restore: bool = attrs.field(default=False, init=False)
    _announced_ids: set[bytes] = attrs.field(factory=set, init=False)

    def __attrs_post_init__(self) -> None:
        self._started_at = self._clock.clock.seconds()
        if data := read_optional_fact(self._records.engine.view(), KNOWN_DELETIONS_ROW):
            self._known = msgspec.msgpack.decode(data, type=KnownDeletions)

    @property
    def is_undecided(self) -> bool:
        """True while a handshake may reveal a restore, or `update` has yet to note one."""
        return self._has_new_restore() or self._awaits_handshake()

    def is_stale(self, bucket_id: bytes) -> bool:
        """Return True if the purge of a deleted bucket predates a restore."""
        until_ms = self._known.complete_until_ms
        # A time in the future comes from a clock that has since been corrected.
        is_unexpected = self._deleted_at_ms(bucket_id) < until_ms <= self._clock.wall_ms()
        return self._known.is_stale.get(bucket_id, is_unexpected)

    async def judge(self, bucket_id: bytes) -> bool:
        """Like `is_stale`, with the latest facts. Raises `NotReady` if some are still missing."""
        await self.update()
        if self.is_undecided:
            raise NotReady("It is not yet known whether this node was restored.")
        return self.is_stale(bucket_id)

    async def update(self) -> None:
        """Judge the buckets that are deleted now, and store the result. Raises `StorageFault`."""
        await self._announce_purges()
        if self._awaits_handshake():
            return
        table = self._records.buckets
        now_ms = self._clock.wall_ms()
        started_ms = now_ms - round((self._clock.clock.seconds() - self._started_at) * 1000)
        is_restored = self._has_new_restore()
        hellos = self._view.peers.hello_responses()
        peer_restored_ms = max((hello.started * 1000 for hello in hellos if hello.lost), default=0)
        has_majority = self._has_merged_majority()
        until_ms = self._known.complete_until_ms
        if has_majority and table.live and (not self._has_seen_majority or now_ms < until_ms):
            until_ms = started_ms
        verdicts = {}
        for bucket_id in (*table.retained, *table.purged.uncleaned):
            deleted_ms = self._deleted_at_ms(bucket_id)
            is_missed = bucket_id not in self._known.is_stale and deleted_ms < started_ms
            predates_restore = is_restored or (is_missed and deleted_ms < peer_restored_ms)
            has_grace = bucket_id in table.retained and table.retained[bucket_id].until_ms > now_ms
            is_stale = not has_grace and (predates_restore or self.is_stale(bucket_id))
            if is_stale or deleted_ms < max(until_ms, started_ms):
                verdicts[bucket_id] = is_stale
        if (known := KnownDeletions(until_ms, verdicts)) != self._known:
            fact = KNOWN_DELETIONS_ROW, msgspec.msgpack.encode(known)
            await self._records.submit(lambda txn, _: write_fact(txn, *fact), frees_space=True)
            self._known = known
        self._has_seen_majority |= has_majority
        self._has_noted_restore |= is_restored

    async def _announce_purges(self) -> None:
        """Send a new purge of files to the members, and ask them whether they were restored."""
        view = self._view
        table = self._records.buckets
        new_names = [
            name
            for bucket_id, name in table.purged.uncleaned.items()
            if bucket_id not in self._announced_ids and has_records(table.engine.view(), bucket_id)
        ]
        self._announced_ids = set(table.purged.uncleaned)
        if new_names:
            peers = filter(view.is_healthy, view.peers.by_name)
            op = BucketMerge((table.get(new_names[0]),))
            await query_members(view, self._clock.clock, peers, op, REPLY_TIMEOUT_S)
            await view.refresh()

    def _deleted_at_ms(self, bucket_id: bytes) -> int:
        """Return the time of the last deletion under the name of a deleted bucket."""
        table = self._records.buckets
        return table.get(table.deleted_name(bucket_id) or "").last_emptied_at_ms

    def _has_new_restore(self) -> bool:
        is_restored = self._view.readiness.history.rollback is Rollback.RESTORED
        return is_restored and not self._has_noted_restore

    def _awaits_handshake(self) -> bool:
        return not self._view.peers.all_running(lambda peer: peer.handshake_attempted)

    def _has_merged_majority(self) -> bool:
        """Return True if this process has merged the bucket tables of a majority."""
        hosts = self._view.layout.hosts
        names = {self._view.name, *(hello.name for hello in self._view.peers.hello_responses())}
        return len(names.intersection(hosts)) >= majority(len(hosts))
