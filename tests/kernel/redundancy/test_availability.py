"""The availability rules, compared with trying every failure on real preference lists."""

from itertools import combinations
from random import Random

import attrs
import pytest

from dynamo.kernel.coordinator.quorum_options import Defaults, resolve_options
from dynamo.kernel.coordinator.requests import RequestOptions
from dynamo.kernel.model.bucket import BucketProperties
from dynamo.kernel.redundancy.rules.availability import (
    BucketRequirements,
    ClusterAvailability,
    RingOutage,
)
from dynamo.kernel.redundancy.rules.failure_domains import FailureDomains
from dynamo.kernel.redundancy.rules.participants import Impairment
from dynamo.kernel.redundancy.rules.shards import FragmentPlacement
from dynamo.kernel.ring.preference_list import make_preference_list
from dynamo.kernel.ring.ring import Ring, RingMember
from tests.support.surveys import survey_of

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


@pytest.mark.parametrize("seed", range(60))
def test_the_spare_allows_for_dead_disks_and_shared_devices(seed: int) -> None:
    rng = Random(seed)
    n = rng.randint(2, 5)
    ring = ring_of(NAMES[: rng.randint(n, min(2 * n, 7))])
    needed = rng.randint(1, n // 2 + 1)
    needs = needs_of(ring, n=n, r=needed, w=needed, quorum=rng.choice(("strict", "sloppy")))
    dead = set(rng.sample(ring.hosts, rng.randint(0, 2)))
    devices = {name: rng.choice(("x", "y", name, name, name)) for name in ring.hosts}
    domains = FailureDomains.from_devices({name: [device] for name, device in devices.items()})
    impairments = dict.fromkeys(dead, Impairment.UNWRITABLE)

    def is_fatal(lost: tuple[str, ...]) -> bool:
        up = {name for name in devices if devices[name] not in lost}
        lists = (
            make_preference_list(ring.ranking(p), n, up.__contains__, needs.read.strict)
            for p in range(ring.partitions)
        )
        return any(
            len(set(nodes.names) - dead) < needed or (up - dead).isdisjoint(nodes.owners)
            for nodes in lists
        )

    all_devices = set(devices.values())
    exact = next(k for k in range(8) if any(map(is_fatal, combinations(all_devices, k)))) - 1
    spare = (
        RingOutage(ring, None, frozenset(), frozenset(), impairments, domains).assess(needs).spare
    )
    assert (spare < 0) == (exact < 0)
    # A failure that takes down a dead disk's member makes room for a fallback.
    assert spare <= exact if dead and domains.shared else spare == exact


@pytest.mark.parametrize(
    ("devices", "durability"), [("123456", 2), ("112233", 2), ("121345", 1), ("111111", 0)]
)
def test_only_replicas_on_one_device_lower_the_durability(devices: str, durability: int) -> None:
    ring = Ring(map(RingMember, "abcdef", "xxyyzz", strict=False), 64, 3)
    domains = FailureDomains.from_devices(dict(zip("abcdef", devices, strict=True)))
    survey = survey_of(ring, availability=ClusterAvailability(domains=domains))
    assert (survey.durability, survey.spare_hosts, survey.grade.state) == (durability, 2, "healthy")


def test_hosts_are_grouped_by_any_known_device_of_any_process() -> None:
    devices = {
        "a": "1",
        "a/2": "2",
        "b": "23",
        "c": "3",
        "d": "4",
        "d/2": "4",
        "e": [""],
        "f": [""],
    }
    assert FailureDomains.from_devices(devices).shared == (("a", "b", "c"),)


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
