"""The first member of the host n1, among made-up peers, to see which members it asks for."""

from collections.abc import Iterable, Sequence
from types import SimpleNamespace
from typing import Any

from twisted.internet.task import Clock

from dynamo.kernel.gossip.swim.member import Role
from dynamo.kernel.membership.layout.host_processes import HostMembers
from dynamo.kernel.ring.layout.host_disks import HostDisk, HostDiskList
from dynamo.kernel.ring.layout.layout import Layout
from dynamo.kernel.ring.ring import RingMember

FIRST = RingMember("n1")
SMALL, LARGE = HostDisk(1, 10, 1), HostDisk(2, 40, 2)
LAYOUT = Layout(1, 1, (FIRST, RingMember("n1/2", "", 1, 10, 1), RingMember("n1/3", "", 1, 40, 2)))
"""A ring with the disks `SMALL` and `LARGE`."""


def host_members(disks: Sequence[HostDisk], ready: Iterable[str] = ()) -> HostMembers:
    """Return n1 with these disks. `ready` can join."""
    joining = SimpleNamespace(role=Role.JOINING)
    peer = SimpleNamespace(member=joining, problem="", can_join=lambda layout: True)
    peers: Any = SimpleNamespace(
        by_name=dict.fromkeys(ready, peer), founders=lambda me, **_: [me], record=lambda name: None
    )
    return HostMembers(FIRST, 1, HostDiskList(tuple(disks)), peers, Clock())


def sizes(members: Iterable[RingMember]) -> dict[str, int]:
    """Return the size of each member."""
    return {member.name: member.size for member in members}
