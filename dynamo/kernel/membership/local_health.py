"""The health of this node in the eyes of the others, as their reminders tell it.

A reminder says that the others have changed a bucket or a key without this node, or that they
cannot reach its TCP port (`dynamo.kernel.gossip.swim.reminders`). The node then asks them what it
has missed. If it cannot, it knows that its buckets and keys are outdated, and serves no clients.
"""

from __future__ import annotations

import attrs
from twisted.internet.interfaces import IReactorTime

from dynamo.kernel.gossip.swim.effects import Reminded
from dynamo.kernel.gossip.swim.member import Liveness
from dynamo.kernel.hosts import host_of
from dynamo.kernel.membership.handshake import RETRY_S, Handshakes
from dynamo.kernel.membership.peer_table import PeerTable
from dynamo.kernel.quorum.counting import majority
from dynamo.kernel.ring.layout.layout import Layout
from dynamo.text.phrases import spoken_names

REFRESH_S = 1.0
"""Longest time in seconds for which a request waits until the members have been asked."""


@attrs.define(eq=False)
class OwnHealth:
    """This node as the others see it. `timeout` is the limit for one question, in seconds."""

    name: str
    peers: PeerTable
    handshakes: Handshakes
    clock: IReactorTime
    timeout: float

    reminded_at: float | None = None
    """Time of the first reminder since this node was last up to date. None if it is up to date."""
    _told: set[str] = attrs.field(factory=set)
    """The members whose states this node has taken over since the last reminder."""
    _complaints: dict[str, tuple[float, float]] = attrs.field(factory=dict)
    """For each member that cannot reach this node, the times of its first and last complaint."""

    def reminded(self, effect: Reminded) -> None:
        """Ask all members what this node has missed, unless the reminder is no news."""
        now = self.clock.seconds()
        if effect.is_unreachable:
            is_known = bool(self.complainers())
            first, _ = self._complaints.get(effect.name, (now, now))
            self._complaints[effect.name] = (first, now)
            if is_known:
                return
        if self.reminded_at is None:
            self.reminded_at = now
        self._told.clear()
        self.handshakes.expect_hints_from_all()

    def note_caught_up(self, name: str, layout: Layout) -> None:
        """Note that this node knows what a member knew after the last reminder.

        Most hosts of the ring have each change, so most hosts together know all changes.
        """
        if self.reminded_at is not None:
            self._told.add(name)
            told = sum(host == self.name or host in self._told for host in layout.hosts)
            if not layout.members or told >= majority(len(layout.hosts)):
                self.reminded_at = None

    def why_behind(self, layout: Layout) -> str:
        """Return why this node must not serve clients with what it knows, or "" if it may.

        A node that is cut off from most members may, because nobody can tell it more.
        """
        if self.reminded_at is None:
            return ""
        if self.peers.unmet and self.clock.seconds() - self.reminded_at < REFRESH_S * 0.99:
            return ""  # Requests wait for the answers.
        others = [self.peers.by_name.get(host) for host in layout.hosts if host != self.name]
        alive = [k for k in others if k is not None and k.member.liveness is Liveness.ALIVE]
        silent = [peer for peer in alive if peer.member.name not in self._told]
        if not silent or len(alive) + (self.name in layout.hosts) < majority(len(layout.hosts)):
            return ""
        where = spoken_names([peer.member.address for peer in silent])
        why = next((f": {peer.failure.rstrip('.')}" for peer in silent if peer.failure), "")
        return (
            f"{self.name} may have missed changes of buckets and keys, and gets no answer about "
            f"them over TCP from {where}{why}."
        )

    def complainers(self, lasting_s: float = 0.0) -> list[str]:
        """Return the members that cannot reach this node, and have said so for so many seconds."""
        oldest = self.clock.seconds() - 2 * (self.timeout + RETRY_S)
        self._complaints = {n: at for n, at in self._complaints.items() if at[1] > oldest}
        return sorted(
            n for n, (first, last) in self._complaints.items() if last - first >= lasting_s
        )

    @property
    def is_shut_out(self) -> bool:
        """True if most other hosts that are up cannot reach this node."""
        return self._are_most_hosts(self.complainers())

    @property
    def is_shut_in(self) -> bool:
        """True if this node cannot reach most other hosts that are up."""
        return self._are_most_hosts([peer.member.name for peer in self.peers.unreachable()])

    def _are_most_hosts(self, names: list[str]) -> bool:
        """Return True if these members run on most of the other hosts that are up."""
        own = {host_of(self.name)}
        hosts = set(map(host_of, names)) - own
        if not hosts:
            return False
        running = {host_of(name) for name, peer in self.peers.by_name.items() if peer.is_running}
        return 2 * len(hosts) > len(running - own)
