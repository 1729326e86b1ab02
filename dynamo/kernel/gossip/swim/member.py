"""The gossiped member record, and the precedence between conflicting records.

Only a member itself increments its incarnation, on every change to its record. Others may only
worsen the liveness within an incarnation. Records are totally ordered by (incarnation, identity,
liveness), and the highest wins. This is SWIM §4.2 with a fourth state, "left", and without an
irreversible `confirm`.

The identity is the data directory's random id. It distinguishes a restarted node from a different
node with the same name.
"""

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
"""The first byte of `meta` if the member uses TLS for peer traffic."""

_INVITED = re.compile(rb"p(\d{1,4});")
"""Encoding of `MemberRecord.invited_process_count` in `meta`."""

_DISKS = re.compile(rb"d(\d{1,10});")
"""Encoding of `MemberRecord.disks_digest` in `meta`."""

_REFUSED = b"r;"
"""Encoding of `MemberRecord.is_refused` in `meta`."""

FIXED_BYTES = 90
"""Upper bound on the encoded size of a member record's numeric fields and framing."""

INCARNATION_MAX = 2**53
VERSION_MAX = 2**53
IDENTITY_MAX = 2**32 - 1


class Liveness(IntEnum):
    """A member's failure detector state. Within one incarnation, the higher value wins."""

    ALIVE = 0
    SUSPECT = 1
    DEAD = 2
    LEFT = 3

    @property
    def label(self) -> str:
        """The display name, such as "alive"."""
        return self.name.lower()


class Role(IntEnum):
    """A member's ring status, independent of its liveness."""

    JOINING = 0
    ACTIVE = 1
    LEAVING = 2


class MemberRecord(msgspec.Struct, frozen=True, array_like=True):
    """Everything that the cluster gossips about one member."""

    name: str
    identity: int
    """The random id of the member's data directory."""
    address: str
    """The advertised "host:port" for gossip and peer HTTP."""
    incarnation: int = 0
    """Incremented by the member on every change. 0 until it has claimed its name."""
    liveness: Liveness = Liveness.ALIVE
    role: Role = Role.JOINING
    api: str = ""
    """The advertised "host:port" for clients."""
    zone: str = ""
    weight: float = 1.0
    """Share of the data relative to other members."""
    meta: bytes = b""
    """Extensible metadata, parsed by the properties below."""
    layout: int = 0
    """Version of the layout that all requests of this member use (its acked layout)."""
    synced: int = 0
    """The latest layout version for which this member has received all its data."""
    lineage: int = 0
    """The id of the member's cluster, or 0 if it has no layout or advertises no id."""

    @property
    def order(self) -> tuple[int, int, int]:
        """Precedence among records with the same name; the highest wins."""
        return (self.incarnation, self.identity, int(self.liveness))

    @property
    def claim(self) -> tuple[int, int]:
        """Precedence in a name conflict: like `order`, but ignoring liveness."""
        return (self.incarnation, self.identity)

    @property
    def speaks_tls(self) -> bool:
        """True if peers should connect to this member over TLS."""
        return self.meta.startswith(SPEAKS_TLS)

    @property
    def invited_process_count(self) -> int:
        """For a host's primary process, how many of the host's processes may join."""
        match = _INVITED.search(self.meta)
        return int(match[1]) if match else 1

    @property
    def disks_digest(self) -> int:
        """A hash of the member's advertised disks, or 0 if it has none."""
        match = _DISKS.search(self.meta)
        return int(match[1]) if match else 0

    @property
    def is_refused(self) -> bool:
        """True while the member does not serve, because it has met a store that may collide."""
        return _REFUSED in self.meta

    @property
    def is_running(self) -> bool:
        """True if the member is believed to be up. Only such members are probed and counted."""
        return self.liveness <= Liveness.SUSPECT

    @property
    def has_left(self) -> bool:
        """True if the member was decommissioned, rather than just stopped."""
        return self.liveness is Liveness.LEFT and self.role is Role.LEAVING

    def with_liveness(self, liveness: Liveness) -> MemberRecord:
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
    """A gossiped member record."""

    member: MemberRecord
    source: str = ""
    """Name of the member that reported the subject as suspect, dead or left."""


_encode = msgspec.msgpack.Encoder().encode


def with_invited_count(meta: bytes, count: int) -> bytes:
    """Return `meta` updated to let `count` processes of the host join, including the primary."""
    return _INVITED.sub(b"", meta) + (b"p%d;" % count if count > 1 else b"")


def with_disks_digest(meta: bytes, digest: int) -> bytes:
    """Return `meta` with the disk digest replaced."""
    return _DISKS.sub(b"", meta) + (b"d%d;" % digest if digest else b"")


def with_refused_flag(meta: bytes, is_refused: bool) -> bytes:
    return meta.replace(_REFUSED, b"") + (_REFUSED if is_refused else b"")


def is_valid_name(name: str) -> bool:
    """Return True if a name is short enough to be gossiped."""
    return _fits_in_bytes(name, NAME_BYTES_MAX)


def is_valid_address(address: str) -> bool:
    """Return True if an address is short enough to be gossiped."""
    return _fits_in_bytes(address, ADDRESS_BYTES_MAX)


def validation_error(member: MemberRecord) -> str:
    """Return a one-word reason why a member record is invalid, or "" if it is valid."""
    name = member.name
    address = member.address
    if not name or not address:
        return "empty"
    if not (is_valid_name(name) and is_valid_address(address) and is_valid_address(member.api)):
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
    char_count = len(name) + len(address) + len(member.api) + len(member.zone) + len(member.meta)
    if 4 * char_count + FIXED_BYTES > MEMBER_BYTES_MAX and len(_encode(member)) > MEMBER_BYTES_MAX:
        return "size"
    return ""


def _fits_in_bytes(text: str, limit: int) -> bool:
    return 4 * len(text) <= limit or len(text.encode()) <= limit


def validate_member(member: MemberRecord) -> MemberRecord:
    """Return the record if it may be published. Raise `TooLarge` or `BadRequest` if not."""
    reason = validation_error(member)
    if len(member.meta) > META_BYTES_MAX:
        raise TooLarge("meta of a member", META_BYTES_MAX)
    if reason == "size":
        raise TooLarge("record of a member", MEMBER_BYTES_MAX)
    if reason:
        raise BadRequest(
            "bad_member", f"The record of member {member.name!r} is invalid: {reason}."
        )
    return member
