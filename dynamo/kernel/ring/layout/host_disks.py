"""Derives a host's ring members from its list of disks.

Each disk is a member. The primary process uses the data directory, and owns no partitions unless
that is one of the disks. It votes for the host, which can thus change the ring after losing any
data disk.
"""

from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Literal
from zlib import crc32

import attrs
import msgspec
from msgspec.structs import replace

from dynamo.kernel.hosts import member_name
from dynamo.kernel.ring.ring import RingMember

SANDBOX_FAULT = "is read-only, because ReadWritePaths= does not list it in "
"""The fault of a disk that systemd protects, before the unit's name. Peers compare the text."""


class HostDisk(msgspec.Struct, frozen=True, omit_defaults=True):
    """A disk of a host."""

    index: int
    """The index of the disk's member (`dynamo.kernel.hosts`)."""

    size: int
    place: int
    """The disk slot (`RingMember.place`)."""

    folder: str = ""
    """The disk's last known path, or ""."""

    state: Literal["stays", "leaves", "lost"] = "stays"
    """Set by an operator: `leaves` drains the disk, and `lost` removes it without draining."""

    fault: str = ""
    """The current fault, worded to follow the disk's name ("is read-only"), or ""."""


@attrs.define(eq=False, repr=False)
class HostDiskList:
    """The current disk list of this host. The disks feature may replace `entries` at any time."""

    entries: tuple[HostDisk, ...] = ()


def digest_disks(disks: Sequence[HostDisk]) -> int:
    """Return a checksum by which peers detect a changed disk list, or 0 for an empty list."""
    return crc32(msgspec.msgpack.encode(disks)) if disks else 0


def list_faulty_members(disks: Mapping[str, Iterable[HostDisk]]) -> list[str]:
    """Return the members whose disk has a fault, given the disks of each host."""
    return [member_name(host, disk.index) for host in disks for disk in disks[host] if disk.fault]


def members_with_disks(
    primary: RingMember,
    disks: Sequence[HostDisk],
    current_members: Iterable[RingMember],
    is_ready: Callable[[HostDisk], bool],
) -> tuple[RingMember, ...]:
    """Return the ring members that a host should have, or () if it has no usable disk.

    `primary` supplies the host's attributes. A current member that is missing from `disks` stays,
    because it may only be unmounted. A replaced disk stays until its successor `is_ready`, so that
    its data does not fill the other disks.
    """
    by_name = {
        m.name: replace(primary, name=m.name, size=m.size, place=m.place) for m in current_members
    }
    awaited_slots = {disk.place for disk in disks if disk.state == "stays" and not is_ready(disk)}
    for disk in disks:
        name = member_name(primary.name, disk.index)
        was_member = by_name.pop(name, None) is not None
        if is_ready(disk) if disk.state == "stays" else was_member and disk.place in awaited_slots:
            by_name[name] = replace(primary, name=name, size=disk.size, place=disk.place)
    members = tuple({primary.name: primary, **by_name}.values())
    return members if any(member.size for member in members) else ()
