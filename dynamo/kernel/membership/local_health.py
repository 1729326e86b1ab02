"""Tracks whether other members consider this node stale or unreachable.

They send UDP reminders (`dynamo.kernel.gossip.swim.reminders`) when this node misses a metadata
change or its TCP port fails. The node then catches up by handshake. If it cannot, it stops serving
clients, because its buckets and access keys are outdated.
"""

from collections.abc import Mapping
from math import inf

import attrs
from twisted.internet.interfaces import IReactorTime

from dynamo.kernel.gossip.swim.effects import ReminderReceived
from dynamo.kernel.gossip.swim.member import Liveness
from dynamo.kernel.hosts import host_of
from dynamo.kernel.membership.handshake import RETRY_S, Handshakes
from dynamo.kernel.membership.peer_table import PeerTable
from dynamo.kernel.quorum.counting import majority
from dynamo.kernel.ring.layout.layout import Layout
from dynamo.text.phrases import format_names

REFRESH_S = 1.0
"""Maximum time that a request waits for this node to refresh its metadata."""

REACHABLE_S = 5.0
"""Seconds after its last datagram or response for which a member counts as reachable."""


@attrs.define(eq=False, repr=False)
class LocalHealth:
    """This node's staleness and reachability, as reported by the other members."""

    name: str
    peers: PeerTable
    handshakes: Handshakes
    clock: IReactorTime
    timeout: float

    reminded_at: float | None = None
    """When this node was first notified that it is stale. None if it is up to date."""
    _synced_with: set[str] = attrs.field(factory=set)
    """The members whose metadata this node has merged since it was last notified."""
    _complaints: dict[str, tuple[float, float]] = attrs.field(factory=dict)
    """For each member that cannot reach this node, the times of its first and last complaint."""

    def handle_reminder(self, effect: ReminderReceived) -> None:
        """Handle a staleness or reachability notification by repeating all handshakes."""
        now = self.clock.seconds()
        if effect.is_unreachable:
            has_complaints = bool(self.members_unable_to_reach_us())
            first_at, _ = self._complaints.get(effect.name, (now, now))
            self._complaints[effect.name] = (first_at, now)
            if has_complaints:
                return
        if self.reminded_at is None:
            self.reminded_at = now
        self._synced_with.clear()
        self.handshakes.expect_hints_from_all()

    def record_sync(self, name: str, layout: Layout) -> None:
        """Record a metadata sync with a member. Syncing with a majority covers every change."""
        if self.reminded_at is not None:
            self._synced_with.add(name)
            synced_count = sum(
                host == self.name or host in self._synced_with for host in layout.hosts
            )
            if not layout.members or synced_count >= majority(len(layout.hosts)):
                self.reminded_at = None

    def stale_reason(self, layout: Layout) -> str:
        """Return why this node is too stale to serve clients, or "".

        A node in a minority partition keeps serving, since it has no way to catch up.
        """
        if self.reminded_at is None:
            return ""
        if (
            self.peers.awaiting_handshake
            and self.clock.seconds() - self.reminded_at < REFRESH_S * 0.99
        ):
            return ""  # Requests wait for the answers.
        peers = [self.peers.by_name.get(host) for host in layout.hosts if host != self.name]
        live_peers = [
            peer for peer in peers if peer is not None and peer.member.liveness is Liveness.ALIVE
        ]
        silent_peers = [peer for peer in live_peers if peer.member.name not in self._synced_with]
        if not silent_peers or len(live_peers) + (self.name in layout.hosts) < majority(
            len(layout.hosts)
        ):
            return ""
        addresses = format_names([peer.member.address for peer in silent_peers])
        reason = next(
            (f": {peer.failure.rstrip('.')}" for peer in silent_peers if peer.failure), ""
        )
        return (
            f"{self.name} may have missed changes of buckets and keys, and gets no answer about "
            f"them over TCP from {addresses}{reason}."
        )

    def list_unsynced_members(
        self, layout: Layout, last_contact: Mapping[str, float], *, needs_tcp: bool = False
    ) -> list[str]:
        """Return the reachable members that have, or may have, newer permissions than this node.

        Each acknowledged change is on a majority, so merging a majority's tables rules out the
        latter. `last_contact` has the time of each member's last datagram. With `needs_tcp`, a
        member is not reachable if only its datagrams arrive.
        """
        peers = self.peers
        if peers.ahead or not peers.unmerged:
            return sorted(peers.ahead)
        cutoff = self.clock.seconds() - REACHABLE_S

        def is_reachable(name: str) -> bool:
            peer = peers.by_name[name]
            if peer.is_outdated or peer.problem or (needs_tcp and peer.is_unusable):
                return False
            return (
                peer.is_running
                and max(last_contact.get(name, -inf), peer.hello_times[1] or -inf) > cutoff
            )

        reachable_members = sorted(filter(is_reachable, peers.unmerged))
        merged_members = (
            {self.name, *peers.by_name} - peers.unmerged if reachable_members else set()
        )
        is_covered = len(merged_members.intersection(layout.hosts)) >= majority(len(layout.hosts))
        return [] if is_covered else reachable_members

    def members_unable_to_reach_us(self, lasting_s: float = 0.0) -> list[str]:
        """Return the members that have reported this node unreachable for at least `lasting_s`."""
        cutoff = self.clock.seconds() - 2 * (self.timeout + RETRY_S)
        self._complaints = {
            name: times for name, times in self._complaints.items() if times[1] > cutoff
        }
        return sorted(
            name
            for name, (first_at, last_at) in self._complaints.items()
            if last_at - first_at >= lasting_s
        )

    @property
    def is_inbound_blocked(self) -> bool:
        """True if a majority of the other live hosts cannot reach this node."""
        return self._is_host_majority(self.members_unable_to_reach_us())

    @property
    def is_outbound_blocked(self) -> bool:
        """True if this node cannot reach a majority of the other live hosts."""
        return self._is_host_majority([peer.member.name for peer in self.peers.unreachable()])

    def _is_host_majority(self, names: list[str]) -> bool:
        """Return True if these members span a majority of the other live hosts."""
        local_host = {host_of(self.name)}
        hosts = set(map(host_of, names)) - local_host
        if not hosts:
            return False
        live_hosts = {host_of(name) for name, peer in self.peers.by_name.items() if peer.is_running}
        return 2 * len(hosts) > len(live_hosts - local_host)
