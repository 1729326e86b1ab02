"""The time between a suspicion and the verdict "dead" (Lifeguard §IV-B, LHA-Suspicion).

A suspicion starts with a long time-out. Each independent confirmation shortens it, on a
logarithmic scale, down to a short one. A member that is itself slow or cut off hears no
confirmations, so it gives the suspect the most time to refute. If several members suspect the same
one, it is unlikely that the fault is theirs.

The members of one host share its faults. So they count as one here, also in the size of a cluster.
"""

from __future__ import annotations

import math

import attrs

from dynamo.kernel.gossip.swim.settings import GossipSettings
from dynamo.kernel.hosts import host_of


def timeout(low: float, high: float, confirmed: int, needed: int) -> float:
    """Return the length in seconds of a suspicion that `confirmed` members share besides the first
    accuser."""
    if needed < 1:
        return low
    fraction = math.log(confirmed + 1) / math.log(needed + 1)
    return max(low, high - (high - low) * fraction)


def bounds(settings: GossipSettings, members: int) -> tuple[float, float]:
    """Return the shortest and the longest time-out in seconds, in a cluster of `members`."""
    # In a larger cluster, news takes longer to reach all members.
    scale = max(1.0, math.log10(max(1, members)))
    low = settings.suspicion_multiplier * scale * settings.probe_interval
    return low, low * (settings.suspicion_max_multiplier if settings.lifeguard else 1.0)


def needed(settings: GossipSettings, members: int) -> int:
    """Return the number of confirmations that shorten the time-out to its minimum.

    The result is 0 if the cluster has too few members to confirm that often. Then every time-out
    is the shortest, because it would be useless to wait for more confirmations.
    """
    if not settings.lifeguard or members - 2 < settings.confirmations:
        return 0
    return settings.confirmations


@attrs.define
class Suspicion:
    """A running suspicion against one member."""

    start: float
    """Time at which the suspicion began, in seconds."""
    low: float
    """The shortest time-out in seconds."""
    high: float
    """The longest time-out in seconds."""
    needed: int
    """Number of confirmations that shorten the time-out to `low`."""
    accuser: str
    """Name of the member that suspected first."""
    confirmers: set[str] = attrs.field(factory=set)
    """Names of the other hosts that share the suspicion."""
    refused: bool = False
    """True if the suspect's port refused a connection from this node."""

    def confirm(self, source: str) -> bool:
        """Count another accuser. Return False if that changes nothing, because the accuser was
        counted before or there are enough confirmations."""
        full = len(self.confirmers) >= self.needed
        host = host_of(source)
        if full or host == host_of(self.accuser) or host in self.confirmers:
            return False
        self.confirmers.add(host)
        return True

    def mark_refused(self, share: float) -> None:
        """Shorten the time-out to a `share`, because nothing listens at the suspect's address.

        A process that is slow, paused or cut off does not refuse connections. A process that
        restarts refutes the suspicion by a higher incarnation anyway. So the suspect needs less
        time.
        """
        if not self.refused:
            self.refused = True
            self.low *= share

    @property
    def ends_at(self) -> float:
        """Time at which the suspect is declared dead, unless it refutes the suspicion."""
        return self.start + timeout(self.low, self.high, len(self.confirmers), self.needed)

    def shift(self, seconds: float) -> None:
        """Extend the suspicion by the time in which this process did not run."""
        self.start += seconds


def suspect(settings: GossipSettings, now: float, members: int, accuser: str) -> Suspicion:
    """Return a suspicion that begins now, in a cluster of `members`."""
    low, high = bounds(settings, members)
    return Suspicion(now, low, high, needed(settings, members), accuser)
