"""The promises of the ring, some of them compared with a simple oracle."""

import os
import random
import subprocess
import sys
from collections import Counter
from itertools import combinations
from math import floor, log

import pytest
from hypothesis import assume, given, settings
from hypothesis import strategies as st

from dynamo.kernel.ring.capacity import split_by_weight, spread_over_zones, target_replica_shares
from dynamo.kernel.ring.placement import CAP
from dynamo.kernel.ring.rendezvous import minus_ln
from dynamo.kernel.ring.ring import PARTITIONS_MAX, Ring, RingMember
from tests.support.examples import examples
from tests.support.random_seeds import make_seeds

properties = settings(deadline=None, max_examples=examples(40))

members_of_any_kind = st.lists(
    st.builds(
        RingMember,
        name=st.text("abcdefgh-", min_size=1, max_size=4),
        zone=st.sampled_from(["", "east", "west", "north", "south"]),
        weight=st.sampled_from([0.01, 0.5, 1.0, 1.0, 2.0, 3.7, 50.0]),
    ),
    max_size=12,
    unique_by=lambda member: member.name,
)
some_partitions = st.sampled_from([1, 2, 16, 64])
some_copies = st.integers(1, 5)


def plain(count: int, salt: str = "node", zones: int = 1) -> list[RingMember]:
    return [RingMember(f"{salt}{i}", f"zone{i % zones}") for i in range(count)]


def held(ring: Ring) -> set[tuple[int, str]]:
    """Return every pair of a partition and one of its owners."""
    pairs = range(ring.partitions)
    return {(p, name) for p in pairs for name in ring.owners(p, ring.copies)}


def zone_spread_is_even(ring: Ring, names: tuple[str, ...]) -> bool:
    """Return True if no other choice of as many nodes is spread more evenly over the zones."""
    zone_of = {member.name: member.zone for member in ring.members}

    def unevenness(chosen: tuple[str, ...]) -> list[int]:
        return sorted(Counter(zone_of[name] for name in chosen).values(), reverse=True)

    everybody = tuple(zone_of)
    return unevenness(names) == min(unevenness(c) for c in combinations(everybody, len(names)))


@properties
@given(members_of_any_kind, some_partitions, some_copies, st.randoms(use_true_random=False))
@pytest.mark.long
def test_the_order_of_members_does_not_matter(
    members: list[RingMember], partitions: int, copies: int, rng: random.Random
) -> None:
    """Nodes may learn of the members in different orders, but need the same ring."""
    shuffled = list(members)
    rng.shuffle(shuffled)

    one, other = Ring(members, partitions, copies), Ring(shuffled, partitions, copies)

    assert one.version == other.version
    assert one == other
    assert all(one.ranking(p) == other.ranking(p) for p in range(partitions))


@pytest.mark.long
def test_placement_is_the_same_in_all_processes_and_versions() -> None:
    """The processes have different hash seeds. The expected value is fixed, because another
    placement in a later version would move data."""
    program = (
        "from dynamo.kernel.ring.ring import Ring, RingMember\n"
        "from hashlib import blake2b\n"
        "ms = [RingMember(f'n{i}', f'z{i % 4}', 1 + i % 3) for i in range(60)]\n"
        "ring = Ring(ms, 256, 3)\n"
        "text = repr([ring.ranking(p) for p in range(256)]).encode()\n"
        "print(ring.version, blake2b(text, digest_size=8).hexdigest())\n"
    )

    said = {
        subprocess.check_output(
            [sys.executable, "-c", program], env={**os.environ, "PYTHONHASHSEED": seed}, text=True
        )
        for seed in ("1", "2")
    }

    assert said == {GOLDEN}


GOLDEN = "42ab257ad7b3af93 2b15e97358a6a67b\n"


@properties
@given(members_of_any_kind, some_partitions, some_copies)
def test_a_ranking_has_each_member_once_and_the_owners_first(
    members: list[RingMember], partitions: int, copies: int
) -> None:
    ring = Ring(members, partitions, copies)

    for p in range(partitions):
        ranking = ring.ranking(p)
        assert sorted(ranking) == [member.name for member in ring.members]
        assert ring.ranking(p) is ranking
        for n in range(len(members) + 2):
            assert ring.owners(p, n) == ranking[:n]


@properties
@given(members_of_any_kind, st.sampled_from([1, 16]), some_copies)
def test_replicas_are_spread_evenly_over_the_zones(
    members: list[RingMember], partitions: int, copies: int
) -> None:
    """No other choice of nodes would be more even, however many nodes of a ranking are taken."""
    assume(len(members) <= 9)
    ring = Ring(members, partitions, copies)

    for p in range(partitions):
        for n in range(len(members) + 1):
            assert zone_spread_is_even(ring, ring.owners(p, n))


@properties
@given(members_of_any_kind, some_partitions, some_copies)
def test_shares_and_owned_partitions_add_up_to_all_replicas(
    members: list[RingMember], partitions: int, copies: int
) -> None:
    """No share is larger than the number of partitions."""
    ring = Ring(members, partitions, copies)
    copies_there_are = partitions * min(copies, len(members))

    names = [member.name for member in ring.members]
    counts = Counter(name for _, name in held(ring))
    assert {name: ring.partitions_owned(name) for name in names} == {n: counts[n] for n in names}
    assert sum(counts.values()) == copies_there_are
    assert sum(map(ring.share, names)) == pytest.approx(copies_there_are)
    assert all(0 < ring.share(name) <= partitions * (1 + 1e-9) for name in names)


@pytest.mark.parametrize(
    ("size", "partitions", "zones"),
    [(3, 1024, 1), (4, 256, 1), (5, 256, 5), (10, 512, 1), (30, 1024, 1), (30, 1024, 3),
     (31, 2048, 4), (61, 2048, 1)],
)  # fmt: skip
@pytest.mark.parametrize("salt", make_seeds("abc", 1))
@pytest.mark.long
def test_no_node_owns_much_more_than_its_share(
    size: int, partitions: int, zones: int, salt: str
) -> None:
    """The limit is 5 % more. It holds if the nodes own at least 100 partitions on average."""
    assert partitions * 3 / size >= 100
    ring = Ring(plain(size, salt, zones), partitions, 3)

    for member in ring.members:
        assert ring.partitions_owned(member.name) <= CAP * ring.share(member.name) + 1e-9


@settings(deadline=None, max_examples=examples(15))
@given(st.lists(st.sampled_from([0.5, 1.0, 2.0, 3.0]), min_size=4, max_size=20), st.integers(1, 3))
@pytest.mark.long
def test_no_weighted_node_owns_much_more_than_its_share(weights: list[float], copies: int) -> None:
    ring = Ring([RingMember(f"n{i}", weight=w) for i, w in enumerate(weights)], 1024, copies)
    assume(1024 * copies / len(weights) >= 100)

    for member in ring.members:
        assert ring.partitions_owned(member.name) <= CAP * ring.share(member.name) + 1e-9


@pytest.mark.parametrize(
    ("size", "partitions", "zones"),
    [(3, 1024, 1), (4, 512, 1), (5, 256, 1), (10, 512, 1), (30, 2048, 1), (30, 2048, 3),
     (12, 1024, 3)],
)  # fmt: skip
@pytest.mark.parametrize("salt", make_seeds("ab", 1))
@pytest.mark.long
def test_a_join_or_leave_moves_little_data(
    size: int, partitions: int, zones: int, salt: str
) -> None:
    """At most 1.2 times as many copies move as the node gets or gives up."""
    everybody = plain(size + 1, salt, zones)
    before, after = Ring(everybody[:-1], partitions, 3), Ring(everybody, partitions, 3)
    ideal = partitions * 3 / (size + 1)

    joined = len(held(after) - held(before))
    left = len(held(before) - held(after))

    assert joined <= 1.2 * ideal
    assert left <= 1.2 * ideal


@pytest.mark.long
def test_a_node_with_twice_the_weight_owns_twice_as_much() -> None:
    ring = Ring([RingMember(f"n{i}", weight=1 + i % 2) for i in range(12)], 4096, 3)

    light, heavy = ring.partitions_owned("n0"), ring.partitions_owned("n1")

    assert ring.share("n1") == pytest.approx(2 * ring.share("n0"))
    assert heavy / light == pytest.approx(2, rel=0.1)


def test_a_very_heavy_node_owns_each_partition_once() -> None:
    """The other nodes share the remaining copies."""
    ring = Ring([RingMember("giant", weight=1000), *plain(4)], 1024, 3)

    assert ring.share("giant") == ring.partitions_owned("giant") == 1024
    assert ring.share("node0") == pytest.approx(512)
    assert max(ring.partitions_owned(f"node{i}") for i in range(4)) <= floor(CAP * 512)


def test_a_zone_with_one_node_has_a_replica_of_each_partition() -> None:
    """There are as many zones as copies here, so each zone needs a copy, however small it is."""
    ring = Ring([RingMember("lone", "small", 0.1), *plain(4, "a"), *plain(4, "b", 2)], 256, 3)

    assert {m.zone for m in ring.members} == {"small", "zone0", "zone1"}
    assert ring.partitions_owned("lone") == ring.share("lone") == 256


def test_each_node_is_the_primary_owner_equally_often() -> None:
    """The same holds for the first two owners."""
    ring = Ring(plain(10), 1024, 3)

    for n in (1, 2):
        counts = Counter(name for p in range(1024) for name in ring.owners(p, n))
        for member in ring.members:
            fair = ring.partitions_owned(member.name) * n / 3
            assert counts[member.name] == pytest.approx(fair, rel=0.12)


def test_the_first_fallback_of_a_removed_node_becomes_an_owner() -> None:
    """This is so for most partitions. The copies that the fallback kept are then already in the
    right place."""
    ring = Ring(plain(10), 1024, 3)
    smaller = Ring([m for m in ring.members if m.name != "node4"], 1024, 3)

    mine = [p for p in range(1024) if "node4" in ring.owners(p, 3)]
    kept = sum(ring.ranking(p)[3] in smaller.owners(p, 3) for p in mine)

    assert kept / len(mine) > 0.8


def test_a_large_ring_can_rank_all_its_members() -> None:
    """Only the nearest members are ranked beforehand."""
    ring = Ring(plain(120, zones=2), 64, 2)

    assert all(len(set(ring.ranking(p))) == 120 for p in range(64))
    assert ring.ranking(3)[:2] == ring.owners(3, 2)


@pytest.mark.parametrize("partitions", [1, 2, 1024])
def test_a_ring_with_twice_the_partitions_splits_each_in_two(partitions: int) -> None:
    """The top bits of a key's hash are the number of its partition."""
    ring, finer = Ring([], partitions, 3), Ring([], partitions * 2, 3)

    for i in range(200):
        key = str(i).encode()
        p = ring.partition(b"bucket-1", key)
        assert 0 <= p < partitions
        assert finer.partition(b"bucket-1", key) // 2 == p
    if partitions == 1024:
        assert ring.partition(b"bucket-1", b"k") != ring.partition(b"bucket-2", b"k")


@pytest.mark.long
def test_keys_are_spread_evenly_over_the_partitions() -> None:
    """The sum is the statistic of a chi-squared test."""
    ring = Ring([], 64, 3)

    counts = Counter(ring.partition(b"bucket-1", str(i).encode()) for i in range(64_000))

    assert sum((counts[p] - 1000) ** 2 / 1000 for p in range(64)) < 120


def test_a_ring_may_be_empty() -> None:
    """This is the case before any member is known."""
    ring = Ring([], 16, 3)

    assert ring.ranking(0) == ring.owners(5, 3) == ()
    assert len(ring.version) == 16
    with pytest.raises(KeyError):
        ring.share("nobody")


def test_the_version_depends_on_everything_that_affects_placement() -> None:
    """So two rings with the same version have the same owners."""
    rings = [
        Ring(plain(3), 16, 3),
        Ring(plain(4), 16, 3),
        Ring(plain(3), 32, 3),
        Ring(plain(3), 16, 2),
        Ring(plain(3, zones=3), 16, 3),
        Ring([RingMember("node0", "zone0", 2.0), *plain(3)[1:]], 16, 3),
    ]

    assert len({ring.version for ring in rings}) == len(rings)
    assert all(int(ring.version, 16) >= 0 and len(ring.version) == 16 for ring in rings)
    whole = Ring([RingMember("a", "", 1), RingMember("b")], 16, 3)
    assert whole.version == Ring([RingMember("a"), RingMember("b")], 16, 3).version
    assert hash(whole) == hash(Ring([RingMember("a"), RingMember("b")], 16, 3))
    assert whole.version in repr(whole)


@pytest.mark.parametrize("partitions", [0, -2, 3, 1000, PARTITIONS_MAX * 2])
def test_the_number_of_partitions_must_be_a_power_of_two(partitions: int) -> None:
    with pytest.raises(ValueError, match="power of two"):
        Ring([], partitions, 3)


def test_invalid_members_are_rejected() -> None:
    for weight in (0.0, -1.0, float("nan"), float("inf")):
        with pytest.raises(ValueError, match="weight"):
            RingMember("a", "", weight)
    with pytest.raises(ValueError, match="name"):
        RingMember("")
    with pytest.raises(ValueError, match="same name"):
        Ring([RingMember("a"), RingMember("a", "elsewhere")], 16, 3)
    with pytest.raises(ValueError, match="copies"):
        Ring([], 16, 0)


@properties
@given(st.lists(st.tuples(st.floats(0.01, 100), st.floats(0, 5), st.floats(0, 5)), min_size=1),
       st.floats(0, 1))  # fmt: skip
def test_an_amount_is_split_by_weight_within_bounds(
    items: list[tuple[float, float, float]], part: float
) -> None:
    """The parts add up to the amount. Those that are not at a bound are in proportion to their
    weights."""
    weights = [weight for weight, _, _ in items]
    lows = [min(a, b) for _, a, b in items]
    highs = [max(a, b) for _, a, b in items]
    amount = sum(lows) + part * (sum(highs) - sum(lows))

    parts = split_by_weight(amount, weights, lows, highs)

    assert sum(parts) == pytest.approx(amount, abs=1e-6)
    assert all(lo - 1e-6 <= x <= hi + 1e-6 for x, lo, hi in zip(parts, lows, highs, strict=True))
    level = [
        x / w
        for x, w, lo, hi in zip(parts, weights, lows, highs, strict=True)
        if lo + 1e-6 < x < hi - 1e-6
    ]
    assert not level or max(level) == pytest.approx(min(level), rel=1e-3)


def test_a_node_alone_in_its_zone_gets_a_replica_of_each_partition() -> None:
    """The three nodes of the other zone share the remaining two copies."""
    spread = spread_over_zones(["a", "a", "a", "b"], 3)

    assert (spread.low, spread.high) == ([2, 1], [3, 1])
    assert target_replica_shares([1, 1, 1, 1], spread, 300, 3) == pytest.approx(
        [200, 200, 200, 300]
    )


@properties
@given(st.floats(1e-300, 1))
def test_minus_ln_is_the_logarithm(x: float) -> None:
    """The ring computes it itself, because the last digits of a library's logarithm differ between
    machines."""
    assert minus_ln(x) == pytest.approx(-log(x), rel=1e-12, abs=1e-15)
