"""Merges the notices of all nodes into this node's event log.

The log is in memory. After a restart it contains only what other nodes still report.
"""

from collections.abc import Iterable
from functools import partial

import msgspec
from twisted.internet.interfaces import IReactorTime

from dynamo.api.events import NoticeJson
from dynamo.kernel.events import NoticeReport, sole_replicas_lost
from dynamo.kernel.hosts import hosts_of
from dynamo.kernel.membership.membership import Membership
from dynamo.kernel.ring.layout.layout import Layout
from dynamo.kernel.wire.node_info import NodeInfo
from dynamo.ops.cluster.host_status import host_statuses
from dynamo.ops.events.deduplication import NoticeDeduplicator
from dynamo.ops.events.event_log import EventLog
from dynamo.ops.events.ring_notices import RingChangeNotifier
from dynamo.text.timestamps import timestamp


class ClusterNoticeCollector:
    """Collects the notices of all nodes and of ring changes in the local event log."""

    def __init__(self, view: Membership, clock: IReactorTime) -> None:
        self.events = EventLog()
        self._view = view
        self._clock = clock
        self._last_received: dict[str, tuple[str, int]] = {}
        """The boot id and sequence number of the last report received from each member."""
        self._deduplicator = NoticeDeduplicator()
        self._ring_notices = RingChangeNotifier(view.identity.journal.publish, view.layout)
        view.identity.journal.watchers.append(partial(self._add_notice, view.name))
        view.watch_ring(self._emit_ring_notices)

    async def fetch_all(self) -> None:
        """Fetch the latest notices from all members."""
        await self._view.refresh()
        self.receive(self._view.peers.hello_responses())

    def receive(self, infos: Iterable[NodeInfo]) -> None:
        """Add the notices that peers have reported since the last call to the event log."""
        for info in infos:
            boot, number = self._last_received.get(info.name, ("", 0))
            for report in info.happened:
                if boot != info.boot or report.number > number:
                    self._add_notice(info.name, report)
            if info.happened:
                self._last_received[info.name] = (info.boot, info.happened[-1].number)

    def _add_notice(self, reporter: str, report: NoticeReport) -> None:
        if self._deduplicator.check_duplicate(reporter, report):
            return
        notice_json = NoticeJson(
            timestamp(int(report.at * 1000)), report.node, report.kind, report.text
        )
        self.events.add_notice("happened", msgspec.json.encode(notice_json), report.at)

    def _emit_ring_notices(self) -> None:
        view = self._view
        ring = self._view.ring
        if view.layout is self._ring_notices.layout:
            return
        partition_count = ring.partitions_owned(view.name) if ring.has_member(view.name) else 0
        replica_bytes = (
            view.identity.records.totals()[1] / partition_count if partition_count else 0.0
        )
        dead_hosts = [
            m.name for m in host_statuses(view.members()) if m.liveness in ("dead", "left")
        ]
        rings = ring, view.second_ring
        old_layout = self._ring_notices.layout
        self._ring_notices.follow(
            view.layout, self._clock.seconds(), rings, replica_bytes, dead_hosts
        )
        self._report_lost_files(old_layout)

    def _report_lost_files(self, old_layout: Layout) -> None:
        """Warn of the files that only a member had which has left the ring while down."""
        view = self._view
        lost_members = [
            name
            for name in {*old_layout.removed, *view.layout.removed}
            if old_layout.in_ring(name) and not (view.layout.in_ring(name) or view.is_healthy(name))
        ]
        for host in sorted(hosts_of(lost_members)):
            if names := view.identity.buckets.list_unreplicated(len(old_layout.hosts)):
                view.identity.journal.publish(sole_replicas_lost(host, names, is_removed=True))
