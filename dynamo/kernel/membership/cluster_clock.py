"""The time by which a node stamps versions, and judges the signatures, links and keys of clients.

The machine's clock may be hours off. Then the writes of this node would win over newer ones in
buckets with `conflicts: latest`. It would also accept keys and links that have expired, or refuse
valid ones. So if most hosts agree on another time, their time counts.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable

import attrs
from twisted.internet.interfaces import IReactorTime

from dynamo.kernel.hosts import host_of
from dynamo.kernel.membership.peer_table import PeerTable, nearest_to_zero

TOLERATED_S = 1.0
"""Smaller differences between clocks are not corrected."""

LOOK_S = 5.0
"""Seconds from one comparison with the other members to the next."""


@attrs.define(eq=False)
class AgreedClock:
    """A wall clock that most members agree on. Call it to get the seconds since the epoch.

    Between two comparisons it goes by `clock`, so it does not follow a jump of the machine's clock
    at once. A node that is cut off goes on with what the others said last.
    """

    peers: PeerTable
    clock: IReactorTime
    wall_clock: Callable[[], float]
    """The clock of this machine."""

    _offset: float = 0.0
    """The agreed time minus the time of `clock`."""

    _next_look: float = 0.0
    _revision: int = -1
    """The revision of `peers` at the last comparison."""

    def __call__(self) -> float:
        now: float = self.clock.seconds()
        if now >= self._next_look or self._revision != self.peers.revision:
            self._compare(now)
        return now + self._offset

    def wall_ms(self) -> int:
        """Return the milliseconds since the epoch."""
        return int(self() * 1000)

    def peek_ms(self) -> int:
        """Return the time by the last comparison, in milliseconds. Any thread may call this."""
        return int((self.clock.seconds() + self._offset) * 1000)

    def _compare(self, now: float) -> None:
        self._next_look, self._revision = now + LOOK_S, self.peers.revision
        own, known = self.wall_clock(), self.peers.by_name.values()
        asked = [peer for peer in known if peer.is_running or peer.info is not None]
        # The members of a host have one clock. The latest answer tells it.
        asked.sort(key=lambda peer: peer.told_time)
        by_host = {host_of(peer.member.name): peer for peer in asked}
        by_host.pop(host_of(self.peers.name), None)
        correction = find_correction(peer.clock_ahead(own, now) for peer in by_host.values())
        self._offset = own + correction - now


def find_correction(ahead: Iterable[float]) -> float:
    """Return what to add to this node's clock, so that it agrees with most members.

    `ahead` says by how many seconds the clock of each other host is ahead. The result is 0 unless
    more than half of all hosts, with this one, are off in the same direction.
    """
    offsets = sorted((0.0, *ahead))
    low, high = offsets[(len(offsets) - 1) // 2], offsets[len(offsets) // 2]
    nearest = nearest_to_zero(low, high)
    return nearest if abs(nearest) > TOLERATED_S else 0.0
