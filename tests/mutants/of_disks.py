"""Mutants of hosts with disks: their shares, and disks that come, die and go."""

from msgspec.structs import replace

from dynamo.kernel.ring.layout.host_disks import HostDisk
from dynamo.kernel.ring.ring import Ring
from tests.mutants.patch import Edit, Mutant
from tests.support.host_members import LARGE, LAYOUT, SMALL, host_members, sizes

MEMBERS = "dynamo.kernel.membership.layout.host_processes:HostMembers"

MUTANTS = (
    Mutant(
        "disks-get-equal-parts",
        "A small disk gets as many partitions as a large one.",
        ("I20",),
        (
            Edit(
                "dynamo.kernel.ring.disk_shares:divide_by_size",
                "[size for size, _ in disks]",
                "[min(size, 1) for size, _ in disks]",
            ),
        ),
    ),
    Mutant(
        "data-directory-gets-a-share",
        "The first member keeps files on the system's disk, although that is none of the disks.",
        ("I20",),
        (
            Edit(
                "dynamo.kernel.ring.ring:Ring._divide_hosts",
                "(self._by_name[name].size, self",
                "(self._by_name[name].size or 1, self",
            ),
        ),
    ),
    Mutant(
        "lost-disk-is-awaited",
        "The ring waits for a dead disk to hand over its data.",
        ("I16", "I6"),
        (Edit(f"{MEMBERS}.lost_members", 'd.state == "lost"', "False"),),
    ),
    Mutant(
        "dead-disk-is-dropped-unasked",
        "A host gives up a disk that may only be unmounted.",
        ("I20",),
        (
            Edit(f"{MEMBERS}._plan_disk_members", "return layout.in_ring(name)", "return False"),
            Edit(f"{MEMBERS}.lost_members", 'd.state == "lost"', 'd.state == "lost" or d.fault'),
        ),
    ),
    Mutant(
        "leaving-disk-counts-as-lost",
        "Nobody waits for a disk that works and is removed, if its process restarts.",
        ("I20",),
        (Edit(f"{MEMBERS}.lost_members", 'd.state == "lost"', 'd.state != "stays"'),),
    ),
    Mutant(
        "old-disk-goes-before-the-new-one-comes",
        "The data of a replaced disk fills the other disks while the new one starts.",
        ("I20",),
        (
            Edit(
                "dynamo.kernel.ring.layout.host_disks:members_with_disks",
                "was_member and disk.place in awaited_slots",
                "False",
            ),
            Edit(f"{MEMBERS}.own_members", "len(ready_members) + len(unready_disks)", "0"),
        ),
    ),
    Mutant(
        "founders-ignore-sizes",
        "A new cluster stores files in the data directories of hosts that have disks.",
        ("I20",),
        (Edit(f"{MEMBERS}.founders", "if self._disks_of(primary.name):", "if False:"),),
    ),
)


def _has_shares_by_size() -> bool:
    ring = Ring(LAYOUT.members, 64, 3)
    return [ring.partitions_owned(member.name) for member in ring.members] == [0, 13, 51]


def _has_only_lost_disks_given_up() -> bool:
    host = host_members([replace(SMALL, state="leaves"), replace(LARGE, state="lost")])
    return host.lost_members() == ["n1/3"]


def _is_kept(*disks: HostDisk) -> bool:
    return "n1/2" in sizes(host_members([*disks, LARGE]).own_members(LAYOUT))


def _has_founders_with_sizes() -> bool:
    return sizes(host_members([SMALL], ready=["n1/2"]).founders()) == {"n1": 0, "n1/2": 10}


SITUATIONS_OF = {
    "disks-get-equal-parts": _has_shares_by_size,
    "data-directory-gets-a-share": _has_shares_by_size,
    "lost-disk-is-awaited": _has_only_lost_disks_given_up,
    "leaving-disk-counts-as-lost": _has_only_lost_disks_given_up,
    "dead-disk-is-dropped-unasked": lambda: _is_kept(replace(SMALL, fault="is gone")),
    "old-disk-goes-before-the-new-one-comes": lambda: _is_kept(
        replace(SMALL, state="leaves"), HostDisk(3, 10, SMALL.place)
    ),
    "founders-ignore-sizes": _has_founders_with_sizes,
}
