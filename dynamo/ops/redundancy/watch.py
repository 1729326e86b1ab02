"""Caches the last redundancy survey for problems, the log, the console and the metrics.

A survey queries every member, so it runs only on request or while the cluster may be degraded.
"""

from collections.abc import Iterable, Mapping
from math import inf

import attrs
from msgspec import UNSET
from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IReactorTime

from dynamo.api.model import RequestKind
from dynamo.api.problems import Subject
from dynamo.api.redundancy import FailureTolerance, Partitions
from dynamo.kernel.hosts import is_first
from dynamo.kernel.metrics import Gauge
from dynamo.kernel.redundancy.rules.availability import ClusterAvailability
from dynamo.kernel.redundancy.rules.survey import Survey
from dynamo.kernel.redundancy.service import RedundancyService
from dynamo.kernel.wire.redundancy_messages import MemberReport
from dynamo.ops.problems.rules.snapshot import Problem
from dynamo.ops.redundancy.rules import count_tolerated_failures, find_problems, list_subjects
from dynamo.runtime.checks import CheckRunner

INTERVAL_S = 2.0
"""The minimum interval between background surveys."""

INTERVAL_PER_MEMBER_S = 0.1
"""How the interval scales with cluster size."""

BUCKETS_MAX = 1000
"""The number of unavailable buckets that the metrics name."""

SURVEY_CHECK = "redundancy survey"


@attrs.define(eq=False, repr=False)
class RedundancyMonitor:
    """Runs and caches the redundancy surveys of one process."""

    redundancy: RedundancyService
    clock: IReactorTime
    checks: CheckRunner
    _survey: Survey | None = None
    _problems: list[Problem] = attrs.field(factory=list)
    _revision: int = -1
    """The revision of the membership that `_survey` reflects."""

    _started_at: float = -inf
    """The start time of the cached survey."""

    _running_surveys: int = 0

    async def refresh(self) -> Survey:
        started_at = self.clock.seconds()
        self._running_surveys += 1
        try:
            survey = await self.redundancy.survey()
        finally:
            self._running_surveys -= 1
        if started_at >= self._started_at:
            self._started_at = started_at
            self._cache_survey(survey)
        return survey

    async def try_refresh(self) -> None:
        """Run a survey. If it fails, that is reported as a problem, and redundancy is unknown."""
        await self.checks.run_async(SURVEY_CHECK, self.refresh)
        if SURVEY_CHECK in self.checks.errors:
            self._survey = None
            self._started_at = self.clock.seconds()

    async def refresh_if_old(self) -> None:
        if self._age_in_intervals() >= 1:
            await self.try_refresh()

    def refresh_soon(self) -> None:
        """Begin a survey, unless one is running or the last one is recent."""
        if not self._running_surveys:
            Deferred.fromCoroutine(self.refresh_if_old())

    def poll(self) -> None:
        """Refresh the redundancy survey while the cluster may be degraded. Called periodically."""
        view = self.redundancy.view
        locator = self.redundancy.locator
        watches_holders = is_first(view.name) and bool(locator.coded.schemes())
        is_degraded = watches_holders and not all(
            view.is_healthy(m.name) for m in view.ring.members
        )
        has_full_disks = any(report.rejects_writes for report in self._reports().values())
        is_in_doubt = is_degraded or has_full_disks or view.readiness.history.is_merge_unverified
        if self._problems or is_in_doubt or self.redundancy.inventory.last_scan.findings:
            self.refresh_soon()
        elif self._age_in_intervals() > 5 and self._survey is not None and self._survey.reports:
            self._survey = None  # An old "healthy" must not be shown.

    def partitions(self) -> Partitions:
        counts = self.checks.run("partition states", lambda: self._current_survey().counts)
        if counts is None:
            return Partitions(unknown=self.redundancy.view.ring.partitions)
        return Partitions(
            counts["healthy"], counts["degraded"], counts["unavailable"], counts["unknown"]
        )

    def problems(self) -> Iterable[Problem]:
        return self._problems if self.redundancy.view.joined else ()

    def list_subjects(self, problem: Problem) -> tuple[Subject, ...]:
        return list_subjects(self._survey, problem) if self._survey else ()

    @property
    def has_unavailable_data(self) -> bool:
        return bool(self._problems and self._survey and self._survey.dataless_partition_count)

    @property
    def has_failing_disks(self) -> bool:
        return any(report.is_failing for report in self._reports().values())

    @property
    def serves_s3(self) -> bool:
        """True if any member has an S3 port."""
        view = self.redundancy.view
        has_port = view.identity.config.listen.s3 is not None
        return has_port or any(info.s3 for info in view.peers.hello_responses())

    def availability(self) -> ClusterAvailability:
        """Return which requests lack a quorum now. This asks no member."""
        return self.redundancy.availability.assess(self._reports())

    def unavailable_buckets(self) -> Mapping[RequestKind, list[str]]:
        """Return the buckets in which requests fail. It is empty if the check fails."""
        buckets = self.checks.run(
            "unavailable buckets", lambda: self._current_survey().unavailable_buckets
        )
        return buckets or {}

    def tolerance(self) -> FailureTolerance | None:
        """Return how many more nodes may fail, or None if the check fails."""
        return self.checks.run("failure tolerance", self._count_tolerated_failures)

    def _count_tolerated_failures(self) -> FailureTolerance:
        return count_tolerated_failures(self._current_survey(), serves_s3=self.serves_s3)

    def readings(self) -> Iterable[Gauge]:
        survey = self._current_survey()
        yield Gauge(
            "redundancy_partitions",
            {(state,): count for state, count in survey.counts.items()},
            ("state",),
        )
        yield Gauge("redundancy_spare", {(): survey.durability})
        tolerance = self._count_tolerated_failures()
        yield Gauge("redundancy_availability_spare", {(): tolerance.availability})
        if tolerance.s3_availability is not UNSET:
            yield Gauge("redundancy_s3_availability_spare", {(): tolerance.s3_availability})
        failing_buckets = survey.unavailable_buckets.items()
        counts = {(kind,): len(names) for kind, names in failing_buckets}
        yield Gauge("redundancy_unavailable_buckets", counts, ("operation",))
        buckets = {
            (name, kind): 1 for kind, names in failing_buckets for name in names[:BUCKETS_MAX]
        }
        yield Gauge("bucket_unavailable", buckets, ("bucket", "operation"))

    def _reports(self) -> Mapping[str, MemberReport]:
        return {} if self._survey is None else self._survey.reports

    def _age_in_intervals(self) -> float:
        """Return the age of the last survey as a multiple of the refresh interval."""
        member_count = len(self.redundancy.view.ring.members)
        interval_s = max(INTERVAL_S, INTERVAL_PER_MEMBER_S * member_count)
        return (self.clock.seconds() - self._started_at) / interval_s

    def _cache_survey(self, survey: Survey) -> None:
        self._survey = survey
        self._revision = self.redundancy.view.revision
        self._problems = list(find_problems(survey))

    def _current_survey(self) -> Survey:
        """Return the cached survey, updated with the members' current liveness.

        Without a cached survey, redundancy that liveness does not determine is reported as unknown.
        """
        revision = self.redundancy.view.revision
        if (
            self._survey is None
            or self._revision != revision
            or self._survey.availability is not self.availability()
        ):
            self._survey = self.redundancy.assess(dict(self._reports()))
            self._revision = revision
        return self._survey
