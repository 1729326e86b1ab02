"""The journal of a node: what happened, for its log and for `/v1/events`.

Every node sees for itself that a member dies or that the ring changes. But only one node knows, for
example, that it has repaired a damaged copy. It reports that to the others with its `NodeInfo`, so
that a client of any node can hear of it.

The journal is kept in memory. After a restart it has what the other nodes still report.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterable

import msgspec

from dynamo.kernel.events import TOGETHER_S, Notice, NoticeReport
from dynamo.kernel.hosts import index_of
from dynamo.kernel.membership.membership import Membership
from dynamo.kernel.wire.node_info import NodeInfo
from dynamo.log import make_logger
from dynamo.ops.cluster.host_status import host_statuses
from dynamo.ops.events.event_log import EventLog
from dynamo.ops.events.events_api import NoticeJson
from dynamo.ops.events.repeats import Repeats
from dynamo.ops.events.ring_notices import RingNotices
from dynamo.rest.object_response import timestamp

REPORTS_MAX = 10
"""Notices that a node reports to the others at the same time."""

REPORTED_S = 3600.0
"""Seconds for which a notice is reported."""

log = make_logger()
_LEVELS = {"error": log.error, "warn": log.warn, "info": log.info}


class Journal:
    """Writes notices to the log, and adds them to `events`, which clients get.

    `wall_clock()` returns seconds since the epoch.
    """

    def __init__(self, wall_clock: Callable[[], float]) -> None:
        self.events = EventLog()
        self._wall_clock = wall_clock
        self._reports: deque[NoticeReport] = deque(maxlen=REPORTS_MAX)
        self._reported = 0
        self._heard: dict[str, tuple[str, int]] = {}
        """By member, the run of its process and the number of its last report that was heard."""
        self._repeats = Repeats()
        self.me = ""
        """The name of this member."""
        self.has_processes = False
        """True if a host of the cluster has several processes."""

    def tell(self, notice: Notice) -> None:
        """Tell people that something happened."""
        cause = f" ({notice.cause})" if notice.cause else ""
        _LEVELS[notice.level]("{text}{cause}", text=notice.text, cause=cause)
        if notice.quiet:
            return
        now, summary = self._wall_clock(), notice.summary if self.has_processes else ""
        if any(told.text == summary and now - told.at < TOGETHER_S for told in self._reports):
            return
        self._reported += notice.own
        text = summary or notice.text
        report = NoticeReport(self._reported, now, notice.kind, notice.node, text)
        if notice.own:
            self._reports.append(report)
        self._add(self.me, report)

    def reports(self) -> tuple[NoticeReport, ...]:
        """Return what the other nodes cannot know by themselves."""
        since = self._wall_clock() - REPORTED_S
        return tuple(report for report in self._reports if report.at > since)

    def hear(self, infos: Iterable[NodeInfo]) -> None:
        """Add what other nodes have reported since the last call."""
        for info in infos:
            boot, number = self._heard.get(info.name, ("", 0))
            for report in info.happened:
                if boot != info.boot or report.number > number:
                    self._add(info.name, report)
            if info.happened:
                self._heard[info.name] = (info.boot, info.happened[-1].number)

    def _add(self, reporter: str, report: NoticeReport) -> None:
        if self._repeats.is_repeat(reporter, report):
            return
        told = NoticeJson(timestamp(int(report.at * 1000)), report.node, report.kind, report.text)
        self.events.add_notice("happened", msgspec.json.encode(told), report.at)


def follow_ring(
    view: Membership, journal: Journal, seconds: Callable[[], float], size: Callable[[], float]
) -> None:
    """Tell people the changes of the ring.

    `seconds()` is a monotonic clock. `size()` returns the bytes of all files on this node.
    """
    notices = RingNotices(journal.tell, view.layout)

    journal.me, journal.has_processes = view.name, _has_processes(view)

    def changed() -> None:
        if view.layout is notices.layout:
            return
        journal.has_processes = _has_processes(view)
        ring, me = view.ring, view.name
        owned = ring.partitions_owned(me) if ring.has_member(me) else 0
        dead = [m.name for m in host_statuses(view.members()) if m.liveness in ("dead", "left")]
        notices.follow(
            view.layout, seconds(), (ring, view.second_ring), size() / owned if owned else 0.0, dead
        )

    view.watch_ring(changed)


def _has_processes(view: Membership) -> bool:
    return any(map(index_of, view.layout.names()))
