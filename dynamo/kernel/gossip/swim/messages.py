"""Gossip messages: the datagrams of SWIM §3-4, and the full state exchanged over peer HTTP.

A reply echoes the request's `number`. A node also acks a ping meant for another `target`, so that
`origin` reveals who has the address. Any datagram may piggyback `updates`.
"""

import msgspec

from dynamo.kernel.gossip.swim.member import MemberId, MemberRecord, Update

DATAGRAM_BYTES_MAX = 1400
"""Maximum datagram size, safely below the Ethernet MTU."""

ENVELOPE_BYTES_MAX = 40
"""The part of a datagram that is not the message: version, checksum, nonce and tag."""

MESSAGE_BYTES_MAX = DATAGRAM_BYTES_MAX - ENVELOPE_BYTES_MAX

Updates = tuple[Update, ...]


class Ping(msgspec.Struct, frozen=True, array_like=True, tag=1):
    """A direct probe of the member `target` with the given `identity`."""

    origin: MemberId
    number: int
    target: str
    identity: int
    updates: Updates = ()


class PingRequest(msgspec.Struct, frozen=True, array_like=True, tag=2):
    """An indirect probe (ping-req): asks a relay to ping `target` at `address`."""

    origin: MemberId
    number: int
    target: str
    identity: int
    address: str
    patience_ms: int
    """The requester's timeout."""
    updates: Updates = ()


class Ack(msgspec.Struct, frozen=True, array_like=True, tag=3):
    """Acknowledges a `Ping` or `Reminder`, directly or through a relay."""

    origin: MemberId
    number: int
    updates: Updates = ()


class Nack(msgspec.Struct, frozen=True, array_like=True, tag=4):
    """A relay's report that the target has not responded yet (Lifeguard, LHA-Probe)."""

    origin: MemberId
    number: int
    updates: Updates = ()


class GossipMessage(msgspec.Struct, frozen=True, array_like=True, tag=5):
    """A message that only carries updates."""

    origin: MemberId
    updates: Updates = ()


class Reminder(msgspec.Struct, frozen=True, array_like=True, tag=50):
    """Notifies the receiver that it missed a change to a bucket or an access key."""

    origin: MemberId
    number: int
    is_unreachable: bool = False
    """If True, reports instead that the sender cannot reach the receiver's TCP port."""
    updates: Updates = ()


Message = Ping | PingRequest | Ack | Nack | GossipMessage | Reminder

KINDS: dict[type, str] = {
    Ping: "ping",
    PingRequest: "ping_request",
    Ack: "ack",
    Nack: "nack",
    GossipMessage: "gossip",
    Reminder: "reminder",
}
"""Metric labels by message type."""


class State(msgspec.Struct, frozen=True, array_like=True):
    """A node's complete member list, for a full state exchange (push-pull)."""

    cluster: str
    origin: MemberId
    members: tuple[MemberRecord, ...]
    hosts: tuple[int, ...] = ()
    """A checksum of each known host's name and address (`dynamo.kernel.gossip.swim.lineages`)."""
    is_to_seed: bool = False
    """True if the sender asks to join the receiver, or has admitted its cluster."""
    is_seeking: bool = False
    """True if the receiver is a seed whose address has never belonged to the sender's cluster."""

    @property
    def sender(self) -> MemberRecord | None:
        return next((member for member in self.members if member.name == self.origin.name), None)


_encode = msgspec.msgpack.Encoder().encode


def encoded_size(value: Message | Update) -> int:
    """Return the encoded size of a message or an update in bytes."""
    return len(_encode(value))
