"""Tests how hosts with disks get their shares, and divide them."""

from collections import Counter
from collections.abc import Sequence
from random import Random
from zlib import crc32

import pytest
from msgspec.structs import replace

from dynamo.kernel.hosts import member_name
from dynamo.kernel.ring.ring import Ring, RingMember

Q = 256


def host(name: str, sizes: Sequence[int]) -> list[RingMember]:
    return [RingMember(member_name(name, i), size=size, place=i) for i, size in enumerate(sizes)]


def moves(before: Ring, after: Ring) -> list[tuple[set[str], set[str]]]:
    """Return for each partition that changes hands its old owners and its new ones."""
    pairs = [(set(before.owners(p, 3)), set(after.owners(p, 3))) for p in range(Q)]
    return [(old - new, new - old) for old, new in pairs if old != new]


def room(ring: Ring) -> float:
    """Return the bytes of files that fit until the first disk is full."""
    return min(m.size * Q / ring.partitions_owned(m.name) for m in ring.members if m.size)


@pytest.mark.parametrize("hosts", [3, 5])
def test_disks_sized_1_2_4_are_almost_fully_usable(hosts: int) -> None:
    ring = Ring([m for n in range(hosts) for m in host(f"n{n}", (0, 100, 200, 400))], Q, 3)
    assert room(ring) >= 0.9 * hosts * 700 / 3


@pytest.mark.parametrize("seed", range(5))
def test_each_disk_gets_its_share_and_diskless_members_are_not_ranked(seed: int) -> None:
    rng = Random(seed)
    sizes = {f"n{n}": [0, *rng.choices(range(1, 10**13), k=rng.randint(1, 5))] for n in range(5)}
    ring = Ring([m for name in sizes for m in host(name, sizes[name])], Q, 3)
    for name, own in sizes.items():
        owned = [ring.partitions_owned(member) for member in ring.members_of(name)]
        assert all(n >= sum(owned) * size // sum(own) for n, size in zip(owned, own, strict=True))
    assert all(sizes.keys().isdisjoint(ring.ranking(partition)) for partition in range(Q))


def test_hosts_with_disks_share_by_size_and_the_others_keep_their_shares() -> None:
    plain = [RingMember(f"p{n}") for n in range(6)]
    ring = Ring([*plain, *host("a", (0, 100)), *host("b", (100, 200))], Q, 3)
    shares = [ring.share(name) for name in ("p0", "a", "a/2", "b", "b/2")]
    assert shares == pytest.approx([96, 0, 48, 48, 96])


def test_replacement_disk_takes_exactly_the_partitions_of_the_old_one() -> None:
    others = [m for n in range(4) for m in host(f"n{n}", (0, 1, 2))]
    first, small, large = host("x", (0, 1, 4))
    new = RingMember("x/4", size=small.size, place=small.place)
    before, after = (Ring([*others, first, disk, large], Q, 3) for disk in (small, new))
    assert moves(before, after) == [({"x/2"}, {"x/4"})] * before.partitions_owned("x/2")


def test_processes_keep_their_partitions_when_they_become_disks() -> None:
    before, same, more = (
        Ring(host("n1", sizes), Q, 3) for sizes in ((0, 0, 0, 0), (1, 1, 1, 1), (1, 1, 1, 1, 4))
    )
    assert not moves(before, same)
    assert len(moves(before, more)) < 1.2 * more.partitions_owned("n1/5")


def test_owner_placement_is_stable_across_releases() -> None:
    ring = Ring(host("n1", (0, 1, 2, 4)), 16, 3)
    assert "".join(ring.owners(p, 1)[0][-1] for p in range(16)) == "4434443333444422"
    assert ring.version != Ring(host("n1", (0, 1, 2, 5)), 16, 3).version


def balanced(members: Sequence[RingMember], partitions: int = Q) -> Ring:
    return Ring([replace(m, balances_fragments=True) for m in members], partitions, 3)


@pytest.mark.parametrize("prefix", ["n", "store-"])
def test_fragments_fill_twelve_hosts_with_eight_disks_evenly(prefix: str) -> None:
    ring = balanced([m for n in range(12) for m in host(f"{prefix}{n}", [0] + [16] * 8)], 1024)
    for width in (4, 6, 10):
        held = Counter(name for p in range(1024) for name in ring.owners(p, width))
        assert held.total() / 96 >= 0.95 * max(held.values())


@pytest.mark.parametrize("seed", range(6))
def test_balancing_fragments_keeps_the_owners_and_the_spread_over_zones(seed: int) -> None:
    rng = Random(seed)
    zones = {f"n{n}": rng.choice("abcd") for n in range(1 + 4 * seed)}
    sizes = {name: [0, *rng.choices(range(1, 9), k=3)] for name in zones}
    members = {m.name: replace(m, zone=zones[n]) for n in zones for m in host(n, sizes[n])}
    rings = Ring(members.values(), 64, 3), balanced(list(members.values()), 64)
    for partition in range(64):
        old, new = (ring.ranking(partition) for ring in rings)
        assert old[:3] == new[:3]
        assert sorted(name.rpartition("/")[0] for name in new) == sorted(zones)
        for width in range(len(zones)):
            spreads = [Counter(members[name].zone for name in each[:width]) for each in (old, new)]
            assert sorted(spreads[0].values()) == sorted(spreads[1].values())


def test_fragment_placement_is_stable_across_releases() -> None:
    members = [replace(m, zone=f"z{n % 3}") for n in range(20) for m in host(f"n{n}", (0, 1, 2))]
    found = [
        (ring.version, crc32(repr([ring.ranking(p) for p in range(Q)]).encode()))
        for ring in (Ring(members, Q, 3), balanced(members))
    ]
    assert found == [("27affa962914eaad", 1577197122), ("4d92be92334ffa4d", 3539109243)]
