"""Checks that the ring follows each host's configured disk list (I20)."""

from __future__ import annotations

from collections.abc import Iterator

from dynamo.kernel.hosts import host_of, member_name
from dynamo.kernel.ring.layout.layout import Layout, on_host
from dynamo.kernel.ring.ring import Ring
from dynamo.sim.world.world import World


def uneven_shares(ring: Ring) -> Iterator[str]:
    """Describe each disk whose partition count is too low for its size."""
    for host in ring.hosts:
        members = on_host(ring.members, host)
        size = sum(member.size for member in members)
        owned = {member.name: ring.partitions_owned(member.name) for member in members}
        for member in members if size else ():
            least = sum(owned.values()) * member.size // size
            if owned[member.name] < least or (owned[member.name] and not member.size):
                yield f"{member} has a wrong share of the partitions of its host: {owned}"


def unasked_changes(world: World, before: Layout, layout: Layout) -> Iterator[str]:
    """Describe each way in which a new layout contradicts the configured disk lists."""
    members = {member.name: member for member in layout.next_members}
    for host in dict.fromkeys(map(host_of, members)):
        listed = world.disks[host].listed
        own = on_host(layout.next_members, host)
        if listed and not before.knows(host) and not any(member.size for member in own):
            yield f"{host} has disks, but enters the ring without sizes: {own}"
        for disk in listed:
            name = member_name(host, disk.index)
            if name in layout.removed and name not in before.removed and disk.state != "lost":
                yield f"{name} is removed without draining, although its disk was not declared lost"
            if name in members or name not in (m.name for m in before.next_members):
                continue
            if disk.state == "stays" and before.in_ring(name):
                yield f"{name} leaves the ring, although its disk should stay"
            for new in (d for d in listed if d.place == disk.place and d.state == "stays"):
                if (
                    new is not disk
                    and not new.fault
                    and member_name(host, new.index) not in members
                ):
                    yield f"{name} leaves the ring before its replacement disk has joined"
