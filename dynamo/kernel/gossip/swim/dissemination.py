"""Sends gossip messages with piggybacked updates (SWIM §4.1).

While updates are queued, gossip rounds also push them to random members. A message to a suspect or
dead member starts with that status, so that it can refute promptly (Lifeguard §IV-C, buddy system).
"""

import attrs
import msgspec

from dynamo.kernel.gossip.swim.broadcast_queue import BroadcastQueue, retransmit_limit
from dynamo.kernel.gossip.swim.effects import SendDatagram
from dynamo.kernel.gossip.swim.member import Liveness, MemberRecord, Update
from dynamo.kernel.gossip.swim.member_table import MemberEntry, MemberTable
from dynamo.kernel.gossip.swim.messages import (
    MESSAGE_BYTES_MAX,
    GossipMessage,
    Message,
    Ping,
    encoded_size,
)
from dynamo.kernel.gossip.swim.state import MachineState
from dynamo.kernel.hosts import host_of, is_first

HEADER_BYTES = 2
"""Bytes by which the MessagePack array header may grow as updates are added."""


@attrs.define(eq=False, repr=False)
class Disseminator:
    _local: MachineState
    _table: MemberTable
    rumours: BroadcastQueue = attrs.field(factory=BroadcastQueue)
    _last_round_at: float = float("-inf")
    """Time of the last gossip round."""

    @property
    def retransmit_limit(self) -> int:
        """The number of times each update is sent, at the current cluster size."""
        return retransmit_limit(
            self._local.settings.retransmit_multiplier, self._table.running_count
        )

    def broadcast(self, update: Update, *, urgent: bool = False) -> None:
        """Queue an update, with top priority if `urgent`, and schedule a rate-limited gossip
        round."""
        self.rumours.add(update, urgent=urgent)
        next_round_at = self._last_round_at + self._local.settings.gossip_interval
        self._local.timers.set_earlier((self._gossip,), max(self._local.now, next_round_at))

    def broadcast_self(self) -> None:
        """Broadcast this node's own record with top priority."""
        self.broadcast(Update(self._local.me), urgent=True)

    def _gossip(self) -> None:
        """Send updates to a few random members, and schedule another round if some are left."""
        local = self._local
        self._last_round_at = local.now
        if not self.rumours:
            return
        targets = self._table.sample(local.settings.gossip_fanout, self._is_gossip_target)
        if not targets:
            # No other member is up, so nobody needs the updates.
            self.rumours.clear()
            return
        for entry in targets:
            self.send_updates(entry)
        if self.rumours:
            local.schedule((self._gossip,), local.settings.gossip_interval)

    def send_updates(self, entry: MemberEntry) -> None:
        """Send queued updates to a member, preceded by its own status if it is suspect or dead."""
        entry.notified_at = self._local.now
        self.send(entry.member.address, GossipMessage(self._local.origin), entry)

    def send_record(self, address: str, member: MemberRecord) -> None:
        """Send a single member record to an address."""
        self._emit_datagram(address, GossipMessage(self._local.origin, (Update(member),)))

    def send(self, address: str, message: Message, recipient: MemberEntry | None = None) -> None:
        """Send a message to the member `recipient`, piggybacking as many updates as fit.

        Queued updates go only to a member's known address. Otherwise, forged pings could amplify
        traffic, and replayed pings could use up the updates' retransmissions. With a secret, other
        addresses still receive the member's own suspect or dead status.
        """
        is_known_address = recipient is not None and recipient.member.address == address
        if not self._local.secret and not is_known_address:
            self._emit_datagram(address, message)
            return
        updates: list[Update] = []
        if recipient is not None and self._is_accused(recipient):
            updates.append(Update(recipient.member, recipient.accuser))
        if is_known_address and self.rumours and not self._targets_suspect_host(message):
            free_bytes = (
                MESSAGE_BYTES_MAX
                - HEADER_BYTES
                - encoded_size(message)
                - sum(map(encoded_size, updates))
            )
            # Do not repeat the recipient's status, which is already attached.
            subject = recipient.member.name if updates and recipient is not None else ""
            queued_updates = self.rumours.take(free_bytes, self.retransmit_limit)
            updates += [update for update in queued_updates if update.member.name != subject]
        if updates:
            message = msgspec.structs.replace(message, updates=tuple(updates))
        self._emit_datagram(address, message)

    def _emit_datagram(self, address: str, message: Message) -> None:
        self._local.effects.append(SendDatagram(address, message))

    def _is_accused(self, entry: MemberEntry) -> bool:
        if entry.member.liveness is Liveness.SUSPECT:
            return self._local.settings.lifeguard
        return not entry.member.is_running

    def _targets_suspect_host(self, message: Message) -> bool:
        """Return True for a ping to a host on which another member is already suspect.

        Such pings come in bursts, and would waste retransmissions on dead members.
        """
        same_host = (
            self._table.running_on_same_host(message.target) if isinstance(message, Ping) else ()
        )
        return any(entry.member.liveness is Liveness.SUSPECT for entry in same_host)

    def _is_gossip_target(self, entry: MemberEntry) -> bool:
        """Return True for a valid gossip target. Recently dead members qualify, so they can
        refute."""
        name = entry.member.name
        if not is_first(name) and host_of(name) != host_of(self._local.me.name):
            # Avoid wasting updates on a dead host. If it is up, its primary process relays them.
            return entry.member.liveness is Liveness.ALIVE
        is_recent = self._local.now - entry.changed_at <= self._local.settings.gossip_to_dead
        return entry.member.is_running or (entry.member.liveness is Liveness.DEAD and is_recent)
