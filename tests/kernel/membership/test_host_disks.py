"""Tests which members a host with disks asks the ring for."""

from typing import Any

from msgspec.structs import replace

from dynamo.kernel.membership.layout.host_processes import GATHER_S
from dynamo.kernel.ring.layout.host_disks import HostDisk
from dynamo.kernel.ring.layout.layout import Layout
from dynamo.kernel.ring.ring import RingMember
from tests.support.host_members import LARGE, LAYOUT, SMALL, host_members, sizes

ELSEWHERE = Layout(1, 1, (RingMember("n2"),))


def test_a_host_joins_with_the_disks_that_work() -> None:
    host = host_members([replace(SMALL, fault="is gone"), LARGE], ready=["n1/3"])
    assert sizes(host.own_members(ELSEWHERE)) == {"n1": 0, "n1/3": 40}


def test_a_host_without_a_working_disk_does_not_join() -> None:
    host = host_members([replace(SMALL, fault="is gone")])
    assert not host.own_members(ELSEWHERE)
    assert not host.founders()


def test_a_host_that_has_lost_its_list_keeps_the_disks_that_the_ring_knows() -> None:
    for listed in ([], [LARGE]):
        assert set(host_members(listed).own_members(LAYOUT)) == set(LAYOUT.members)


def test_the_last_disk_stays() -> None:
    host = host_members([replace(SMALL, state="leaves"), replace(LARGE, state="lost")])
    assert host.own_members(LAYOUT) == LAYOUT.members


def test_a_disk_that_fails_while_it_joins_does_not_block_the_ring() -> None:
    coming = LAYOUT.change([*LAYOUT.members, RingMember("n1/4", "", 1, 20, 3)])
    assert coming is not None
    host = host_members([SMALL, LARGE, HostDisk(3, 20, 3, fault="is gone")])
    assert set(host.own_members(coming)) == set(LAYOUT.members)


def test_a_replaced_disk_stays_however_long_the_new_one_takes() -> None:
    host = host_members([replace(SMALL, state="leaves"), LARGE, HostDisk(3, 20, 1, "/new")])
    clock: Any = host.clock
    host.own_members(LAYOUT)
    clock.advance(GATHER_S)
    assert set(host.own_members(LAYOUT)) == set(LAYOUT.members)
    assert "does not use its disk /new yet" in host.shortfall_reason(LAYOUT)
