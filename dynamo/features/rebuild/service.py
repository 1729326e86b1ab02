"""Evicts the nodes and disks that the rule allows, and reports what is pending.

Each host's primary process counts downtimes and votes. The first by name that finds a unit due asks
the others, and proposes the ring change.
"""

from collections.abc import Collection, Iterator
from functools import partial
from math import inf

from dynamo.api.model import Liveness
from dynamo.common.bounds import backoff
from dynamo.errors import DynamoError
from dynamo.features.audit.recorder import AuditLog
from dynamo.features.erasure_coding.forecasts import CodeForecaster
from dynamo.features.rebuild.entries import read_eviction_history, read_pause, store_evictions
from dynamo.features.rebuild.inquiry import EvictionPoller, observe_outage
from dynamo.features.rebuild.messages import EvictionPoll, EvictionPollReply
from dynamo.features.rebuild.readmission import ReadmissionService
from dynamo.features.rebuild.rules import reports
from dynamo.features.rebuild.rules.decision import Outage, describe_single_replicas, wait_reason
from dynamo.features.rebuild.rules.downtime import STAGGER_S, DowntimeTracker, PauseTimer
from dynamo.features.rebuild.rules.reports import AUTHOR
from dynamo.kernel.assembly.kernel import Kernel
from dynamo.kernel.hosts import host_of, is_first
from dynamo.kernel.ring.layout.layout import Layout
from dynamo.ops.cluster.roster import list_absent_evicted, list_rejecting_hosts
from dynamo.ops.problems.rules.snapshot import Problem
from dynamo.runtime.repeater import Repeater

TICK_S = 1.0
RETRY_MAX_S = 30.0
FOLLOW_S = 3 * RETRY_MAX_S
"""How long a host leaves the attempts to an earlier one, after that one's last poll."""

PROPOSE_TIMEOUT_S = 5.0


class AutomaticRebuild:
    """Implements `ProblemSource`."""

    def __init__(self, kernel: Kernel, forecasts: CodeForecaster, audit: AuditLog) -> None:
        self._kernel = kernel
        self._view = kernel.cluster.view
        self._clock = kernel.env.reactor
        self._audit = audit
        self._collector = EvictionPoller(kernel, forecasts)
        self._readmission = ReadmissionService(kernel, forecasts, audit)
        after_s = kernel.settings.repair.rebuild_after
        self._is_enabled = after_s is not None
        self._downtimes = DowntimeTracker(after_s or inf)
        self._pause = PauseTimer()
        self._timer = Repeater(self._clock, self._tick)
        self._evicted_members = _list_evicted(self._view.layout)
        self._wait_reason = ""
        """Why the last attempt, here or on the leading host, did not evict the due units."""
        self._attempts = 0
        self._retry_at = 0.0
        self._leader = ("", 0.0)
        """An earlier host that makes the attempts, and the time of its last poll."""
        kernel.replica.local.handlers[EvictionPoll] = self._handle_poll

    def start(self) -> None:
        self._view.watch_ring(self._announce_layout_changes)
        self._readmission.start()
        if self._is_enabled and is_first(self._view.name):
            self._view.watch_members(self._on_liveness_changed)
            self._timer.wake(TICK_S)

    def stop(self) -> None:
        self._timer.stop()
        self._readmission.stop()

    def problems(self) -> Iterator[Problem]:
        view = self._view
        if not view.joined:
            return
        yield from self._readmission.problems()
        if hosts := set(list_absent_evicted(view)).difference(list_rejecting_hosts(view)):
            yield reports.describe_evicted(sorted(hosts))
        if pause_s := self._read_pause_s():
            yield reports.describe_pause(pause_s)
        if not is_first(view.name) and self._is_enabled:
            return  # The primary process has the timers.
        outage = observe_outage(view)
        if not (units := outage.list_down_units()):
            if self._is_enabled and 1 in outage.copy_counts and len(view.layout.hosts) > 1:
                yield reports.describe_obstacle(describe_single_replicas(outage))
            return
        countdown_s = min(map(self._downtimes.seconds_left, units))
        # The layout may have changed since the last tick.
        units = tuple(unit for unit in self._downtimes.list_due() if unit in units) or units
        reason = wait_reason(outage, units) or self._wait_reason
        if not self._is_enabled:
            if not reason:
                yield reports.suggest_eviction(units)
        elif reason:
            yield reports.describe_wait(units, reason)
        else:
            yield reports.describe_countdown(units, max(countdown_s, pause_s))

    async def _tick(self) -> float:
        view = self._view
        outage = observe_outage(view)
        timed_units = outage.list_timed_units() if view.joined else ()
        self._downtimes.observe(timed_units, self._clock.seconds())
        self._downtimes.history = read_eviction_history(self._kernel.coordinator)
        units = self._list_due_units()
        if not units or view.layout.is_evicted(view.name) or wait_reason(outage, units):
            self._wait_reason = ""
            self._attempts = 0
        elif self._is_leading():
            reason = await self._attempt_eviction(outage, units)
            # The first attempt often comes a moment before the other hosts agree.
            self._wait_reason = reason if self._attempts else ""
            self._attempts += 1
            self._retry_at = self._clock.seconds() + backoff(self._attempts, TICK_S, RETRY_MAX_S)
        return TICK_S

    def _list_due_units(self) -> tuple[str, ...]:
        return () if self._read_pause_s() else self._downtimes.list_due()

    def _read_pause_s(self) -> float:
        """Return the seconds for which automatic rebuilds remain paused, or 0."""
        coordinator = self._kernel.coordinator
        pause = read_pause(coordinator)
        # Until this node has joined, the other members have not corrected its clock.
        if not (pause.until_ms and self._view.joined):
            return 0.0
        return self._pause.seconds_left(pause, coordinator.wall_ms(), self._clock.seconds())

    def _is_leading(self) -> bool:
        """Return True if it is this host's turn to attempt the eviction."""
        view = self._view
        now = self._clock.seconds()
        leader, polled_at = self._leader
        if view.is_healthy(leader) and now < polled_at + FOLLOW_S:
            return False
        rank = sum(host < view.name and view.is_healthy(host) for host in view.layout.hosts)
        is_due = bool(self._downtimes.list_due(rank * STAGGER_S))
        return is_due and (not self._attempts or now >= self._retry_at)

    def _handle_poll(self, poll: EvictionPoll) -> EvictionPollReply:
        if poll.sender < self._view.name:
            self._leader = (poll.sender, self._clock.seconds())
            self._wait_reason = poll.reason if self._is_enabled else ""
        return EvictionPollReply(self._list_due_units())

    async def _attempt_eviction(self, outage: Outage, units: tuple[str, ...]) -> str:
        """Evict `units` if the rule allows it. Otherwise return why not."""
        try:
            findings = await self._collector.collect(outage, units, self._wait_reason)
            if reason := wait_reason(outage, units, findings):
                return reason
            evict = partial(self._evict_unless_changed, outage, units)
            if evict(self._view.layout) is None:
                return ""
            layout = await self._view.layouts.propose(evict, PROPOSE_TIMEOUT_S)
            if layout == outage.layout.evict(units):
                for unit in units:
                    self._audit.record_automatic_change(AUTHOR, "Eviction", unit)
                await store_evictions(self._kernel.coordinator, units)
        except DynamoError as error:
            return str(error)
        return ""

    def _evict_unless_changed(
        self, outage: Outage, units: Collection[str], base: Layout
    ) -> Layout | None:
        """Return the next layout, or None if the findings may be outdated."""
        is_unchanged = base == outage.layout and observe_outage(self._view) == outage
        is_paused = self._read_pause_s() > 0
        return base.evict(units) if is_unchanged and not is_paused else None

    def _on_liveness_changed(self, name: str, liveness: Liveness) -> None:
        """Give a host that has started the whole time again, to open its disks."""
        if is_first(name) and liveness == "alive":
            self._downtimes.reset(name)

    def _announce_layout_changes(self) -> None:
        """Announce the evictions and returns in a new layout."""
        layout = self._view.layout
        previously_evicted = self._evicted_members
        self._evicted_members = _list_evicted(layout)
        if self._evicted_members == previously_evicted:
            return
        notify = self._kernel.env.journal.publish
        for unit in reports.group_into_units(self._evicted_members - previously_evicted):
            notify(reports.make_eviction_notice(unit))
        returned_members = (previously_evicted - self._evicted_members).intersection(
            m.name for m in layout.next_members
        )
        for unit in reports.group_into_units(returned_members):
            notify(reports.make_return_notice(unit))
            if host_of(unit) == self._view.name:
                self._audit.record_automatic_change(AUTHOR, "Readmission", unit)


def _list_evicted(layout: Layout) -> frozenset[str]:
    return frozenset(member.name for member in layout.evicted)
