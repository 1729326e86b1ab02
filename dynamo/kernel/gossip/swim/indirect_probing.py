"""The helper's side of an indirect probe: this node pings a target for another member.

The helper pings under a number of its own, and forwards the ack under the requester's number. If
there is no ack at 80 % of the time it was given, the helper sends a nack. It still forwards an ack
that comes later.
"""

from __future__ import annotations

from typing import NamedTuple

import attrs

from dynamo.kernel.gossip.swim.dissemination import Disseminator
from dynamo.kernel.gossip.swim.member import MemberId
from dynamo.kernel.gossip.swim.member_table import MemberTable
from dynamo.kernel.gossip.swim.messages import Ack, Nack, Ping, PingRequest
from dynamo.kernel.gossip.swim.state import MachineState

RELAYS_MAX = 256
"""Number of requests handled at the same time. Further requests are ignored."""

PATIENCE_MS_MAX = 30_000
"""Longest time in milliseconds that a requester may ask for."""


class Relay(NamedTuple):
    """A request that this node is handling, and the address to which the answer goes."""

    request: PingRequest
    sender: str


@attrs.define(eq=False)
class IndirectProbes:
    """The probes that this node makes for other members."""

    _local: MachineState
    _table: MemberTable
    _disseminator: Disseminator
    _relays: dict[int, Relay] = attrs.field(factory=dict)
    """The requests by the number of this node's own ping."""

    def request(self, sender: str, message: PingRequest) -> None:
        """Ping the target for the member at the address `sender`."""
        local = self._local
        if len(self._relays) >= RELAYS_MAX:
            local.add_count("relays_full")
            return
        number = local.rng.getrandbits(32)
        self._relays[number] = Relay(message, sender)
        # The requester chooses this time, so it has to be limited.
        patience = min(max(message.patience_ms, 1), PATIENCE_MS_MAX) / 1000
        if local.settings.lifeguard:
            nack_at = local.now + patience * local.settings.nack_share
            local.timers.set((self._nack, number), nack_at)
        # Keep the request for longer than that, because a late ack is still forwarded.
        local.timers.set((self._expire, number), local.now + 2 * patience)
        ping = Ping(local.origin, number, message.target, message.identity)
        self._disseminator.send(message.address, ping, self._table.get(message.target))

    def ack(self, origin: MemberId, number: int) -> None:
        """Forward the target's ack. An ack of another process at its address does not count."""
        relay = self._relays.get(number)
        if relay is None:
            return
        if (origin.name, origin.identity) == (relay.request.target, relay.request.identity):
            self._answer(relay, Ack)
            self._local.timers.cancel((self._nack, number))
            self._expire(number)

    def _nack(self, number: int) -> None:
        """Tell the requester that there is no answer yet."""
        self._answer(self._relays[number], Nack)

    def _answer(self, relay: Relay, kind: type[Ack | Nack]) -> None:
        answer = kind(self._local.origin, relay.request.number)
        self._disseminator.send(relay.sender, answer, self._table.get(relay.request.origin.name))

    def _expire(self, number: int) -> None:
        """Forget a request, because nobody waits for its answer any more."""
        self._relays.pop(number, None)
        self._local.timers.cancel((self._expire, number))
