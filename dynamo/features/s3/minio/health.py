"""The results of MinIO's cluster health checks, derived from the redundancy survey."""

from collections.abc import Iterator
from math import inf
from typing import NamedTuple

import attrs

from dynamo.kernel.coordinator.coordinator import Coordinator
from dynamo.kernel.coordinator.requests import STRICT
from dynamo.kernel.hosts import host_of
from dynamo.kernel.model.bucket import BucketProperties
from dynamo.kernel.redundancy.availability import BucketSettings
from dynamo.kernel.redundancy.rules.availability import AvailabilityForecast, RingOutage
from dynamo.kernel.redundancy.rules.survey import Survey
from dynamo.kernel.redundancy.service import RedundancyService
from dynamo.runtime.locks import Lock

CACHE_TTL_S = 1.0
"""Cache lifetime of a result. Health checks are anonymous, and each survey queries every member."""


class HealthVerdict(NamedTuple):
    """Read and write availability across all partitions and buckets."""

    can_read: bool = False
    can_write: bool = False
    can_stop_host: bool = False
    """True if it is verified that reads and writes continue without this host."""

    write_quorum: int = 0


@attrs.define(eq=False)
class ClusterHealthChecker:
    """Runs at most one survey at a time, and shares its result."""

    coordinator: Coordinator
    redundancy: RedundancyService
    _lock: Lock = attrs.field(factory=Lock)
    _verdict: HealthVerdict = attrs.field(factory=HealthVerdict)
    _checked_at: float = -inf
    _revision: int = -1

    async def check(self) -> HealthVerdict:
        """Return a verdict that is recent and reflects the current membership."""
        clock = self.coordinator.clock
        view = self.redundancy.view
        requested_at = clock.seconds()
        async with self._lock:
            ttl_s = CACHE_TTL_S if self._revision == view.revision else 0
            if requested_at >= self._checked_at + ttl_s:
                self._verdict = self._assess_survey(await self.redundancy.survey())
                self._checked_at = clock.seconds()
                self._revision = view.revision
            return self._verdict

    def _assess_survey(self, survey: Survey) -> HealthVerdict:
        ring = survey.ring
        cache = self.redundancy.availability
        if not ring.members:
            return HealthVerdict()
        default_needs = cache.resolve_requirements(BucketSettings(BucketProperties()), STRICT)
        needs = {
            default_needs,
            *(cache.resolve_requirements(settings, STRICT) for settings in cache.group_buckets()),
        }

        def assess_outage(absent_members: frozenset[str]) -> Iterator[AvailabilityForecast]:
            return map(
                RingOutage(ring, self.redundancy.view.second_ring, absent_members).assess, needs
            )

        absent_members = survey.down | survey.silent
        reports = survey.reports.items()
        unwritable_members = absent_members | {
            name for name, report in reports if report.is_failing
        }
        host_members = ring.members_of(host_of(self.coordinator.name))
        incomplete_members = (name for name, report in reports if report.incomplete)
        unreliable_members = unwritable_members.union(
            host_members,
            incomplete_members,
            survey.unverified,
            survey.availability.unwritable_members,
        )
        return HealthVerdict(
            can_read=not any(prospect.unreadable for prospect in assess_outage(absent_members)),
            can_write=not any(
                prospect.unwritable for prospect in assess_outage(unwritable_members)
            ),
            can_stop_host=all(prospect.spare >= 0 for prospect in assess_outage(unreliable_members))
            and not survey.describe_loss(host_members),
            write_quorum=default_needs.write.w,
        )
