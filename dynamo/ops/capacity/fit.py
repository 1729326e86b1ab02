"""Decides whether data fits on the disks, for every plan that moves it.

Sizes assume that files are spread evenly over the partitions.
"""

from collections.abc import Iterable, Mapping
from typing import NamedTuple

from dynamo.kernel.hosts import host_of
from dynamo.kernel.ring.capacity import compute_headroom
from dynamo.text.phrases import format_count, format_size

DESCRIBED_MAX = 3


class DiskUsage(NamedTuple):
    """A member's file system, with its free and stored bytes."""

    file_system: str
    free: int
    stored: int


class DiskForecast(NamedTuple):
    """The members on one file system, and their bytes before and after a change."""

    names: tuple[str, ...]
    free: int
    stored: int
    load: float
    """What they store after the change."""

    @property
    def capacity(self) -> int:
        return max(self.stored + self.free, 0)

    @property
    def growth(self) -> int:
        return round(self.load) - self.stored

    @property
    def needed(self) -> int:
        """The free bytes with which the transfer does not pause."""
        return self.growth + compute_headroom(self.capacity) if self.growth > 0 else 0

    @property
    def fits(self) -> bool:
        return self.needed <= max(self.free, 0)


def forecast_disks(
    usages: Mapping[str, DiskUsage], loads: Mapping[str, float]
) -> list[DiskForecast]:
    """Return the file systems of the members in `loads`, which has their bytes after a change.

    Members without an entry in `usages` are left out.
    """
    names_by_file_system: dict[str, list[str]] = {}
    for name in sorted(usages):
        names_by_file_system.setdefault(usages[name].file_system, []).append(name)
    return [
        DiskForecast(
            names=tuple(name for name in names if name in loads),
            free=min(usages[name].free for name in names),
            stored=sum(usages[name].stored for name in names),
            load=sum(loads[name] for name in names if name in loads),
        )
        for names in names_by_file_system.values()
        if any(name in loads for name in names)
    ]


def describe_shortage(disks: Iterable[DiskForecast]) -> str:
    """Return sentences about the disks on which the data does not fit, or ""."""
    short_disks = sorted((d for d in disks if not d.fits), key=lambda d: d.free - d.needed)
    sentences = [
        f"{host_of(disk.names[0])} needs {format_size(disk.needed)} of free space, and has "
        f"{format_size(max(disk.free, 0))}."
        for disk in short_disks[:DESCRIBED_MAX]
    ]
    if other_disks := short_disks[DESCRIBED_MAX:]:
        sentences.append(f"Space is also short on {format_count(len(other_disks), 'other disk')}.")
    return " ".join(sentences)


def warn_of_shortage(disks: Iterable[DiskForecast], alternative: str = "") -> str:
    """Return the warning for a plan that does not fit, or "". `alternative` is a sentence."""
    if not (shortage := describe_shortage(disks)):
        return ""
    return (
        f"The data does not fit. {shortage} The transfer pauses when a disk is nearly full, which "
        "leaves little space for uploads. First add a node or disks, or delete files. "
        f"{alternative}"
    ).rstrip()
