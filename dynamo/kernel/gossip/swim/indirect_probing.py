"""The relay side of an indirect probe (ping-req): pings a target on behalf of another member.

The relay uses its own sequence number, and forwards the ack with the requester's. At 80 % of the
timeout it sends a nack, but still forwards a later ack.
"""

from typing import NamedTuple

import attrs

from dynamo.kernel.gossip.swim.dissemination import Disseminator
from dynamo.kernel.gossip.swim.member import MemberId
from dynamo.kernel.gossip.swim.member_table import MemberTable
from dynamo.kernel.gossip.swim.messages import Ack, Nack, Ping, PingRequest
from dynamo.kernel.gossip.swim.state import MachineState

RELAYS_MAX = 256
"""Maximum number of concurrent relayed probes. Further requests are ignored."""

TIMEOUT_MS_MAX = 30_000
"""Upper limit on the requester's timeout."""


class RelayedProbe(NamedTuple):
    """A pending ping-req and its reply address."""

    request: PingRequest
    sender: str


@attrs.define(eq=False, repr=False)
class ProbeRelay:
    """The probes that this node relays for other members."""

    _local: MachineState
    _table: MemberTable
    _disseminator: Disseminator
    _relays: dict[int, RelayedProbe] = attrs.field(factory=dict)
    """Pending requests by the sequence number of this node's ping."""

    def handle_request(self, sender: str, message: PingRequest) -> None:
        """Ping the target for the member at the address `sender`."""
        local = self._local
        if len(self._relays) >= RELAYS_MAX:
            local.increment_counter("relays_full")
            return
        number = local.rng.getrandbits(32)
        self._relays[number] = RelayedProbe(message, sender)
        timeout = min(max(message.patience_ms, 1), TIMEOUT_MS_MAX) / 1000
        if local.settings.lifeguard:
            local.schedule((self._send_nack, number), timeout * local.settings.nack_share)
        # Outlive the timeout, so that a late ack is still forwarded.
        local.schedule((self._expire, number), 2 * timeout)
        ping = Ping(local.origin, number, message.target, message.identity)
        self._disseminator.send(message.address, ping, self._table.get(message.target))

    def handle_ack(self, origin: MemberId, number: int) -> None:
        """Forward the target's ack. An ack of another process at its address does not count."""
        relay = self._relays.get(number)
        if relay is None:
            return
        if (origin.name, origin.identity) == (relay.request.target, relay.request.identity):
            self._send_reply(relay, Ack)
            self._local.timers.cancel((self._send_nack, number))
            self._expire(number)

    def _send_nack(self, number: int) -> None:
        self._send_reply(self._relays[number], Nack)

    def _send_reply(self, relay: RelayedProbe, reply_type: type[Ack | Nack]) -> None:
        reply = reply_type(self._local.origin, relay.request.number)
        self._disseminator.send(relay.sender, reply, self._table.get(relay.request.origin.name))

    def _expire(self, number: int) -> None:
        self._relays.pop(number, None)
        self._local.timers.cancel((self._expire, number))
