"""Finds the buckets that are near their quota.

A count asks every member, so only the node that an operator asks makes one. Its notes are therefore
no part of the self-check: they are not logged, and `dynamo_problems` does not count them.
"""

from twisted.internet.defer import Deferred

from dynamo.http.shared_result import SharedResult
from dynamo.kernel.assembly.kernel import Kernel
from dynamo.ops.capacity.quotas import rank_by_quota
from dynamo.ops.problems.rules.quota_rules import describe_further_quotas, describe_quota
from dynamo.ops.problems.rules.snapshot import Problem, TimedProblem
from dynamo.runtime.outcomes import gather_results
from dynamo.text.quotas import warning_bytes

NAMED_MAX = 20
"""The number of buckets that get a note of their own. It also limits the scans of one count."""

INTERVAL_S = 15.0
"""The interval between counts while a console is open."""

STALE_S = 4 * INTERVAL_S


class QuotaMonitor:
    """The notes about quotas, from the last count."""

    def __init__(self, kernel: Kernel) -> None:
        self._kernel = kernel
        self._notes = SharedResult(kernel.env.reactor, self._count)

    async def refresh(self, max_age_s: float = 0.0) -> None:
        await self._kernel.env.metrics.checks.run_async(
            "quotas", lambda: self._notes.get(max_age_s)
        )

    def refresh_soon(self) -> None:
        """Begin a count if one is due."""
        Deferred.fromCoroutine(self.refresh(INTERVAL_S))

    def latest(self) -> list[TimedProblem]:
        """Return the notes without waiting, the fullest bucket first."""
        return self._notes.peek(STALE_S) or []

    async def _count(self) -> list[TimedProblem]:
        problems = await self._find_problems()
        first_seen = {problem.about: since for problem, since in self.latest()}
        now = self._kernel.env.wall_clock()
        return [(problem, first_seen.get(problem.about, now)) for problem in problems]

    async def _find_problems(self) -> list[Problem]:
        coordinator = self._kernel.coordinator
        quotas = coordinator.extensions.quotas
        live_buckets = self._kernel.storage.buckets.live.values()
        buckets = [bucket for bucket in live_buckets if bucket.properties.max_bytes is not None]
        if quotas is None or not buckets or not coordinator.view.joined:
            return []
        ranking = rank_by_quota(buckets, await coordinator.totals.count(buckets))
        fullest = ranking[:NAMED_MAX]
        usages = await gather_results(
            quotas.measure_usage(use.bucket, warning_bytes(use.max_bytes)) for use in fullest
        )
        problems = [
            describe_quota(use.bucket, used_bytes, is_exact=is_exact)
            for use, (used_bytes, is_exact) in zip(fullest, usages, strict=True)
            if used_bytes >= warning_bytes(use.max_bytes)
        ]
        count = sum(use.used_bytes >= warning_bytes(use.max_bytes) for use in ranking[NAMED_MAX:])
        return [*problems, describe_further_quotas(count)] if count else problems
