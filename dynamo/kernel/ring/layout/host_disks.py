"""The disks that a host lists, and the members that it asks the ring for because of them.

Each disk has a member of its own. The first member of a host lives in its data directory, and has
a size only if that is one of the disks. Otherwise it owns nothing, and only votes and speaks for
the host. So the host can lose any disk, and still change the ring.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from typing import Literal
from zlib import crc32

import attrs
import msgspec
from msgspec.structs import replace

from dynamo.kernel.hosts import member_name
from dynamo.kernel.ring.ring import RingMember


class HostDisk(msgspec.Struct, frozen=True, omit_defaults=True):
    """A disk of a host."""

    index: int
    """The index of its member (`dynamo.kernel.hosts`)."""

    size: int
    place: int
    """As in `RingMember`."""

    folder: str = ""
    """The path at which it was last found, "" if that is not known."""

    state: Literal["stays", "leaves", "lost"] = "stays"
    """A disk that `leaves` hands its data over. For one that is `lost` nobody waits. Only an
    operator sets either."""

    fault: str = ""
    """Its present fault, as the rest of a sentence such as "is read-only", or ""."""


@attrs.define(eq=False)
class HostDisks:
    """The disks of this node's host. Whoever looks after them replaces `listed` at any time."""

    listed: tuple[HostDisk, ...] = ()


def digest_disks(disks: Sequence[HostDisk]) -> int:
    """Return a number by which other members notice a change of these disks. 0 stands for none."""
    return crc32(msgspec.msgpack.encode(disks)) if disks else 0


def members_with_disks(
    first: RingMember,
    disks: Sequence[HostDisk],
    present: Iterable[RingMember],
    is_ready: Callable[[HostDisk], bool],
) -> tuple[RingMember, ...]:
    """Return the members that a host should have, or () if it has no disk to use.

    `first` has the host's name, zone and weight. `present` are the members that the ring has of it.
    One that `disks` do not name stays, because its disk may only be unmounted. A disk that is being
    replaced stays until the new one `is_ready`, so that its data does not fill the other disks.
    """
    kept = {m.name: replace(first, name=m.name, size=m.size, place=m.place) for m in present}
    awaited = {disk.place for disk in disks if disk.state == "stays" and not is_ready(disk)}
    for disk in disks:
        name = member_name(first.name, disk.index)
        was_there = kept.pop(name, None) is not None
        if is_ready(disk) if disk.state == "stays" else was_there and disk.place in awaited:
            kept[name] = replace(first, name=name, size=disk.size, place=disk.place)
    members = tuple({first.name: first, **kept}.values())
    return members if any(member.size for member in members) else ()
