"""Decides which of a host's evicted members have the space to rejoin."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Mapping
from typing import NamedTuple

import attrs

from dynamo.features.erasure_coding.rules.forecast import CodedFilesForecast
from dynamo.features.rebuild.rules.decision import compute_headroom
from dynamo.features.rebuild.rules.reports import format_units, group_into_units
from dynamo.kernel.ring.layout.layout import Layout, replace_host_members, without_members
from dynamo.kernel.ring.ring import Ring, RingMember
from dynamo.text.phrases import format_size


class ReturningSpace(NamedTuple):
    """The disk of an evicted member."""

    file_system: str
    free_bytes: int
    """What new replicas may use."""

    file_bytes: int
    """The size of the files whose records it has, which it keeps, replaces or hands over."""


class SpaceShortage(NamedTuple):
    """The members on a file system that is too full for their share of the data."""

    names: tuple[str, ...]
    needed_bytes: int
    free_bytes: int

    def describe(self) -> str:
        return (
            f"The share of {format_units(group_into_units(self.names))} does not fit: it needs "
            f"{format_size(self.needed_bytes)} of free space, and has "
            f"{format_size(self.free_bytes)}. Free up space there, enlarge the disk, or lower "
            "node.weight."
        )


@attrs.frozen(kw_only=True)
class ReturnForecast:
    """The data of the cluster, and the space of one host's evicted members."""

    layout: Layout
    ring: Ring
    replicated_bytes: int
    """The logical size of the files that are not erasure-coded."""

    coded_files: CodedFilesForecast
    spaces: Mapping[str, ReturningSpace]

    def select_members(self, members: tuple[RingMember, ...]) -> tuple[tuple[RingMember, ...], str]:
        """Return the members of a host that fit, and why the others do not. This is slow.

        Without one disk, the others take its share, so they are checked again.
        """
        reason = ""
        while members and (shortage := self._find_shortage(members)):
            reason = reason or shortage.describe()
            members = exclude_members(members, shortage.names)
        return members, reason

    def _find_shortage(self, members: tuple[RingMember, ...]) -> SpaceShortage | None:
        next_members = replace_host_members(self.layout.next_members, *members)
        ring = Ring(next_members, self.ring.partitions, self.ring.copies)
        fragment_bytes = self.coded_files.load(ring)
        spaces = {
            member.name: self.spaces[member.name]
            for member in members
            if member.name in self.spaces and ring.partitions_owned(member.name)
        }
        missing_bytes = Counter[str]()
        for name, space in spaces.items():
            share = ring.partitions_owned(name) / ring.partitions
            # The record of an erasure-coded file has no content that could be reused.
            reused_bytes = max(space.file_bytes - share * self.coded_files.size, 0)
            replica_bytes = max(share * self.replicated_bytes - reused_bytes, 0)
            missing_bytes[space.file_system] += round(replica_bytes + fragment_bytes[name])
        for space in spaces.values():
            growth_bytes = missing_bytes[space.file_system]
            needed_bytes = growth_bytes + compute_headroom(growth_bytes)
            if needed_bytes > space.free_bytes:
                names = (name for name in spaces if spaces[name].file_system == space.file_system)
                return SpaceShortage(tuple(names), needed_bytes, space.free_bytes)
        return None


def exclude_members(
    members: tuple[RingMember, ...], names: Iterable[str]
) -> tuple[RingMember, ...]:
    """Return a host's members without `names`, or () unless some of its disks remain."""
    remaining_members = without_members(members, *names)
    is_usable = remaining_members == members or any(member.size for member in remaining_members)
    return remaining_members if is_usable else ()
