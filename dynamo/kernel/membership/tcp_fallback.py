"""The part of gossip that goes over peer HTTP: probes, and full exchanges of state."""

from __future__ import annotations

from collections import Counter

import attrs

from dynamo.errors import DynamoError, PeerProtocolError, PeerUnreachable
from dynamo.kernel.gossip.datagram_codec import BadDatagram, decode_state, encode_state
from dynamo.kernel.gossip.swim.effects import StartPushPull
from dynamo.kernel.gossip.swim.member import MemberRecord
from dynamo.kernel.gossip.swim.messages import State
from dynamo.kernel.gossip.swim.probing import ProbeOutcome
from dynamo.kernel.membership.admission import PeerAdmission
from dynamo.kernel.membership.peer_table import Dialer


@attrs.define(eq=False)
class TcpFallback:
    """Gossip probes and push-pull over HTTP, which work even if UDP is blocked."""

    dialer: Dialer
    timeout: float
    cluster: str
    admission: PeerAdmission
    dropped: Counter[str]
    """Number of invalid push-pull responses, by reason."""
    refusal: str = ""
    """Why the last push-pull was rejected by its peer, or ""."""

    async def probe(self, member: MemberRecord) -> ProbeOutcome:
        """Probe a member over HTTP, and verify the name of the node that responds."""
        try:
            hello = await self.dialer.dial(member.name, member.address).hello(self.timeout)
        except PeerUnreachable as error:
            # A refused connection means that nothing listens at the address.
            return "failed" if error.sent else "refused"
        except DynamoError:
            return "failed"
        is_same_node = (hello.name, hello.cluster_name) == (member.name, self.cluster)
        return (
            "answered"
            if is_same_node and not self.admission.is_foreign(hello.standing)
            else "other"
        )

    async def exchange(self, effect: StartPushPull, state: State) -> State:
        """Exchange full membership state with a peer. Raises `PeerFault`."""
        replica = self.dialer.dial(effect.name, effect.address)
        try:
            body = await replica.exchange_state(encode_state(state), self.timeout)
        except PeerProtocolError as error:
            self.refusal = f"The member at {effect.address} {error.detail}."
            if not effect.name and not error.detail.startswith("belongs"):
                self.refusal = (
                    f"The seed {effect.address} may be a port for clients: a seed must be the "
                    f"listen.cluster of a member. If it is, that member {error.detail}."
                )
            raise
        self.refusal = ""
        try:
            return decode_state(body, self.cluster)
        except BadDatagram as bad:
            self.dropped[bad.reason] += 1
            raise PeerUnreachable(effect.name or effect.address, f"sent {bad.reason}") from None
