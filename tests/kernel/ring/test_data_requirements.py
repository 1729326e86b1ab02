"""The data that a node must pull before the ring changes, compared with simple definitions."""

from itertools import combinations

from hypothesis import given
from hypothesis import strategies as st

from dynamo.kernel.quorum.counting import majority
from dynamo.kernel.ring.layout.data_requirements import (
    PullRequirements,
    find_stale_owners,
    gained_partitions,
    owners_of_unpulled_partition,
    pull_requirements,
    shrunk_partitions,
)
from dynamo.kernel.ring.ring import Ring, RingMember
from dynamo.kernel.ring.source_evidence import Pair

NAMES = ("n1", "n2", "n3", "n4", "n5", "n6")
PARTITIONS = 8
CLASSES = (2, 3)


def ring_of(names: set[str]) -> Ring:
    return Ring([RingMember(name) for name in sorted(names)], PARTITIONS, 3)


rings = st.sets(st.sampled_from(NAMES), min_size=1).map(ring_of)
some = st.sets(st.sampled_from(NAMES))


def removed_by(coming: Ring) -> set[str]:
    """Return the nodes that are not in a ring. Here all of them are gone for good if down."""
    return set(NAMES) - {member.name for member in coming.members}


def asked(
    ring: Ring, coming: Ring, me: str, there: set[str], taken: set[Pair] | None = None
) -> PullRequirements:
    had = taken or set()
    return pull_requirements(
        ring,
        coming,
        me,
        CLASSES,
        removed=removed_by(coming),
        is_up=lambda n: n in there,
        is_pulled=lambda pair: pair in had,
    )


@given(rings, rings, st.sampled_from(NAMES), some)
def test_a_new_owner_pulls_from_every_owner_that_is_up(
    ring: Ring, coming: Ring, me: str, there: set[str]
) -> None:
    found = asked(ring, coming, me, there)
    for partition in range(PARTITIONS):
        for copies in CLASSES:
            owners = ring.owners(partition, copies)
            got = {o for p, o, c in found.pairs if (p, c) == (partition, copies)}
            new = coming.owners(partition, copies)
            if me in new and (me not in owners or len(new) < len(owners)):
                assert got >= (set(owners) & there) - {me}
                assert got <= set(owners)
                if partition not in found.waiting:
                    assert got <= there, "the node waits for an owner that it does not need"
            else:
                assert not got, "the node pulls data that it does not need"
    assert me not in {owner for _, owner, _ in found.pairs}


@given(rings, rings, st.sampled_from(NAMES), some)
def test_a_new_owner_gets_every_acknowledged_write(
    ring: Ring, coming: Ring, me: str, there: set[str]
) -> None:
    """The node pulls from a majority of the owners, so at least one of them has the write. Owners
    that are gone for good do not count. A partition with too few owners waits."""
    found = asked(ring, coming, me, there)
    there = there | {me}
    staying = {member.name for member in coming.members}
    for partition, copies in gained_partitions(ring, coming, me, CLASSES):
        owners = ring.owners(partition, copies)
        counted = [o for o in owners if o in there or o in staying]
        sources = {o for p, o, c in found.pairs if (p, c) == (partition, copies)} & there
        sources |= {me} & set(owners)
        enough = all(
            set(quorum) & sources for quorum in combinations(counted, len(counted) // 2 + 1)
        )
        # Half of an even number would meet every majority too. It is not enough, because some
        # acknowledgements may have come from owners that are gone for good.
        most = len(sources) > len(counted) // 2 or not counted
        if partition not in found.waiting:
            assert most
            assert enough or not counted
    for partition, missed in found.waiting.items():
        assert missed
        assert not set(missed) & there
        assert set(missed) <= staying, "the node waits for an owner that is being removed"
        of_it = [c for p, c in gained_partitions(ring, coming, me, CLASSES) if p == partition]
        short = []
        for copies in of_it:
            owners = ring.owners(partition, copies)
            counted = [o for o in owners if o in there or o in staying]
            if len([o for o in counted if o in there]) <= len(counted) // 2 and counted:
                short.append(copies)
        assert short
        pairs = {(o, c) for p, o, c in found.pairs if p == partition}
        for name in missed:
            assert any((name, copies) in pairs for copies in short)


@given(rings, rings, st.sampled_from(NAMES), some, some)
def test_an_owner_may_go_down_after_its_data_was_pulled(
    ring: Ring, coming: Ring, me: str, there: set[str], later: set[str]
) -> None:
    first = asked(ring, coming, me, there)
    had = {pair for pair in first.pairs if pair[1] in there}
    then = asked(ring, coming, me, there & later, had)
    if not first.waiting:
        assert then.waiting == {}
        assert set(then.pairs) <= had, "nothing is left to do"


@given(rings, st.sampled_from(NAMES), some)
def test_nothing_is_pulled_if_the_ring_does_not_change(
    ring: Ring, me: str, there: set[str]
) -> None:
    assert asked(ring, ring, me, there) == PullRequirements((), {})


@given(rings, rings, some, some)
def test_reads_do_not_move_to_owners_without_data(
    ring: Ring, coming: Ring, there: set[str], synced: set[str]
) -> None:
    """At least one new owner of each partition must have its data. Partitions whose data nobody
    can provide any more are ignored."""
    missed = owners_of_unpulled_partition(
        ring,
        coming,
        CLASSES,
        removed=removed_by(coming),
        is_up=there.__contains__,
        is_synced=synced.__contains__,
    )
    staying = {member.name for member in coming.members}
    stranded = {
        coming.owners(partition, copies)
        for partition in range(PARTITIONS)
        for copies in CLASSES
        if set(coming.owners(partition, copies)) != set(old := ring.owners(partition, copies))
        and not set(coming.owners(partition, copies)) & synced
        and set(old) & (there | staying)
    }
    assert (missed in stranded) if stranded else missed == ()


def test_the_ring_change_waits_until_the_only_replica_was_pulled() -> None:
    ring, coming = ring_of({"n1", "n2", "n3"}), ring_of({"n1", "n3"})
    there, synced = {"n1", "n2"}, {"n1"}

    def missed(
        ring: Ring, coming: Ring, there: set[str], synced: set[str], removed: tuple[str, ...] = ()
    ) -> tuple[str, ...]:
        return owners_of_unpulled_partition(
            ring,
            coming,
            (1,),
            removed=removed,
            is_up=there.__contains__,
            is_synced=synced.__contains__,
        )

    assert missed(ring, coming, there, synced) == ("n3",), "n2 must stay until n3 has its data"
    assert missed(ring, coming, there, synced | {"n3"}) == ()
    assert missed(ring, coming, {"n1"}, synced) == ("n3",), "n2 may be back soon"
    gone = missed(ring, coming, {"n1"}, synced, removed=("n2",))
    assert gone == (), "n2 is gone for good, and so is its data"
    assert missed(ring, ring_of({"n1"}), there, synced) == (), "n1 has all data that it will own"


def test_the_only_replica_is_waited_for_while_its_owner_restarts() -> None:
    ring, coming = ring_of({"n1", "n2"}), ring_of({"n1"})

    def needs(removed: tuple[str, ...]) -> PullRequirements:
        return pull_requirements(
            ring,
            coming,
            "n1",
            (1,),
            removed=removed,
            is_up=lambda name: name == "n1",
            is_pulled=lambda pair: False,
        )

    alone = {p for p in range(PARTITIONS) if ring.owners(p, 1) == ("n2",)}
    assert alone
    assert set(needs(()).waiting) == alone
    assert needs(("n2",)).waiting == {}


@given(rings, rings, some, some)
def test_no_majority_of_old_owners_keeps_the_old_ring(
    old: Ring, new: Ring, follow: set[str], removed: set[str]
) -> None:
    """If a partition changes hands, each majority of its old owners has one that follows the
    change. Otherwise the change waits, unless those that do not follow are removed."""
    missed = find_stale_owners(old, new, CLASSES, removed=removed, will_follow=follow.__contains__)
    alone = set()
    for partition in range(PARTITIONS):
        for copies in CLASSES:
            owners = old.owners(partition, copies)
            quorums = combinations(owners, majority(len(owners)))
            if set(owners) != set(new.owners(partition, copies)) and not all(
                set(quorum) & follow for quorum in quorums
            ):
                alone.add(tuple(o for o in owners if o not in follow | removed))
    assert missed in (alone - {()} or {()})


def test_owners_that_shrink_from_five_to_three_pull_from_all_that_remain() -> None:
    """n1 and n2 may lack a write, and would be a majority."""
    ring = ring_of({"n1", "n2", "n3", "n4", "n5"})
    rest = ring_of({"n1", "n2", "n3"})
    assert not shrunk_partitions(ring, rest, [1, 2, 3, 4])
    needs = pull_requirements(
        ring,
        rest,
        "n1",
        [5],
        removed=("n4", "n5"),
        is_up=lambda name: name == "n2",
        is_pulled=lambda pair: False,
        needs_all_owners=shrunk_partitions(ring, rest, [5]),
    )
    assert set(needs.waiting.values()) == {("n3",)}
