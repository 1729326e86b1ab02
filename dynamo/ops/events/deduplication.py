"""Deduplicates notices that several processes of one host report."""

import re

from dynamo.api.limits import NOTICES_MAX
from dynamo.common.bounds import BoundedMap
from dynamo.kernel.events import DEDUPLICATION_S, NoticeReport
from dynamo.kernel.hosts import host_of

_QUANTITY = re.compile(r"[\d.,]+ (s|min|hours?|days?|bytes?|[kMGT]B)\b")


class NoticeDeduplicator:
    """Recognizes a notice that another process of the same host has just reported."""

    def __init__(self) -> None:
        self._reported = BoundedMap[tuple[str, str], tuple[float, set[str]]](NOTICES_MAX)
        """Maps (host, normalized text) to the time of the first report and its reporters."""

    def check_duplicate(self, reporter: str, report: NoticeReport) -> bool:
        """Record a report, and return True if it is a duplicate."""
        key = host_of(reporter), strip_quantities(report.text)
        first_reported_at, reporters = self._reported.get(key, (report.at, {reporter}))
        # A bucket may be recreated through another process, which is a distinct event.
        is_distinct = reporter in reporters or report.kind.startswith("bucket_")
        if is_distinct or abs(report.at - first_reported_at) > DEDUPLICATION_S:
            self._reported[key] = report.at, {reporter}
            return False
        reporters.add(reporter)
        return True


def strip_quantities(text: str) -> str:
    """Strip durations and sizes from a notice, since they differ between processes."""
    return _QUANTITY.sub("", text)
