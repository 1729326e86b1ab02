"""The journal of a node: what happened, for its log and for the other nodes.

Every node sees for itself that a member dies or that the ring changes. But only one node knows, for
example, that it has repaired a damaged copy. It reports that to the others with its `NodeInfo`, so
that a client of any node can hear of it (`dynamo.ops.events.cluster_notices`).
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable

from dynamo.kernel.events import TOGETHER_S, Notice, NoticeReport
from dynamo.log import make_logger

REPORTS_MAX = 10
"""Notices that a node reports to the others at the same time."""

REPORTED_S = 3600.0
"""Seconds for which a notice is reported."""

log = make_logger()
_LEVELS = {"error": log.error, "warn": log.warn, "info": log.info}


class Journal:
    """Writes notices to the log. `wall_clock()` returns seconds since the epoch."""

    def __init__(self, wall_clock: Callable[[], float]) -> None:
        self._wall_clock = wall_clock
        self._reports: deque[NoticeReport] = deque(maxlen=REPORTS_MAX)
        self._reported = 0
        self.watchers: list[Callable[[NoticeReport], None]] = []
        """They are called with each notice that is not only for the log."""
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
        for watcher in self.watchers:
            watcher(report)

    def reports(self) -> tuple[NoticeReport, ...]:
        """Return what the other nodes cannot know by themselves."""
        since = self._wall_clock() - REPORTED_S
        return tuple(report for report in self._reports if report.at > since)
