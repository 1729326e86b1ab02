"""The availability rules, compared with trying every failure on real preference lists."""

from __future__ import annotations

from itertools import combinations
from random import Random

import attrs
import pytest

from dynamo.kernel.coordinator.quorum_options import Defaults, resolve_options
from dynamo.kernel.coordinator.requests import RequestOptions
from dynamo.kernel.model.bucket import BucketProperties
from dynamo.kernel.redundancy.rules.availability import BucketRequirements, RingOutage
from dynamo.kernel.redundancy.rules.shards import FragmentPlacement
from dynamo.kernel.ring.preference_list import make_preference_list
from dynamo.kernel.ring.ring import Ring, RingMember

NAMES = "abcdefg"


def ring_of(names: str) -> Ring:
    return Ring(map(RingMember, names), 16, 3)


def needs_of(
    ring: Ring, scheme: FragmentPlacement | None = None, **properties
) -> BucketRequirements:
    settings = RequestOptions(), BucketProperties(**properties), Defaults(), len(ring.hosts)
    read, write = (resolve_options(*settings, kind) for kind in ("read", "write"))
    return BucketRequirements(read, write, scheme=scheme)


def list_failures(
    ring: Ring, needs: BucketRequirements, down: set[str]
) -> tuple[set[int], set[int]]:
    """Return the partitions in which reads fail, and those in which writes do."""
    unreadable, unwritable = set(), set()
    for partition in range(ring.partitions):
        ranking, quorum = ring.ranking(partition), needs.read
        nodes = make_preference_list(ranking, quorum.n, lambda n: n not in down, quorum.strict)
        if len(nodes.targets) < quorum.r or down.issuperset(nodes.owners):
            unreadable.add(partition)
        if len(nodes.targets) < quorum.w:
            unwritable.add(partition)
    return unreadable, unwritable


@pytest.mark.parametrize("seed", range(40))
def test_the_spare_is_the_most_failures_that_fail_no_request(seed: int) -> None:
    rng = Random(seed)
    ring = ring_of(NAMES[: rng.randint(2, 7)])
    n = rng.randint(1, 5)
    r, w = (rng.choice(("quorum", rng.randint(1, n))) for _ in "rw")
    needs = needs_of(ring, n=n, r=r, w=w, quorum=rng.choice(("strict", "sloppy")))
    down = set(rng.sample(ring.hosts, rng.randint(0, 2)))
    prospect = RingOutage(ring, None, frozenset(down)).assess(needs)
    assert (prospect.unreadable, prospect.unwritable) == list_failures(ring, needs, down)
    assert prospect.can_list == (not prospect.unreadable)
    up = sorted(set(ring.hosts) - down)
    fatal = (
        count
        for count in range(len(up) + 1)
        for more in combinations(up, count)
        if any(list_failures(ring, needs, down.union(more)))
    )
    assert prospect.spare == next(fatal) - 1


def test_missing_fragments_fail_only_reads() -> None:
    ring = ring_of("abcdef")
    needs = needs_of(ring, FragmentPlacement(ring, 5, 6, 5), n=5, quorum="strict")
    assert RingOutage(ring, None, frozenset()).assess(needs).spare == 1
    prospect = RingOutage(ring, None, frozenset("ab")).assess(needs)
    assert (len(prospect.unreadable), prospect.unwritable, prospect.can_list) == (16, set(), True)


def test_a_strict_write_needs_a_majority_for_its_timestamp() -> None:
    ring = ring_of("abc")
    outage = RingOutage(ring, None, frozenset("ab"))
    for conflicts, unwritable in (("siblings", 0), ("latest", 16)):
        needs = needs_of(ring, r=1, w=1, quorum="strict", conflicts=conflicts)
        assert len(outage.assess(needs).unwritable) == unwritable
    assert not outage.can_change_buckets


def test_writes_and_linearizable_reads_need_both_rings() -> None:
    ring = ring_of("abc")
    outage = RingOutage(ring, ring_of("abcd"), frozenset("cd"))
    siblings = outage.assess(needs_of(ring, quorum="strict"))
    latest = outage.assess(needs_of(ring, quorum="strict", conflicts="latest"))
    assert siblings.unwritable == latest.unwritable == latest.unreadable != set()
    assert (siblings.unreadable, latest.can_list) == (set(), True)


def test_an_owner_that_recovers_from_one_that_is_down_counts_only_in_a_sloppy_read() -> None:
    ring = ring_of("abc")
    outage = RingOutage(ring, None, frozenset("a"), frozenset([("b", 3, 5)]))
    strict, sloppy = (outage.assess(needs_of(ring, quorum=each)) for each in ("strict", "sloppy"))
    assert (strict.unreadable, strict.unwritable, strict.can_list) == ({5}, set(), False)
    assert (sloppy.spare, sloppy.may_miss_writes) == (0, True)


def test_a_versioned_write_needs_r_responses_but_no_owner() -> None:
    ring = ring_of("abcdef")
    outage = RingOutage(ring, None, frozenset(ring.owners(0, 3)))
    for r, is_writable in ((2, True), (4, False)):
        needs = attrs.evolve(needs_of(ring, n=max(r, 3), r=r, w=1), is_versioned=True)
        assert (0 not in outage.assess(needs).unwritable) == is_writable
