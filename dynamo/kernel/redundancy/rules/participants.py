"""Counts the failures that the quorums of one partition tolerate.

A member that is down gets a fallback. An *impaired* one is up, but is not ready, has a full or
failing disk, or does not answer. It keeps its place among the N targets of an upload or a listing,
so it costs a sloppy quorum more than a member that is down.
"""

from collections.abc import Sequence
from enum import IntEnum
from typing import NamedTuple

from dynamo.kernel.coordinator.quorum_options import QuorumOptions
from dynamo.kernel.quorum.counting import majority
from dynamo.kernel.redundancy.rules.failure_domains import INDEPENDENT, count_spare_domains
from dynamo.kernel.ring.preference_list import covering_nodes


class Impairment(IntEnum):
    NONE = 0

    UNRELIABLE = 1
    """Requests to the member may fail."""

    UNWRITABLE = 2
    """Reads may fail, and writes are known to."""


class Participant(NamedTuple):
    """A member that is up."""

    impairment: Impairment = Impairment.NONE
    domain: int = INDEPENDENT

    is_stalled: bool = False
    """True for an owner that recovers data from an owner that is down."""


class Participants(NamedTuple):
    """The members of a partition that can take part in a request.

    A spare is negative only if requests are known to fail. It is 0 if they need an unreliable
    member.
    """

    n: int
    """The number of owners, including those that are down."""

    owners: tuple[Participant, ...]

    fallbacks: tuple[Participant, ...]
    """The first `n`, in order of preference."""

    @property
    def complete_owners(self) -> list[Participant]:
        return [owner for owner in self.owners if not owner.is_stalled]

    def spare_for_read(self, quorum: QuorumOptions) -> int:
        # Fallbacks can form a sloppy quorum, but they lack the files.
        return min(self.spare_for_responses(quorum), self._count_spare(self.complete_owners, 1))

    def spare_for_responses(self, quorum: QuorumOptions) -> int:
        candidates = self.complete_owners if quorum.strict else self.owners + self.fallbacks
        return self._count_spare(candidates, min(quorum.r, self.n))

    def spare_for_write(self, quorum: QuorumOptions) -> int:
        candidates = self.owners if quorum.strict else self.owners + self.fallbacks
        needed = min(quorum.w, self.n)
        targets = candidates[: self.n]
        if sum(target.impairment is not Impairment.UNWRITABLE for target in targets) < needed:
            return -1
        return self._count_spare(candidates, needed)

    def spare_for_majority(self) -> int:
        return self.spare_for_owners(majority(self.n))

    def spare_for_owners(self, needed: int) -> int:
        return self._count_spare(self.owners, needed)

    def is_covered(self, quorum: QuorumOptions) -> bool:
        """Return True if a listing finds enough members that are up."""
        ranking = [str(position) for position in range(self.n + len(self.fallbacks))]
        live_members = ranking[self.n - len(self.owners) :]
        nodes = covering_nodes(
            [ranking], quorum.listing_n, quorum.r, live_members.__contains__, quorum.strict, ""
        )
        return nodes is not None

    def _count_spare(self, candidates: Sequence[Participant], needed: int) -> int:
        """Return how many failures leave `needed` reliable members among the first `n`."""
        if len(candidates) < needed:
            return -1
        domains: list[int] = []
        for position, candidate in enumerate(candidates):
            impaired_count = position - len(domains)
            if not candidate.impairment and impaired_count <= self.n - needed:
                domains.append(candidate.domain)
        return max(count_spare_domains(len(domains) - needed, domains), 0)
