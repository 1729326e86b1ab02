"""Counts and logs the parts of requests that are accepted, but have no effect."""

from math import inf
from typing import Literal, get_args

from twisted.internet.interfaces import IReactorTime

from dynamo.common.bounds import BoundedMap
from dynamo.log import make_logger

OptionKind = Literal["parameter", "header", "element", "field"]

NAME_CHARS_MAX = 64
NAMES_MAX = 1000
"""The number of logged names that are remembered."""

LINES_MAX = 100
"""The number of names that are logged in `PERIOD_S`. Others are logged when they occur again."""
PERIOD_S = 3600.0

log = make_logger()


class IgnoredOptionCounter:
    """Counts each ignored option, and logs its name once. Values may be secret, and are not logged.

    Clients choose the names, so these are not used as metric labels.
    """

    def __init__(self, clock: IReactorTime) -> None:
        self._clock = clock
        self._logged = BoundedMap[tuple[str, str], bool](NAMES_MAX)
        self._period_end = -inf
        self._lines_left = 0
        self.counts: dict[str, int] = dict.fromkeys(get_args(OptionKind), 0)

    def record(self, kind: OptionKind, name: str, operation: str) -> None:
        self.counts[kind] += 1
        name = name[:NAME_CHARS_MAX]
        is_cache_buster = name[:1].isdigit()
        if is_cache_buster or self._logged.touch((kind, name)) or not self._claim_log_line():
            return
        self._logged[kind, name] = True
        log.info(
            "Ignored the unknown {kind} {name!r} in {operation}. Check that the client does not "
            "rely on it. Further occurrences are counted in dynamo_ignored_options_total.",
            kind=kind,
            name=name,
            operation=operation,
        )

    def _claim_log_line(self) -> bool:
        now = self._clock.seconds()
        if now >= self._period_end:
            self._period_end = now + PERIOD_S
            self._lines_left = LINES_MAX
        self._lines_left -= 1
        return self._lines_left >= 0
