"""Tracks the hints that other members are delivering to this node.

While a large backlog shrinks, this node declines anti-entropy, the comparisons of redundancy
surveys, and purge rounds. They would find key by key what the hints already say, at several times
the cost of delivering them. Declining only postpones work, so a wrong count costs only time.
"""

from math import inf
from typing import Protocol

import attrs
from twisted.internet.interfaces import IReactorTime

HINTS_MIN = 256
"""The number of hints that make a backlog."""

STALL_S = 30.0
"""Seconds without progress after which nothing waits for the backlog. Handoff may be paused, or its
hints undeliverable."""


class HintReports(Protocol):
    """Implemented by `dynamo.kernel.membership.peer_table.PeerTable`."""

    def count_incoming_hints(self) -> dict[str, int]:
        """Return the hints for this node by running holder, and 0 for one that has yet to tell."""


@attrs.define(eq=False, repr=False)
class IncomingBacklog:
    reports: HintReports
    _clock: IReactorTime
    _lowest_counts: dict[str, int] = attrs.field(factory=dict, init=False)
    _shrunk_at: float = attrs.field(default=-inf, init=False)

    def is_unknown(self) -> bool:
        """Return True if a member has yet to report its hints, as after this node's return."""
        return 0 in self.reports.count_incoming_hints().values()

    def check_shrinking(self) -> bool:
        """Return True if there is a backlog, and it is new or has recently reached a new low."""
        counts = self.reports.count_incoming_hints()
        if sum(counts.values()) < HINTS_MIN:
            self._lowest_counts.clear()
            return False
        now = self._clock.seconds()
        for holder, count in counts.items():
            if 0 < count < self._lowest_counts.get(holder, inf):
                self._lowest_counts[holder] = count
                self._shrunk_at = now
        return now - self._shrunk_at < STALL_S
