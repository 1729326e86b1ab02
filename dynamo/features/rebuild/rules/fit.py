"""Decides which of a host's evicted members have the space to rejoin."""

from collections.abc import Iterable, Mapping
from typing import NamedTuple

import attrs

from dynamo.features.erasure_coding.rules.forecast import CodedFilesForecast
from dynamo.features.rebuild.rules.reports import format_units, group_into_units
from dynamo.kernel.ring.layout.layout import Layout, replace_host_members, without_members
from dynamo.kernel.ring.ring import Ring, RingMember
from dynamo.ops.capacity.fit import DiskForecast, DiskUsage, forecast_disks
from dynamo.text.phrases import format_size


class ReturningSpace(NamedTuple):
    """The disk of an evicted member."""

    file_system: str
    free_bytes: int
    """What new replicas may use."""

    file_bytes: int
    """The size of the files whose records it has, which it keeps, replaces or hands over."""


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
            reason = reason or _describe_shortage(shortage)
            members = exclude_members(members, shortage.names)
        return members, reason

    def _find_shortage(self, members: tuple[RingMember, ...]) -> DiskForecast | None:
        next_members = replace_host_members(self.layout.next_members, *members)
        ring = Ring(next_members, self.ring.partitions, self.ring.copies)
        fragment_bytes = self.coded_files.load(ring)
        spaces = {
            member.name: self.spaces[member.name]
            for member in members
            if member.name in self.spaces and ring.partitions_owned(member.name)
        }
        usages = {}
        loads = {}
        for name, space in spaces.items():
            share = ring.partitions_owned(name) / ring.partitions
            # The record of an erasure-coded file has no content that could be reused.
            reused_bytes = round(max(space.file_bytes - share * self.coded_files.size, 0))
            usages[name] = DiskUsage(space.file_system, space.free_bytes, reused_bytes)
            loads[name] = max(share * self.replicated_bytes, reused_bytes) + fragment_bytes[name]
        return next((disk for disk in forecast_disks(usages, loads) if not disk.fits), None)


def _describe_shortage(disk: DiskForecast) -> str:
    return (
        f"The share of {format_units(group_into_units(disk.names))} does not fit: it needs "
        f"{format_size(disk.needed)} of free space, and has {format_size(disk.free)}. Free up "
        "space there, enlarge the disk, or lower node.weight."
    )


def exclude_members(
    members: tuple[RingMember, ...], names: Iterable[str]
) -> tuple[RingMember, ...]:
    """Return a host's members without `names`, or () unless some of its disks remain."""
    remaining_members = without_members(members, *names)
    is_usable = remaining_members == members or any(member.size for member in remaining_members)
    return remaining_members if is_usable else ()
