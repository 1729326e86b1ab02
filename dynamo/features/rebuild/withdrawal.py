"""Evicts returning members again if they fill up or fail before they have joined.

The primary processes of the ring's hosts watch them, and propose in turn.
"""

from dynamo.errors import DynamoError
from dynamo.features.audit.recorder import AuditLog
from dynamo.features.rebuild.entries import read_withdrawals, store_withdrawals
from dynamo.features.rebuild.inquiry import observe_outage
from dynamo.features.rebuild.rules.downtime import STAGGER_S, DowntimeTracker
from dynamo.features.rebuild.rules.reports import AUTHOR
from dynamo.features.rebuild.rules.withdrawal import find_returning_unit, withdraw_units
from dynamo.kernel.assembly.kernel import Kernel
from dynamo.kernel.membership.layout.progress import DISK_BLOCKER
from dynamo.kernel.membership.layout.service import PROPOSE_TIMEOUT_S
from dynamo.kernel.rebalance.partition_pull import DISK_FULL_MESSAGE
from dynamo.kernel.ring.layout.layout import Layout
from dynamo.log import make_logger

GRACE_S = 10.0
"""How long a returning member may be down or blocked, as for a restart."""

FILLED = "a disk became full or failed"

log = make_logger()


class ReadmissionWatchdog:
    def __init__(self, kernel: Kernel, audit: AuditLog) -> None:
        self._kernel = kernel
        self._view = kernel.cluster.view
        self._audit = audit
        self._downtimes = DowntimeTracker(GRACE_S)
        self._filled: set[str] = set()
        """The members that have been full in this attempt. A failed copy frees its space again."""

    async def check(self) -> None:
        """Observe the returning members, and withdraw those that are due. Call periodically."""
        view = self._view
        layout = view.layout
        causes = self._find_causes() if view.joined and view.name in layout.hosts else {}
        self._downtimes.observe(causes, self._kernel.env.reactor.seconds())
        rank = sum(host < view.name and view.is_healthy(host) for host in layout.hosts)
        if units := self._downtimes.list_due(rank * STAGGER_S):
            try:
                await self._withdraw(layout, {unit: causes[unit] for unit in units})
            except DynamoError as error:
                log.debug("An attempt to rejoin could not be withdrawn yet: {why}", why=error)

    def _find_causes(self) -> dict[str, str]:
        """Return why each returning unit cannot join, as a clause."""
        view = self._view
        layout = view.layout
        self._filled.intersection_update(layout.returning)
        down_members = observe_outage(view).down if layout.returning else ()
        causes = {}
        for name in layout.returning:
            view.poll_member(name)
            if self._is_full(name):
                self._filled.add(name)
            cause = "it went down" if name in down_members else view.blocker(name)
            if cause := FILLED if name in self._filled else cause:
                causes[find_returning_unit(layout, name)] = cause
        return causes

    def _is_full(self, name: str) -> bool:
        peer = self._view.peers.by_name.get(name)
        if peer is None or peer.info is None or peer.info.layout != self._view.layout.version:
            return False
        report = peer.info.moved
        return report.is_paused or report.blocker == DISK_BLOCKER or DISK_FULL_MESSAGE in report.why

    async def _withdraw(self, layout: Layout, causes: dict[str, str]) -> None:
        """Store the wait for the next attempt first, or the units would rejoin at once."""
        coordinator = self._kernel.coordinator
        history = read_withdrawals(coordinator)
        for unit, cause in causes.items():
            history = history.add(unit, cause, coordinator.wall_ms())
        await store_withdrawals(coordinator, history)
        copies = self._kernel.storage.buckets.max_copies(self._view.ring.copies)
        successor = withdraw_units(layout, causes, copies)
        if self._view.layout != layout:
            return
        decided_layout = await self._view.layouts.propose(
            lambda base: successor if base == layout else None, PROPOSE_TIMEOUT_S
        )
        for unit in causes if decided_layout == successor else ():
            self._audit.record_automatic_change(AUTHOR, "Eviction", unit)
