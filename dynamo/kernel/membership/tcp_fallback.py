"""The part of gossip that goes over peer HTTP: probes, and full exchanges of state."""

from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager

import attrs

from dynamo.common.bounds import BoundedMap
from dynamo.errors import DynamoError, PeerOfOtherCluster, PeerProtocolError, PeerUnreachable
from dynamo.kernel.gossip.datagram_codec import BadDatagram, decode_state, encode_state
from dynamo.kernel.gossip.swim.effects import StartPushPull
from dynamo.kernel.gossip.swim.liveness_rules import MEMBERS_MAX
from dynamo.kernel.gossip.swim.member import MemberRecord
from dynamo.kernel.gossip.swim.messages import State
from dynamo.kernel.gossip.swim.probing import ProbeOutcome
from dynamo.kernel.membership.admission import PeerAdmission
from dynamo.kernel.membership.peer_table import Dialer
from dynamo.kernel.peers.peer_link import (
    LOCALLY_EXPIRED,
    PEER_EXPIRED,
    SECRET_MISMATCH,
    SECRET_NOT_PROVEN,
)

_EXPIRIES = (PEER_EXPIRED, LOCALLY_EXPIRED)


@attrs.define(eq=False, repr=False)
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
    mismatched_addresses: BoundedMap[str, str] = attrs.field(
        factory=lambda: BoundedMap(MEMBERS_MAX)
    )
    """The addresses at which the last attempt found a node with another secret or certificate,
    each with the `detail` of its error."""

    async def probe(self, member: MemberRecord) -> ProbeOutcome:
        """Probe a member over HTTP, and verify the name of the node that responds."""
        try:
            with self._recording_mismatch(member.address):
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
            with self._recording_mismatch(effect.address):
                body = await replica.exchange_state(encode_state(state), self.timeout)
        except PeerProtocolError as error:
            self.refusal = f"The member at {effect.address} {error.detail}."
            is_member = isinstance(error, PeerOfOtherCluster) or error.detail in _EXPIRIES
            if not effect.name and not is_member:
                self.refusal = (
                    f"The seed {effect.address} may be a port for clients: a seed must be the "
                    f"listen.cluster of a member. If the port is right, that member {error.detail}."
                )
            raise
        self.refusal = ""
        try:
            return decode_state(body, self.cluster)
        except BadDatagram as bad:
            self.dropped[bad.reason] += 1
            raise PeerUnreachable(effect.name or effect.address, f"sent {bad.reason}") from None

    @contextmanager
    def _recording_mismatch(self, address: str) -> Iterator[None]:
        detail = ""
        try:
            yield
        except PeerProtocolError as error:
            detail = error.detail
            raise
        finally:
            if detail in (SECRET_MISMATCH, SECRET_NOT_PROVEN, *_EXPIRIES):
                self.mismatched_addresses[address] = detail
            else:
                self.mismatched_addresses.pop(address, None)
