"""The helper's side of an indirect probe: this node pings a target for another member.

The helper pings under a number of its own, and forwards the ack under the requester's number. If
there is no ack at 80 % of the time it was given, the helper sends a nack. It still forwards an ack
that comes later.
"""

from __future__ import annotations

import attrs

from dynamo.kernel.gossip.swim.dissemination import Disseminator
from dynamo.kernel.gossip.swim.member import MemberId
from dynamo.kernel.gossip.swim.member_table import MemberTable
from dynamo.kernel.gossip.swim.messages import Ack, Nack, Ping, PingRequest
from dynamo.kernel.gossip.swim.state import MachineState

NACK = "nack"
RELAY = "relay"

RELAYS_MAX = 256
"""Number of requests handled at the same time. Further requests are ignored."""

PATIENCE_MS_MAX = 30_000
"""Longest time in milliseconds that a requester may ask for."""


@attrs.define
class Relay:
    """A request that this node is handling."""

    requester: str
    """Address to which the answer goes."""
    asker: str
    """Name of the member that asked."""
    number: int
    """The requester's number for the probe."""
    target: str
    """Name of the member that has to answer."""
    identity: int
    """Identity of the member that has to answer."""


class IndirectProbes:
    """The probes that this node makes for other members."""

    def __init__(self, local: MachineState, table: MemberTable, post: Disseminator) -> None:
        self._local = local
        self._table = table
        self._post = post
        self._relays: dict[int, Relay] = {}
        """The requests by the number of this node's own ping."""

    def request(self, sender: str, message: PingRequest) -> None:
        """Ping the target for the member at the address `sender`."""
        local = self._local
        if len(self._relays) >= RELAYS_MAX:
            local.add_count("relays_full")
            return
        number = local.rng.getrandbits(32)
        self._relays[number] = Relay(
            sender, message.origin.name, message.number, message.target, message.identity
        )
        # The requester chooses this time, so it has to be limited.
        patience = min(max(message.patience_ms, 1), PATIENCE_MS_MAX) / 1000
        if local.settings.lifeguard:
            nack_at = local.now + patience * local.settings.nack_share
            local.timers.set((NACK, str(number)), nack_at)
        # Keep the request for longer than that, because a late ack is still forwarded.
        local.timers.set((RELAY, str(number)), local.now + 2 * patience)
        ping = Ping(local.origin, number, message.target, message.identity)
        self._post.send(message.address, ping, self._table.get(message.target))

    def ack(self, origin: MemberId, number: int) -> None:
        """Forward the target's ack. An ack of another process at its address does not count."""
        relay = self._relays.get(number)
        if relay is not None and (origin.name, origin.identity) == (relay.target, relay.identity):
            answer = Ack(self._local.origin, relay.number)
            self._post.send(relay.requester, answer, self._table.get(relay.asker))
            self._local.timers.cancel((NACK, str(number)))
            self.expire(number)

    def nack(self, number: int) -> None:
        """Tell the requester that there is no answer yet."""
        relay = self._relays[number]
        answer = Nack(self._local.origin, relay.number)
        self._post.send(relay.requester, answer, self._table.get(relay.asker))

    def expire(self, number: int) -> None:
        """Forget a request, because nobody waits for its answer any more."""
        self._relays.pop(number, None)
        self._local.timers.cancel((RELAY, str(number)))
