"""The messages between members: the datagrams of SWIM §3-4, and the full state.

    Ping           asks a member whether it is up
    PingRequest    asks a helper to ping `target`
    Ack            answers a ping, also when a helper forwards it
    Nack           says that the helper is up but has no answer yet (Lifeguard, LHA-Probe)
    GossipMessage  carries updates only
    Reminder       says that the receiver has missed something, and is answered by an Ack
    State          carries everything the sender knows, for a full exchange over peer HTTP

An answer carries the `number` of its question. A node also answers a ping that was meant for
another `target`, and `origin` then shows which node it is. Every datagram may carry `updates`.
"""

from __future__ import annotations

import msgspec

from dynamo.kernel.gossip.swim.member import MemberId, MemberRecord, Update

DATAGRAM_BYTES_MAX = 1400
"""Size limit of a whole datagram. It fits into an Ethernet frame with room to spare."""

ENVELOPE_BYTES_MAX = 40
"""The part of a datagram that is not the message: version, checksum, nonce and tag."""

MESSAGE_BYTES_MAX = DATAGRAM_BYTES_MAX - ENVELOPE_BYTES_MAX

Updates = tuple[Update, ...]


class Ping(msgspec.Struct, frozen=True, array_like=True, tag=1):
    """The question whether `target` runs at this address under `identity`."""

    origin: MemberId
    number: int
    target: str
    identity: int
    updates: Updates = ()


class PingRequest(msgspec.Struct, frozen=True, array_like=True, tag=2):
    """The request to a helper to ping `target` at `address`."""

    origin: MemberId
    number: int
    target: str
    identity: int
    address: str
    patience_ms: int
    """Time in milliseconds after which the requester stops waiting for an answer."""
    updates: Updates = ()


class Ack(msgspec.Struct, frozen=True, array_like=True, tag=3):
    """The answer that the target is up, from the target itself or from a helper."""

    origin: MemberId
    number: int
    updates: Updates = ()


class Nack(msgspec.Struct, frozen=True, array_like=True, tag=4):
    """The answer of a helper that is up itself but has heard nothing from the target."""

    origin: MemberId
    number: int
    updates: Updates = ()


class GossipMessage(msgspec.Struct, frozen=True, array_like=True, tag=5):
    """A message that only carries updates."""

    origin: MemberId
    updates: Updates = ()


class Reminder(msgspec.Struct, frozen=True, array_like=True, tag=50):
    """The news that the sender has changed a bucket or a key without the receiver."""

    origin: MemberId
    number: int
    is_unreachable: bool = False
    """True if the news is instead that the sender cannot reach the receiver's TCP port."""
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
"""The name of each kind of message in the metrics."""


class State(msgspec.Struct, frozen=True, array_like=True):
    """Everything one side of a full exchange knows."""

    cluster: str
    origin: MemberId
    members: tuple[MemberRecord, ...]
    """All records the sender holds, its own included."""


_encode = msgspec.msgpack.Encoder().encode


def size(value: Message | Update) -> int:
    """Return the encoded size of a message or an update in bytes."""
    return len(_encode(value))
