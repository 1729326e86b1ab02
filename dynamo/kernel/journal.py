"""A node's event journal, which feeds its log and its peers.

Events that only this node can observe, such as the repair of a corrupt replica, are published in
its `NodeInfo`, so that clients of any node see them (`dynamo.ops.events.cluster_notices`).
"""

from collections import deque
from collections.abc import Callable

from dynamo.kernel.events import DEDUPLICATION_S, Notice, NoticeReport
from dynamo.log import make_logger

REPORTS_MAX = 10
"""Maximum number of recent events published to peers."""

REPORTED_S = 3600.0
"""Seconds for which an event stays published to peers."""

log = make_logger()
_LEVELS = {"error": log.error, "warn": log.warn, "info": log.info}


class EventJournal:
    """Logs cluster events and publishes them to watchers and peers."""

    def __init__(self, wall_clock: Callable[[], float]) -> None:
        self._wall_clock = wall_clock
        self._reports: deque[NoticeReport] = deque(maxlen=REPORTS_MAX)
        self._report_count = 0
        self.watchers: list[Callable[[NoticeReport], None]] = []
        """Callbacks for every event that is not log-only."""
        self.has_processes = False
        """True if a host of the cluster has several processes."""

    def publish(self, notice: Notice) -> None:
        """Log an event and, unless it is log-only or a duplicate, publish it."""
        cause = f" ({notice.cause})" if notice.cause else ""
        _LEVELS[notice.level]("{text}{cause}", text=notice.text, cause=cause)
        if notice.quiet:
            return
        now = self._wall_clock()
        summary = notice.summary if self.has_processes else ""
        if any(
            old_report.text == summary and now - old_report.at < DEDUPLICATION_S
            for old_report in self._reports
        ):
            return
        self._report_count += notice.own
        message = summary or notice.text
        report = NoticeReport(self._report_count, now, notice.kind, notice.node, message)
        if notice.own:
            self._reports.append(report)
        for watcher in self.watchers:
            watcher(report)

    def reports(self) -> tuple[NoticeReport, ...]:
        """Return the recent events that peers cannot observe themselves."""
        cutoff = self._wall_clock() - REPORTED_S
        return tuple(report for report in self._reports if report.at > cutoff)
