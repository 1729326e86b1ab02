"""Generates Paxos ballots and tracks promises.

An owner promises each ballot only once per key. Two proposers with the same ballot therefore cannot
both get a majority, so ballots need no node id.
"""

from collections import OrderedDict

import attrs

from dynamo.features.conditional_writes.rules.proposals import BALLOT_STEP
from dynamo.kernel.model.hybrid_clock import LOGICAL_BITS
from dynamo.kernel.model.record import RecordId

KEYS_MAX = 10_000
"""Maximum keys with individually tracked promises. Evicting one raises the floor for all keys."""

BALLOT_MARGIN = 10_000 << LOGICAL_BITS
"""Safety margin added to the upper bound on promised ballots: ten seconds, in ballot units."""


@attrs.define
class BallotClock:
    """Generates clock-based ballots, so that later attempts nearly always have higher ones.

    After seeing a ballot from a faster clock, it keeps that offset.
    """

    _last_ballot: int = 0
    _clock_offset: int = 0

    def next(self, wall_ms: int) -> int:
        """Return a ballot higher than any generated or observed so far."""
        min_ballot = max((wall_ms << LOGICAL_BITS) + self._clock_offset, self._last_ballot + 1)
        self._last_ballot = min_ballot + -min_ballot % BALLOT_STEP
        return self._last_ballot

    def observe(self, wall_ms: int, ballot: int) -> None:
        """Advance past another proposer's ballot."""
        self._last_ballot = max(self._last_ballot, ballot)
        self._clock_offset = max(self._clock_offset, ballot - (wall_ms << LOGICAL_BITS))


@attrs.define
class PromiseTable:
    """The highest ballot that an owner has promised for each key. It never decreases."""

    floor: int = 0
    """A ballot that counts as promised for all keys."""

    highest: int = 0
    """The highest ballot that was promised for any key."""

    _by_key: OrderedDict[RecordId, int] = attrs.field(factory=OrderedDict)
    """The ballots by bucket id and key, in the order of their last change."""

    def ballot_for(self, record_id: RecordId) -> int:
        """Return the ballot that is promised for a key."""
        return max(self.floor, self._by_key.get(record_id, 0))

    def promise(self, record_id: RecordId, ballot: int) -> None:
        """Reject lower ballots for this key from now on."""
        self._by_key[record_id] = max(ballot, self._by_key.pop(record_id, 0))
        self.highest = max(self.highest, ballot)
        if len(self._by_key) > KEYS_MAX:
            self.promise_all(self._by_key.popitem(last=False)[1])

    def promise_all(self, ballot: int) -> None:
        """Reject lower ballots for all keys from now on."""
        self.floor = max(self.floor, ballot)
        self.highest = max(self.highest, ballot)
