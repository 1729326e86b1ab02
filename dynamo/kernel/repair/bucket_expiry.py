"""Purges retained buckets when their grace period ends, or when this member runs out of space.

Clocks and thresholds only decide when a purge is proposed. Consensus decides whether it happens.
"""

import attrs

from dynamo.errors import DynamoError
from dynamo.kernel.coordinator.buckets.bucket_changes import BucketCoordinator
from dynamo.kernel.coordinator.buckets.space_shortage import SpaceShortageDetector
from dynamo.kernel.events import bucket_purged
from dynamo.kernel.hosts import host_of
from dynamo.kernel.model import retention
from dynamo.kernel.model.bucket import RetainedBucket
from dynamo.kernel.storage.disk.health import DiskHealthTracker
from dynamo.kernel.storage.records.record_store import RecordStore
from dynamo.log import make_logger

RANK_DELAY_S = 3.0
"""Seconds of delay per higher-ranked member, so that purge proposals rarely conflict."""

BATCH = 64
"""Maximum buckets purged per step."""

log = make_logger()


@attrs.define(eq=False, repr=False)
class RetainedBucketPurger:
    """The part of `PurgedBucketCleaner` that ends the retention of deleted buckets."""

    buckets: BucketCoordinator
    records: RecordStore
    health: DiskHealthTracker
    shortage: SpaceShortageDetector = attrs.field(init=False)
    failure_reason: str = attrs.field(default="", init=False)
    """Why the last purge failed, or "" if it succeeded or none is due."""

    _due_since: dict[str, float] = attrs.field(factory=dict)

    def __attrs_post_init__(self) -> None:
        self.shortage = SpaceShortageDetector(self.records, self.health, self.buckets.clock)

    async def step(self) -> bool:
        """Purge some buckets that are due. Return True if there were any."""
        try:
            has_purged = await self._purge_for_disk_space() or await self._purge_expired()
        except DynamoError as error:
            log.debug("Deleted buckets cannot be purged yet: {why}", why=error)
            self.failure_reason = f"Deleted buckets cannot be purged: {error}"
            return False
        if has_purged or not self._due_since:
            self.failure_reason = ""
        return has_purged

    async def _purge_expired(self) -> bool:
        table = self.buckets.table
        now = self.buckets.clock.seconds()
        excess = retention.over_cluster_limit(table.retained.values(), self.buckets.limits)
        excess_ids = {retained.bucket.bucket_id for retained in excess}
        now_ms = self.buckets.stamps.wall_ms()
        purges: dict[str, tuple[list[RetainedBucket], str]] = {}
        for state in map(table.get, sorted(table.retaining_names)):
            if expired_buckets := [
                retained for retained in state.retained if retained.until_ms <= now_ms
            ]:
                purges[state.name] = expired_buckets, "its grace period has ended"
            elif surplus := retention.over_per_name_limit(state) or [
                retained for retained in state.retained if retained.bucket.bucket_id in excess_ids
            ]:
                purges[state.name] = surplus, "too many deleted buckets are retained"
            elif state.vote.proposal is not None:
                purges[state.name] = [], ""  # An empty purge completes an abandoned proposal.
        self._due_since = {name: self._due_since.get(name, now) for name in purges}
        names = [
            name
            for name, since in self._due_since.items()
            if now > since + self._proposal_delay(name)
        ]
        for name in names[:BATCH]:
            del self._due_since[name]
            await self._purge(name, *purges[name])
        return bool(names)

    def _proposal_delay(self, name: str) -> float:
        view = self.buckets.view
        ranking = list(filter(view.is_healthy, self.buckets.register.ranking(name)))
        return RANK_DELAY_S * [*ranking, view.name].index(view.name)

    async def _purge_for_disk_space(self) -> bool:
        victims = await self.shortage.select_buckets_to_purge()
        reason = f"{host_of(self.buckets.view.name)} is low on disk space"
        for retained in victims:
            await self._purge(retained.bucket.name, [retained], reason)
        return bool(victims)

    async def _purge(self, name: str, victims: list[RetainedBucket], reason: str) -> None:
        buckets = self.buckets
        deadline = buckets.make_deadline()
        for retained in await buckets.purge(await buckets.read_latest(name), victims, deadline):
            is_early = retained.until_ms > buckets.stamps.wall_ms()
            buckets.notify(bucket_purged(name, buckets.view.name, reason, is_forced=is_early))
