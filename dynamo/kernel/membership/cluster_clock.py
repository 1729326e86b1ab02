"""The cluster-corrected wall clock, used for timestamps and for credential expiry.

A local clock that is hours off would win last-write-wins conflicts and misjudge presigned URLs and
access keys. If a majority of hosts agree on a different time, theirs is used.
"""

from collections.abc import Callable, Iterable

import attrs
from twisted.internet.interfaces import IReactorTime

from dynamo.kernel.hosts import host_of
from dynamo.kernel.membership.peer_table import PeerTable, nearest_to_zero

TOLERATED_S = 1.0
"""Clock offsets from the majority of up to this many seconds are not corrected."""

RECOMPUTE_S = 5.0
"""Interval between recomputations of the clock correction."""


@attrs.define(eq=False, repr=False)
class AgreedClock:
    """A callable that returns Unix time, corrected to agree with a majority of hosts.

    Between corrections it follows the monotonic `clock`. A partitioned node keeps the last offsets.
    """

    peers: PeerTable
    clock: IReactorTime
    wall_clock: Callable[[], float]

    _offset: float = 0.0
    """The offset from monotonic time to cluster-corrected Unix time."""

    _recompute_at: float = 0.0
    _revision: int = -1
    """The peer table's revision when the clock correction was last computed."""

    def __call__(self) -> float:
        now: float = self.clock.seconds()
        if now >= self._recompute_at or self._revision != self.peers.revision:
            self._recompute_offset(now)
        return now + self._offset

    def wall_ms(self) -> int:
        return int(self() * 1000)

    def peek_ms(self) -> int:
        """Return Unix time in milliseconds without updating the correction. Thread-safe."""
        return int((self.clock.seconds() + self._offset) * 1000)

    def _recompute_offset(self, now: float) -> None:
        self._recompute_at = now + RECOMPUTE_S
        self._revision = self.peers.revision
        wall_time = self.wall_clock()
        peers = self.peers.by_name.values()
        sampled_peers = [peer for peer in peers if peer.is_running or peer.info is not None]
        # A host's members share a clock, so use only its most recent sample.
        sampled_peers.sort(key=lambda peer: peer.hello_times)
        by_host = {host_of(peer.member.name): peer for peer in sampled_peers}
        by_host.pop(host_of(self.peers.name), None)
        correction = compute_clock_correction(
            peer.clock_offset(wall_time, now) for peer in by_host.values()
        )
        self._offset = wall_time + correction - now


def compute_clock_correction(host_offsets: Iterable[float]) -> float:
    """Return the correction for the local clock, given how far each other host is ahead.

    The result is 0 unless a majority of all hosts differ in the same direction.
    """
    offsets = sorted((0.0, *host_offsets))
    low = offsets[(len(offsets) - 1) // 2]
    high = offsets[len(offsets) // 2]
    correction = nearest_to_zero(low, high)
    return correction if abs(correction) > TOLERATED_S else 0.0
