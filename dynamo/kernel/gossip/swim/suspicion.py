"""The timeout from suspect to dead (Lifeguard §IV-B, LHA-Suspicion).

The timeout starts long, and shrinks logarithmically with each independent confirmation. A slow or
partitioned accuser receives none, so it waits longest. Members on one host share its faults, and
count as one for both confirmations and cluster size.
"""

import math

import attrs

from dynamo.kernel.gossip.swim.settings import GossipSettings
from dynamo.kernel.hosts import host_of


def suspicion_timeout(min_s: float, max_s: float, confirmations: int, required: int) -> float:
    """Return the suspicion timeout after `confirmations` of `required` confirmations."""
    if required < 1:
        return min_s
    fraction = math.log(confirmations + 1) / math.log(required + 1)
    return max(min_s, max_s - (max_s - min_s) * fraction)


def timeout_bounds(settings: GossipSettings, member_count: int) -> tuple[float, float]:
    """Return the minimum and maximum suspicion timeout for a cluster size."""
    # Dissemination takes longer in larger clusters.
    scale = max(1.0, math.log10(max(1, member_count)))
    min_s = settings.suspicion_multiplier * scale * settings.probe_interval
    return min_s, min_s * (settings.suspicion_max_multiplier if settings.lifeguard else 1.0)


def required_confirmations(settings: GossipSettings, member_count: int) -> int:
    """Return the confirmations needed for the minimum timeout; 0 if the cluster is too small."""
    if not settings.lifeguard or member_count - 2 < settings.confirmations:
        return 0
    return settings.confirmations


@attrs.define
class Suspicion:
    """An active suspicion of one member."""

    started_at: float
    min_timeout_s: float
    """Minimum timeout in seconds."""
    max_timeout_s: float
    """Maximum timeout in seconds."""
    confirmations_needed: int
    """Number of confirmations that reduce the timeout to `min_timeout_s`."""
    accuser: str
    """The member that first raised the suspicion."""
    confirmers: set[str] = attrs.field(factory=set)
    """The other hosts that have confirmed the suspicion."""
    refused: bool = False
    """True if the suspect's port refused a connection from this node."""

    def confirm(self, source: str) -> bool:
        """Add a confirmation. Return False if its host was already counted or no more are
        needed."""
        has_enough = len(self.confirmers) >= self.confirmations_needed
        host = host_of(source)
        if has_enough or host == host_of(self.accuser) or host in self.confirmers:
            return False
        self.confirmers.add(host)
        return True

    def mark_refused(self, share: float) -> None:
        """Multiply the minimum timeout by `share` after a refused TCP connection.

        Slow, paused or partitioned processes do not refuse connections, and a restarted process
        refutes with a higher incarnation anyway.
        """
        if not self.refused:
            self.refused = True
            self.min_timeout_s *= share

    @property
    def ends_at(self) -> float:
        """Time at which the suspect is declared dead, unless it refutes the suspicion."""
        return self.started_at + suspicion_timeout(
            self.min_timeout_s, self.max_timeout_s, len(self.confirmers), self.confirmations_needed
        )

    def postpone(self, seconds: float) -> None:
        """Extend the timeout by the duration of a local process pause."""
        self.started_at += seconds


def start_suspicion(
    settings: GossipSettings, now: float, member_count: int, accuser: str
) -> Suspicion:
    min_s, max_s = timeout_bounds(settings, member_count)
    return Suspicion(now, min_s, max_s, required_confirmations(settings, member_count), accuser)
