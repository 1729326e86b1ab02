"""Decides when a proposer yields to others, and for how long. Safety does not depend on it."""

from random import Random

import attrs

from dynamo.common.bounds import backoff
from dynamo.kernel.model.formats.proposals import Proposal
from dynamo.kernel.model.record import Record

ROUND_MIN_S = 0.004
ROUND_MAX_S = 0.1
"""Bounds of the backoff's unit. A round that a stalled owner has delayed must not inflate it."""

PAUSE_MAX_S = 1.0

PAUSE_SHARE_MAX = 0.125
"""The largest share of a request's remaining time that one pause takes."""


@attrs.define
class ContentionTracker:
    """The conflicts of one request with other proposers."""

    _longest_round_s: float
    """Begins as the duration of a complete round, which a rival needs in order to finish."""

    _losses: int = 0
    _yielded_to: int = 0
    """The ballot of the last open proposal that was left to its proposer."""

    def yield_to(self, proposal: Proposal, record: Record) -> bool:
        """Return True if an open proposal is left to its proposer, which happens once per ballot.

        Completing a proposal reopens it under a higher ballot, so two proposers could complete the
        same one in turn forever. A proposer therefore yields if `record` is already as recent.
        """
        is_new = proposal.record.newest_stamp() > record.newest_stamp()
        if is_new or proposal.ballot == self._yielded_to:
            return False
        self._yielded_to = proposal.ballot
        return True

    def next_backoff_s(self, rng: Random, round_s: float, remaining_s: float) -> float:
        """Count a lost round, and return the randomized exponential backoff.

        Its unit is the duration of a round, so that it also suits slow disks and distant sites.
        """
        self._losses += 1
        self._longest_round_s = max(self._longest_round_s, round_s, ROUND_MIN_S)
        unit_s = min(self._longest_round_s, ROUND_MAX_S)
        limit_s = min(PAUSE_MAX_S, remaining_s * PAUSE_SHARE_MAX)
        longest_s = max(backoff(self._losses + 1, unit_s, limit_s), ROUND_MIN_S)
        return rng.uniform(longest_s / 4, longest_s)
