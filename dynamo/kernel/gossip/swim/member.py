"""The record of one member, and the order that decides which of two records counts.

Only the member itself starts a new incarnation of its record. It does so whenever it changes
anything about itself. Other members may only add a worse liveness to an existing incarnation. So
the records of one name are totally ordered by (incarnation, identity, liveness). The highest one
wins, in whatever order the records arrive. This is SWIM §4.2 with "left" as a fourth state and
without SWIM's final `confirm`.

The identity is a random number that belongs to a data directory. After a restart a node has the
same identity and a higher incarnation. Another process under the same name has another identity.
"""

from __future__ import annotations

import math
import re
from enum import IntEnum

import msgspec

from dynamo.errors import BadRequest, TooLarge

MEMBER_BYTES_MAX = 512
"""Size limit of an encoded record. Several records usually fit into a datagram, and one always
does."""

NAME_BYTES_MAX = 128
ADDRESS_BYTES_MAX = 260

META_BYTES_MAX = 128
"""Size limit of `MemberRecord.meta`. Publish larger data elsewhere, and only its digest here."""

SPEAKS_TLS = b"t"
"""The first byte in the metadata of members that talk to others over TLS."""

_INVITED = re.compile(rb"p(\d{1,4});")
"""The part of the metadata that tells `MemberRecord.invited`."""

_DISKS = re.compile(rb"d(\d{1,10});")
"""The part of the metadata that tells `MemberRecord.disks_digest`."""

FIXED_BYTES = 80
"""An upper bound for the numbers and headers in an encoded record."""

INCARNATION_MAX = 2**53
VERSION_MAX = 2**53
IDENTITY_MAX = 2**32 - 1


class Liveness(IntEnum):
    """The believed state of a member's process. Within one incarnation the higher value wins."""

    ALIVE = 0
    SUSPECT = 1
    DEAD = 2
    LEFT = 3

    @property
    def word(self) -> str:
        """The name shown to people, such as "alive"."""
        return self.name.lower()


class Role(IntEnum):
    """A member's part in the ring, which does not depend on its liveness."""

    JOINING = 0
    ACTIVE = 1
    LEAVING = 2


class MemberRecord(msgspec.Struct, frozen=True, array_like=True):
    """Everything that the cluster gossips about one member."""

    name: str
    identity: int
    """Random number of the member's data directory."""
    address: str
    """Address for gossip and peer HTTP, as "host:port" that others can dial."""
    incarnation: int = 0
    """Number that the member raises with every change of its record. 0 means that the member has
    not claimed its name yet, so that any claim outranks it."""
    liveness: Liveness = Liveness.ALIVE
    role: Role = Role.JOINING
    api: str = ""
    """Address for clients, as "host:port" that others can dial."""
    zone: str = ""
    weight: float = 1.0
    """Share of the data relative to other members."""
    meta: bytes = b""
    """Data that the member publishes. Only the properties below give it a meaning here."""
    layout: int = 0
    """Version of the layout that all requests of this member use (its acked layout)."""
    synced: int = 0
    """Latest layout version for which this member holds all the data it has to hold."""

    @property
    def order(self) -> tuple[int, int, int]:
        """Sort key among records of one name. The record with the higher order counts."""
        return (self.incarnation, self.identity, int(self.liveness))

    @property
    def claim(self) -> tuple[int, int]:
        """Sort key of the member's claim to its name, without the liveness."""
        return (self.incarnation, self.identity)

    @property
    def speaks_tls(self) -> bool:
        """True if others should talk to the member over TLS."""
        return self.meta.startswith(SPEAKS_TLS)

    @property
    def invited(self) -> int:
        """The number of processes that may take part, if this is the first member of their host."""
        found = _INVITED.search(self.meta)
        return int(found[1]) if found else 1

    @property
    def disks_digest(self) -> int:
        """A number that changes with the disks that the member tells of, or 0 if it has none."""
        found = _DISKS.search(self.meta)
        return int(found[1]) if found else 0

    @property
    def is_running(self) -> bool:
        """True if the member is believed to be up. Only such members are probed and counted."""
        return self.liveness <= Liveness.SUSPECT

    @property
    def has_left(self) -> bool:
        """True if the member left for good. A member that was only stopped keeps its place in the
        ring."""
        return self.liveness is Liveness.LEFT and self.role is Role.LEAVING

    def with_liveness(self, liveness: Liveness) -> MemberRecord:
        """Return the same incarnation of this record with another liveness."""
        return msgspec.structs.replace(self, liveness=liveness)

    def with_incarnation(
        self, incarnation: int, liveness: Liveness = Liveness.ALIVE
    ) -> MemberRecord:
        """Return this record under a new incarnation. Only the member itself may publish it."""
        return msgspec.structs.replace(self, incarnation=incarnation, liveness=liveness)

    def has_same_description(self, other: MemberRecord) -> bool:
        """Return True if the two records differ at most in incarnation and liveness."""
        return self == other.with_incarnation(self.incarnation, self.liveness)


class MemberId(msgspec.Struct, frozen=True, array_like=True):
    """The sender of a message."""

    name: str
    identity: int
    incarnation: int


class Update(msgspec.Struct, frozen=True, array_like=True):
    """A member's record on its way through the cluster."""

    member: MemberRecord
    source: str = ""
    """Name of the member that reported the subject as suspect, dead or left."""


_encode = msgspec.msgpack.Encoder().encode


def with_invited(meta: bytes, count: int) -> bytes:
    """Return the metadata of a member that invites `count` processes, itself included."""
    return _INVITED.sub(b"", meta) + (b"p%d;" % count if count > 1 else b"")


def with_disks_digest(meta: bytes, digest: int) -> bytes:
    """Return the metadata of a member whose disks have this digest."""
    return _DISKS.sub(b"", meta) + (b"d%d;" % digest if digest else b"")


def is_name(text: str) -> bool:
    """Return True if a name is short enough to be gossiped."""
    return _fits(text, NAME_BYTES_MAX)


def is_address(text: str) -> bool:
    """Return True if an address is short enough to be gossiped."""
    return _fits(text, ADDRESS_BYTES_MAX)


def validation_error(member: MemberRecord) -> str:
    """Return why a record from outside cannot be accepted, as one word, or "" if it can."""
    name, address = member.name, member.address
    if not name or not address:
        return "empty"
    if not (is_name(name) and is_address(address) and is_address(member.api)):
        return "name"
    if not 0 <= member.incarnation < INCARNATION_MAX or not 0 <= member.identity <= IDENTITY_MAX:
        return "range"
    if not (0 <= member.layout < VERSION_MAX and 0 <= member.synced < VERSION_MAX):
        return "range"
    if not 0 <= member.weight < math.inf:
        return "weight"
    if len(member.meta) > META_BYTES_MAX:
        return "size"
    # A character takes at most 4 bytes. Encoding the record is slow, so it is only done if this
    # estimate is above the limit.
    letters = len(name) + len(address) + len(member.api) + len(member.zone) + len(member.meta)
    if 4 * letters + FIXED_BYTES > MEMBER_BYTES_MAX and len(_encode(member)) > MEMBER_BYTES_MAX:
        return "size"
    return ""


def _fits(text: str, limit: int) -> bool:
    return 4 * len(text) <= limit or len(text.encode()) <= limit


def check(member: MemberRecord) -> MemberRecord:
    """Return the record if it may be published. Raise `TooLarge` or `BadRequest` if not."""
    found = validation_error(member)
    if len(member.meta) > META_BYTES_MAX:
        raise TooLarge("meta of a member", META_BYTES_MAX)
    if found == "size":
        raise TooLarge("record of a member", MEMBER_BYTES_MAX)
    if found:
        raise BadRequest("bad_member", f"The record of member {member.name!r} is wrong: {found}.")
    return member
