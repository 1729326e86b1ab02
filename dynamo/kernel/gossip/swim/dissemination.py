"""The sending of messages, each with as many updates as fit into its datagram (SWIM §4.1).

While there are updates to spread, gossip rounds send them to random members too. Without updates
there are no such rounds. A message to a member that is held suspect or dead begins with this
accusation. So the member can refute it at once (Lifeguard §IV-C, the buddy system).
"""

from __future__ import annotations

import attrs
import msgspec

from dynamo.kernel.gossip.swim.broadcast_queue import BroadcastQueue, retransmit_limit
from dynamo.kernel.gossip.swim.effects import SendDatagram
from dynamo.kernel.gossip.swim.member import Liveness, MemberRecord, Update
from dynamo.kernel.gossip.swim.member_table import Entry, MemberTable
from dynamo.kernel.gossip.swim.messages import MESSAGE_BYTES_MAX, GossipMessage, Message, Ping, size
from dynamo.kernel.gossip.swim.state import MachineState
from dynamo.kernel.hosts import host_of, is_first

HEADER_BYTES = 2
"""Number of bytes by which the header of the list of updates may grow when it is filled."""


@attrs.define(eq=False)
class Disseminator:
    """The part of the machine that sends messages and spreads updates."""

    _local: MachineState
    _table: MemberTable
    rumours: BroadcastQueue = attrs.field(factory=BroadcastQueue)
    """The updates that still have to be spread."""
    _last: float = float("-inf")
    """Time of the last gossip round."""

    @property
    def retransmit_limit(self) -> int:
        """The number of times this node sends each update, at the present size of the cluster."""
        return retransmit_limit(self._local.settings.retransmit_multiplier, self._table.running)

    def broadcast(self, update: Update, *, first: bool = False) -> None:
        """Spread an update with every message, and start a gossip round.

        The round starts at once, or one `gossip_interval` after the last one. `first` puts the
        update before all others.
        """
        self.rumours.add(update, first=first)
        earliest = self._last + self._local.settings.gossip_interval
        self._local.timers.set_earlier((self._gossip,), max(self._local.now, earliest))

    def broadcast_self(self) -> None:
        """Spread this node's own record before all other updates."""
        self.broadcast(Update(self._local.me), first=True)

    def _gossip(self) -> None:
        """Send updates to a few random members, and schedule another round if some are left."""
        local = self._local
        self._last = local.now
        if not self.rumours:
            return
        targets = self._table.sample(local.settings.gossip_fanout, self._listens)
        if not targets:
            # No other member is up, so nobody needs the updates.
            self.rumours.clear()
            return
        for entry in targets:
            self.send_news(entry)
        if self.rumours:
            local.timers.set((self._gossip,), local.now + local.settings.gossip_interval)

    def send_news(self, entry: Entry) -> None:
        """Send updates to a member. The first one is the accusation against the member, if there
        is one."""
        entry.told = self._local.now
        self.send(entry.member.address, GossipMessage(self._local.origin), entry)

    def send_record(self, address: str, member: MemberRecord) -> None:
        """Send one record to an address, whichever node is there."""
        self._put(address, GossipMessage(self._local.origin, (Update(member),)))

    def send(self, address: str, message: Message, to: Entry | None = None) -> None:
        """Send a message with as many updates as fit. `to` is the member that should read it.

        Without a secret, only a known address of a member gets updates. Otherwise an attacker
        could forge a sender address, and have large datagrams sent there. With a secret, any other
        address gets no more than the accusation against its member. An attacker can send old pings
        from there, and each queued update is sent only a few times. So the members would miss it.
        """
        is_known = to is not None and to.member.address == address
        if not self._local.secret and not is_known:
            self._put(address, message)
            return
        updates: list[Update] = []
        if to is not None and self._accused(to):
            updates.append(Update(to.member, to.accuser))
        if is_known and self.rumours and not self._shares_fate(message):
            room = MESSAGE_BYTES_MAX - HEADER_BYTES - size(message) - sum(map(size, updates))
            # The accusation is attached already. A queued update about the same member would
            # repeat it.
            subject = to.member.name if updates and to is not None else ""
            taken = self.rumours.take(room, self.retransmit_limit)
            updates += [update for update in taken if update.member.name != subject]
        if updates:
            message = msgspec.structs.replace(message, updates=tuple(updates))
        self._put(address, message)

    def _put(self, address: str, message: Message) -> None:
        self._local.effects.append(SendDatagram(address, message))

    def _accused(self, entry: Entry) -> bool:
        if entry.member.liveness is Liveness.SUSPECT:
            return self._local.settings.lifeguard
        return not entry.member.is_running

    def _shares_fate(self, message: Message) -> bool:
        """Return True if a message probes a member, and another one of its host is suspect.

        Such probes come many at once, and would use up the updates on members that are dead.
        """
        beside = self._table.running_beside(message.target) if isinstance(message, Ping) else ()
        return any(entry.member.liveness is Liveness.SUSPECT for entry in beside)

    def _listens(self, entry: Entry) -> bool:
        """Return True if gossip rounds reach this member. A member that died recently is included,
        so that it can refute if it is up after all."""
        name = entry.member.name
        if not is_first(name) and host_of(name) != host_of(self._local.me.name):
            # A dead host would swallow many updates. If it is up, its first member passes them on.
            return entry.member.liveness is Liveness.ALIVE
        recent = self._local.now - entry.since <= self._local.settings.gossip_to_dead
        return entry.member.is_running or (entry.member.liveness is Liveness.DEAD and recent)
