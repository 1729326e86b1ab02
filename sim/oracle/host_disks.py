"""Checks that the ring follows each host's configured disk list (I20)."""

from collections.abc import Iterator

from dynamo.kernel.hosts import host_of, member_name
from dynamo.kernel.ring.layout.layout import Layout, members_on_host
from dynamo.kernel.ring.ring import Ring
from sim.world.world import World


def describe_uneven_shares(ring: Ring) -> Iterator[str]:
    """Describe each disk whose partition count is too low for its size."""
    for host in ring.hosts:
        members = members_on_host(ring.members, host)
        total_size = sum(member.size for member in members)
        partition_counts = {member.name: ring.partitions_owned(member.name) for member in members}
        for member in members if total_size else ():
            min_share = sum(partition_counts.values()) * member.size // total_size
            if partition_counts[member.name] < min_share or (
                partition_counts[member.name] and not member.size
            ):
                yield (
                    f"{member} has a wrong share of the partitions of its host: {partition_counts}"
                )


def describe_unrequested_changes(world: World, old_layout: Layout, layout: Layout) -> Iterator[str]:
    """Describe each way in which a new layout contradicts the configured disk lists."""
    members = {member.name: member for member in layout.next_members}
    for host in dict.fromkeys(map(host_of, members)):
        disks = world.disks[host].entries
        host_members = members_on_host(layout.next_members, host)
        if (
            disks
            and not old_layout.has_member(host)
            and not any(member.size for member in host_members)
        ):
            yield f"{host} has disks, but enters the ring without sizes: {host_members}"
        for disk in disks:
            name = member_name(host, disk.index)
            if name in layout.removed and name not in old_layout.removed and disk.state != "lost":
                yield f"{name} is removed without draining, although its disk was not declared lost"
            if name in members or name not in (m.name for m in old_layout.next_members):
                continue
            if disk.state == "stays" and old_layout.in_ring(name):
                yield f"{name} leaves the ring, although its disk should stay"
            for replacement in (d for d in disks if d.place == disk.place and d.state == "stays"):
                if (
                    replacement is not disk
                    and not replacement.fault
                    and member_name(host, replacement.index) not in members
                ):
                    yield f"{name} leaves the ring before its replacement disk has joined"
