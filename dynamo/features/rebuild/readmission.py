"""Lets evicted members rejoin once their share fits, and reports why they wait.

Each host's primary process decides for its own members. The other processes ask it for the reason.
This does not depend on `repair.rebuild_after`, which may have been unset since the eviction.
"""

from collections.abc import Iterator
from functools import partial

from dynamo.errors import DynamoError
from dynamo.features.audit.recorder import AuditLog
from dynamo.features.erasure_coding.forecasts import CodeForecaster
from dynamo.features.rebuild.entries import read_withdrawals
from dynamo.features.rebuild.inquiry import forecast_return, observe_outage
from dynamo.features.rebuild.messages import ReadmissionRead, ReadmissionReply
from dynamo.features.rebuild.rules import reports
from dynamo.features.rebuild.rules.fit import exclude_members
from dynamo.features.rebuild.withdrawal import ReadmissionWatchdog
from dynamo.kernel.assembly.kernel import Kernel
from dynamo.kernel.hosts import hosts_of, is_first, members_by_host
from dynamo.kernel.membership.layout.host_processes import ReadmissionApproval
from dynamo.kernel.replica.fan_out import query_members
from dynamo.kernel.ring.layout.layout import Layout
from dynamo.kernel.ring.ring import RingMember
from dynamo.ops.capacity.store import usable_bytes
from dynamo.ops.problems.rules.snapshot import Problem
from dynamo.runtime.repeater import Repeater
from dynamo.text.phrases import format_names

TICK_S = 1.0
RECHECK_S = 5.0
"""The interval between two forecasts, and between two queries for their result."""

QUERY_TIMEOUT_S = 2.0

Selection = tuple[tuple[RingMember, ...], str]
"""The members that a host may have, and why it may not have the others."""


class ReadmissionService:
    def __init__(self, kernel: Kernel, forecasts: CodeForecaster, audit: AuditLog) -> None:
        self._kernel = kernel
        self._view = kernel.cluster.view
        self._clock = kernel.env.reactor
        self._forecasts = forecasts
        self._watchdog = ReadmissionWatchdog(kernel, audit)
        self._timer = Repeater(self._clock, self._tick)
        self._is_ticking = False
        self._wait_reason = ""
        self._reasons_by_host: dict[str, str] = {}
        self._recheck_at = 0.0
        kernel.replica.local.handlers[ReadmissionRead] = self._handle_read

    def start(self) -> None:
        self._view.watch_ring(self._wake_if_needed)
        self._wake_if_needed()

    def stop(self) -> None:
        self._timer.stop()

    def problems(self) -> Iterator[Problem]:
        for host, names in members_by_host(self._list_waiting()).items():
            reason = self._reasons_by_host.get(host, "")
            yield reports.describe_waiting(host, reports.group_into_units(names), reason)

    def _list_waiting(self) -> list[str]:
        return sorted(observe_outage(self._view).waiting) if self._view.layout.evicted else []

    def _handle_read(self, request: ReadmissionRead) -> ReadmissionReply:
        return ReadmissionReply(self._wait_reason or self._view.layouts.failure_reason)

    def _wake_if_needed(self) -> None:
        layout = self._view.layout
        if (layout.evicted or layout.returning) and not self._is_ticking:
            self._is_ticking = True
            self._timer.wake()

    async def _tick(self) -> float | None:
        layout = self._view.layout
        await self._watchdog.check()
        is_due = self._clock.seconds() >= self._recheck_at
        if is_first(self._view.name):
            await self._approve_own_members(is_due)
        if is_due:
            await self._query_reasons()
            self._recheck_at = self._clock.seconds() + RECHECK_S
        if layout.evicted or layout.returning or layout != self._view.layout:
            return TICK_S
        self._is_ticking = False
        self._reasons_by_host = {}
        return None

    async def _query_reasons(self) -> None:
        view = self._view
        names = self._list_waiting()
        for name in names:
            view.poll_member(name)  # Purge rounds need to know whether its disk works.
        hosts = hosts_of(names)
        request = ReadmissionRead()
        replies, errors = await query_members(view, self._clock, hosts, request, QUERY_TIMEOUT_S)
        self._reasons_by_host = {host: str(error) for host, error in errors.items()}
        self._reasons_by_host.update({host: reply.reason for host, reply in replies.items()})

    async def _approve_own_members(self, is_due: bool) -> None:
        view = self._view
        layout = view.layout
        processes = view.processes
        members = processes.own_members(layout) if view.joined else ()
        if not any(layout.is_evicted(member.name) for member in members):
            processes.approval = None
            self._wait_reason = ""
        elif is_due or not (processes.approval and processes.approval.is_for(layout, members)):
            try:
                approved_members, self._wait_reason = await self._select_members(layout, members)
            except DynamoError as error:
                approved_members = ()
                self._wait_reason = str(error)
            processes.approval = ReadmissionApproval(layout, members, approved_members)

    async def _select_members(self, layout: Layout, members: tuple[RingMember, ...]) -> Selection:
        view = self._view
        await view.refresh()
        outage = observe_outage(view)
        if not outage.has_majority:
            down_hosts = format_names(outage.down.intersection(layout.hosts))
            return (), f"A majority of the nodes must vote on that. Start {down_hosts}."
        names = [member.name for member in members if layout.is_evicted(member.name)]
        obstacles = {name: reason for name in names if (reason := self._find_obstacle(name))}
        members = exclude_members(members, obstacles)
        reason = next(iter(obstacles.values()), "")
        # A member whose eviction is pending still has its share, and only cancels the change.
        joiners = [m.name for m in members if not layout.in_ring(m.name)]
        if not joiners:
            return members, reason
        forecast = await forecast_return(view, self._forecasts, outage, joiners)
        selection = await self._kernel.env.in_thread(partial(forecast.select_members, members))
        return selection[0], reason or selection[1]

    def _find_obstacle(self, name: str) -> str:
        """Return what keeps an evicted member out, whatever the size of its share, or ""."""
        view = self._view
        if view.layout.in_ring(name) and view.layouts.missing_members():
            return ""  # Its rebuild cannot finish, so the cluster is better off with it.
        disk = next((member.disk for member in view.members() if member.name == name), None)
        if disk is not None and not usable_bytes(disk):
            return f"The disk of {name} is full. Free up space there, or enlarge the disk."
        if blocker := view.blocker(name):
            return f"{name} cannot take data, because {blocker}."
        coordinator = self._kernel.coordinator
        withdrawal = read_withdrawals(coordinator).units.get(name)
        if withdrawal and (wait_s := withdrawal.seconds_left(coordinator.wall_ms())):
            return reports.describe_withdrawal(withdrawal.cause, wait_s)
        return ""
