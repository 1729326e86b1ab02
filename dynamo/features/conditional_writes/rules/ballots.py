"""The ballots of conditional writes: those that a node tries, and those that an owner has promised.

A ballot is a number. An owner promises each number only once for a key. So two nodes that try the
same one cannot both get a majority, and ballots need not name their node.
"""

from __future__ import annotations

from collections import OrderedDict

import attrs

from dynamo.features.conditional_writes.rules.proposals import BALLOT_STEP
from dynamo.kernel.model.hybrid_clock import LOGICAL_BITS
from dynamo.kernel.model.record import RecordId

KEYS_MAX = 10_000
"""Keys whose promises an owner remembers one by one."""

AHEAD = 10_000 << LOGICAL_BITS
"""The distance by which ballots rise in ten seconds."""


@attrs.define
class BallotClock:
    """The source of a node's ballots.

    They rise with the time, so that a later attempt nearly always has a higher one. If another node
    is ahead, this clock stays ahead by as much.
    """

    _last: int = 0
    _lead: int = 0

    def next(self, wall_ms: int) -> int:
        """Return a ballot above all that this clock has given or seen."""
        least = max((wall_ms << LOGICAL_BITS) + self._lead, self._last + 1)
        self._last = least + -least % BALLOT_STEP
        return self._last

    def observe(self, wall_ms: int, ballot: int) -> None:
        """Note a ballot that an owner has promised to somebody else."""
        self._last = max(self._last, ballot)
        self._lead = max(self._lead, ballot - (wall_ms << LOGICAL_BITS))


@attrs.define
class Promises:
    """The highest ballot that an owner has promised for each key. It never falls."""

    floor: int = 0
    """A ballot that counts as promised for all keys."""

    highest: int = 0
    """The highest ballot that was promised for any key."""

    _by_key: OrderedDict[RecordId, int] = attrs.field(factory=OrderedDict)
    """The ballots by bucket id and key, in the order of their last change."""

    def of(self, record_id: RecordId) -> int:
        """Return the ballot that is promised for a key."""
        return max(self.floor, self._by_key.get(record_id, 0))

    def promise(self, record_id: RecordId, ballot: int) -> None:
        """Refuse lower ballots for a key from now on."""
        self._by_key[record_id] = max(ballot, self._by_key.pop(record_id, 0))
        self.highest = max(self.highest, ballot)
        if len(self._by_key) > KEYS_MAX:
            self.promise_all(self._by_key.popitem(last=False)[1])

    def promise_all(self, ballot: int) -> None:
        """Refuse lower ballots for all keys from now on."""
        self.floor, self.highest = max(self.floor, ballot), max(self.highest, ballot)
