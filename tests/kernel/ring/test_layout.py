"""The steps from one layout to the next, and reads that miss no write on the way.

The oracle does not know how rings change. A write must reach a majority of the owners in each ring
of its layout. A read asks a majority in the ring that its layout reads from. The oracle tries all
these majorities and checks that they have a node in common.
"""

from collections.abc import Iterable, Iterator
from functools import cache
from itertools import combinations, pairwise
from random import Random

import pytest
from hypothesis import assume, given, settings
from hypothesis import strategies as st

from dynamo.kernel.ring.layout.layout import (
    NONE,
    Layout,
    are_compatible,
    keeps_majorities,
    replace_host_members,
    without_members,
)
from dynamo.kernel.ring.ring import Ring, RingMember
from tests.support.examples import examples

properties = settings(deadline=None, max_examples=examples(50))
PARTITIONS = 2
COPIES = 3
NAMES = "abcde"

seeds = st.integers(0, 2**32)


def plain(names: Iterable[str]) -> tuple[RingMember, ...]:
    return tuple(RingMember(name) for name in names)


def steady(names: Iterable[str]) -> Layout:
    return NONE.bootstrap(plain(names), 5)


def coming(names: Iterable[str], then: Iterable[str]) -> Layout:
    changed = steady(names).change(plain(then))
    assert changed is not None
    return changed


# Steps.


def test_a_cluster_is_bootstrapped_once() -> None:
    first = NONE.bootstrap(plain("ba"), 5)
    assert first == Layout(1, 5, plain("ab"))
    assert (first.stage, first.order) == ("steady", (1, 5))
    with pytest.raises(AssertionError):
        first.bootstrap(plain("a"), 6)


def test_a_change_takes_three_layouts() -> None:
    """Each of them has its own version, and all have the same birth."""
    first = steady("abc")
    begun = first.change(plain("abcd"))
    assert begun == Layout(2, 5, plain("abc"), plain("abcd"), coming=True)
    assert begun.stage == "coming"
    switched = begun.switch_reads()
    assert switched == Layout(3, 5, plain("abcd"), plain("abc"))
    assert switched.stage == "going"
    assert switched.finish() == Layout(4, 5, plain("abcd"))
    assert {layout.next_members for layout in (begun, switched, switched.finish())} == {
        plain("abcd")
    }


def test_the_steps_of_a_change_have_a_fixed_order() -> None:
    begun = coming("ab", "abc")
    for wrong in (
        steady("ab").switch_reads,
        steady("ab").finish,
        begun.finish,
        begun.switch_reads().switch_reads,
        begun.switch_reads().finish().finish,
        lambda: begun.switch_reads().change(plain("ab")),
    ):
        with pytest.raises(AssertionError):
            wrong()


def test_a_second_join_extends_the_pending_ring() -> None:
    begun = coming("ab", "abc")
    both = begun.change(replace_host_members(begun.next_members, RingMember("d")))
    assert both == Layout(3, 5, plain("ab"), plain("abcd"), coming=True)


def test_a_change_back_to_the_present_ring_cancels_the_first_one() -> None:
    """The result is a new steady layout, from which any change can start."""
    begun = coming("ab", "abc")
    cancelled = begun.change(without_members(begun.next_members, "c"))
    assert cancelled == Layout(3, 5, plain("ab"))
    leaving = coming("abc", "ab")
    assert leaving.change(replace_host_members(leaving.next_members, RingMember("c"))) == Layout(
        3, 5, plain("abc")
    )


def test_a_removed_member_is_marked_until_it_is_out() -> None:
    """A member that leaves by itself is not, but it can be removed if it does not come back."""
    leaving = coming("abcd", "abc")
    assert leaving.removed == ()
    removing = leaving.change(leaving.next_members, removed="d")
    assert removing is not None
    assert removing.removed == ("d",)
    assert removing.change(removing.next_members, removed="d") is None
    joined = removing.change(replace_host_members(removing.next_members, RingMember("e")))
    assert joined is not None
    assert joined.removed == ("d",)
    assert joined.switch_reads().removed == ("d",)
    assert joined.switch_reads().finish().removed == ()
    kept = removing.change(replace_host_members(removing.next_members, RingMember("d")))
    assert kept is not None
    assert kept.removed == ()
    joining = coming("ab", "abc")
    assert joining.change(plain("ab"), removed="c") == Layout(3, 5, plain("ab"))


def test_a_member_is_forgotten_if_it_is_gone_sooner_than_a_removal_takes() -> None:
    joined = coming("a", "abc").switch_reads().finish()
    restored = coming("a", "ab").switch_reads().finish().renew()
    assert restored.has_forgotten("c", joined)
    assert restored.renew().has_forgotten("c", joined)
    assert not restored.renew().renew().has_forgotten("c", joined)
    assert not restored.has_forgotten("b", joined)


@properties
@given(seeds)
def test_no_sequence_of_changes_forgets_a_member(seed: int) -> None:
    rng = Random(seed)
    layouts = [steady("abc")]
    for _ in range(40):
        layout = layouts[-1]
        base = layout.without_old_ring() if layout.stage == "going" else layout
        advance = {"steady": layout.renew, "coming": layout.switch_reads, "going": layout.finish}
        successors = [advance[layout.stage](), base.change(plain(rng.sample(NAMES, 2)))]
        if len(base.next_members) > 1:
            names = [rng.choice(base.next_members).name]
            successors += [base.remove_hosts(names), base.evict(names)]
        layouts.append(rng.choice([successor for successor in successors if successor]))
    for earlier, later in combinations(layouts, 2):
        assert not any(later.has_forgotten(name, earlier) for name in NAMES)


def test_two_members_that_removed_each_other_have_separate_rings() -> None:
    """Each of them decided that alone. Later layouts of the rings may have equal versions."""
    before = steady("ab")
    mine = before.change(plain("a"), removed="b")
    theirs = before.change(plain("b"), removed="a")
    assert mine is not None
    assert theirs is not None
    assert mine.descends_from(before)
    assert theirs.descends_from(before)
    assert (mine.stage, mine.members, mine.removed) == ("steady", plain("a"), ())
    joined = mine.change(plain("ac"))
    assert joined is not None
    for layout in (mine, joined, joined.switch_reads()):
        assert not layout.descends_from(theirs)
        assert not theirs.descends_from(layout)
        assert layout.shared_key == before.shared_key
    by_most = steady("abc").change(plain("ab"), removed="c")
    assert by_most is not None
    assert by_most.birth == before.birth


def test_one_of_two_members_continues_alone_while_others_join_or_leave() -> None:
    joining = coming("ab", "abc").change(plain("ac"), removed="b")
    assert joining is not None
    assert (joining.members, joining.next_members) == (plain("a"), plain("ac"))
    leaving = coming("ab", "a").change(plain("a"), removed="b")
    assert leaving is not None
    assert (leaving.stage, leaving.members) == ("steady", plain("a"))


def test_a_change_without_effect_makes_no_layout() -> None:
    """The order of the members does not matter. A new weight or zone does."""
    first = steady("abc")
    assert first.change(plain("cba")) is None
    assert coming("ab", "abc").change(plain("cab")) is None
    heavier = first.change(replace_host_members(first.members, RingMember("b", "", 2.0)))
    assert heavier is not None
    assert [m.weight for m in heavier.next_members] == [1.0, 2.0, 1.0]
    moved = first.change(replace_host_members(first.members, RingMember("b", "z2")))
    assert moved is not None
    assert moved.names() == ("a", "b", "c")


def test_a_member_has_a_role_at_each_stage() -> None:
    """Here a leaves, b stays, c joins, and x is in neither ring."""
    begun = coming("ab", "bc")
    later = (begun, begun.switch_reads(), begun.switch_reads().finish())
    said = [[layout.role(name) for name in "abcx"] for layout in later]
    assert said == [
        ["leaving", "active", "joining", "joining"],
        ["leaving", "active", "active", "joining"],
        ["joining", "active", "active", "joining"],
    ]
    assert [[layout.has_member(name) for name in "abcx"] for layout in later] == [
        [True, True, True, False],
        [True, True, True, False],
        [False, True, True, False],
    ]
    assert [layout.in_ring("c") for layout in later] == [False, True, True]


def test_only_neighbouring_layouts_are_compatible() -> None:
    """A node without a layout has version 0. It may talk to all members."""
    assert all(are_compatible(a, b) for a, b in ((3, 3), (3, 4), (4, 3), (0, 9), (9, 0), (0, 0)))
    assert not any(are_compatible(a, b) for a, b in ((3, 5), (5, 3), (1, 9)))


def test_a_ring_may_not_shrink_too_far_at_once() -> None:
    """One copy less is always possible. But three copies must not become one, because the
    remaining owner may lack a write that the other two acknowledged."""
    for before in range(2, 9):
        assert keeps_majorities(before, before - 1)
        assert keeps_majorities(before, before)
        assert keeps_majorities(before - 1, before)
    assert not keeps_majorities(3, 1)
    assert not keeps_majorities(5, 3)
    assert keeps_majorities(2, 1)
    for before in range(1, 7):
        for after in range(1, before + 1):
            lacking = before - (before // 2 + 1)
            most = after // 2 + 1
            met = not any(
                set(read) <= set(range(lacking)) for read in combinations(range(after), most)
            )
            assert keeps_majorities(before, after) is met


# No read misses a write.


@cache
def ring(members: tuple[RingMember, ...], copies: int = COPIES) -> Ring:
    return Ring(members, PARTITIONS, copies)


def owners(
    members: tuple[RingMember, ...], partition: int, copies: int = COPIES
) -> tuple[str, ...]:
    return ring(members, copies).owners(partition, min(copies, len(members)))


def majorities(names: tuple[str, ...]) -> Iterator[frozenset[str]]:
    """Return the smallest sets of names that are a majority."""
    return map(frozenset, combinations(names, len(names) // 2 + 1))


def written(layout: Layout, partition: int) -> Iterator[frozenset[str]]:
    """Yield each set of nodes that may have acknowledged a successful write."""
    beside = owners(layout.second_members, partition) if layout.second_members else ()
    for half in majorities(owners(layout.members, partition)):
        for other in majorities(beside) if beside else [frozenset[str]()]:
            yield half | other


def meet(writes: Layout, reads: Layout) -> bool:
    """Return True if each read by one layout sees every earlier write by the other."""
    return all(
        write & read
        for partition in range(PARTITIONS)
        for write in written(writes, partition)
        for read in majorities(owners(reads.members, partition))
    )


def some_members(rng: Random, least: int = 1) -> tuple[RingMember, ...]:
    names = rng.sample(NAMES, rng.randint(least, len(NAMES)))
    return tuple(RingMember(name) for name in sorted(names))


def after(layout: Layout, rng: Random, least: int = 1) -> Layout:
    """Return a random layout that may follow this one."""
    if layout.stage == "going":
        return layout.finish()
    if layout.stage == "coming" and rng.random() < 0.5:
        return layout.switch_reads()
    while True:
        wanted = rng.choice([some_members(rng, least), layout.members])
        if keeps_majorities(min(COPIES, len(layout.members)), min(COPIES, len(wanted))):
            changed = layout.change(wanted)
            if changed is not None:
                return changed


def history(rng: Random, length: int) -> list[Layout]:
    layouts = [NONE.bootstrap(some_members(rng), 5)]
    while len(layouts) < length:
        layouts.append(after(layouts[-1], rng))
    return layouts


@pytest.mark.slow
@properties
@given(seeds)
def test_neighbouring_layouts_see_each_others_writes(seed: int) -> None:
    """This holds for every partition, whichever nodes acknowledged the write or answer the read."""
    layouts = history(Random(seed), 7)
    assert [layout.version for layout in layouts] == list(range(1, 8))
    for one, other in pairwise(layouts):
        assert meet(one, other)
        assert meet(other, one)


def test_layouts_two_apart_may_miss_writes() -> None:
    """Therefore nodes refuse requests that are two layouts behind."""
    first = steady("abc")
    begun = first.change(plain("de"))
    assert begun is not None
    switched = begun.switch_reads()
    assert not meet(first, switched)
    assert not meet(switched.finish(), begun)
    found = sum(
        not meet(one, other)
        for seed in range(20)
        for layouts in [history(Random(seed), 7)]
        for one, other in zip(layouts, layouts[2:], strict=False)
    )
    assert found > 10


class Store:
    """The writes that each node holds while the ring changes. The last two layouts are both in
    use."""

    def __init__(self, rng: Random) -> None:
        self.rng = rng
        self.layouts = [NONE.bootstrap(some_members(rng, COPIES), 5)]
        self.held: dict[tuple[int, str], set[int]] = {}
        self.acknowledged: list[tuple[int, int]] = []

    def in_use(self) -> list[Layout]:
        return self.layouts[-2:]

    def write(self, layout: Layout) -> None:
        """Store a write on a majority of the owners in each ring. The other owners never get it."""
        partition, write = self.rng.randrange(PARTITIONS), len(self.acknowledged)
        for name in self.rng.choice(list(written(layout, partition))):
            self.held.setdefault((partition, name), set()).add(write)
        self.acknowledged.append((partition, write))

    def transfer(self) -> None:
        """Move all nodes to the last layout, and copy the data that this needs.

        Each new owner copies from a majority of the old ones. If a partition gets fewer owners,
        those that stay do the same.
        """
        self.layouts = self.layouts[-1:]
        layout = self.layouts[-1]
        for partition in range(PARTITIONS):
            old = owners(layout.members, partition)
            new = {*owners(layout.second_members, partition)}
            for name in sorted(new if len(new) < len(old) else new - {*old}):
                for giver in self.rng.choice(list(majorities(old))):
                    mine = self.held.setdefault((partition, name), set())
                    mine |= self.held.get((partition, giver), set())

    def go_on(self) -> None:
        following = after(self.layouts[-1], self.rng, COPIES)
        if following.stage == "going":
            self.transfer()
            for _ in range(3):
                self.write(self.layouts[-1])
        self.layouts = [self.layouts[-1], following]

    def missed(self) -> bool:
        """Return True if a read by a layout in use can miss an acknowledged write."""
        for layout in self.in_use():
            for partition in range(PARTITIONS):
                wanted = {write for p, write in self.acknowledged if p == partition}
                for asked in majorities(owners(layout.members, partition)):
                    seen = set[int]().union(*(self.held.get((partition, n), ()) for n in asked))
                    if not wanted <= seen:
                        return True
        return False


@pytest.mark.slow
@properties
@given(seeds)
def test_no_read_misses_an_acknowledged_write(seed: int) -> None:
    """This holds through any changes, if new owners copy from a majority of the old ones before
    reads move to them."""
    store = Store(Random(seed))
    for _ in range(10):
        for layout in (*store.in_use(), *store.in_use()):
            store.write(layout)
        assert not store.missed()
        store.go_on()
        assert not store.missed()


def test_no_write_is_missed_if_a_ring_shrinks_to_one_member_in_steps() -> None:
    """Two of three members acknowledged a write. First one of these two leaves, then the other."""
    store = Store(Random(0))
    store.layouts = [steady("abc")]
    store.held = {(0, "b"): {0}, (0, "c"): {0}}
    store.acknowledged = [(0, 0)]
    for then in ("ab", "a"):
        begun = store.layouts[-1].change(plain(then))
        assert begun is not None
        store.layouts = [begun]
        store.transfer()
        store.layouts = [begun.switch_reads().finish()]
        assert then == "a" or not store.missed()
    assert not store.missed()


def test_reads_miss_writes_if_new_owners_copy_nothing() -> None:
    """So the tests above can fail."""
    found = 0
    for seed in range(20):
        store = Store(Random(seed))
        store.transfer = lambda: None  # type: ignore[method-assign]
        for _ in range(10):
            store.write(store.layouts[-1])
            store.go_on()
        found += store.missed()
    assert found > 10


@given(st.sampled_from(NAMES), st.sampled_from(NAMES))
def test_members_are_added_and_removed_by_name(name: str, other: str) -> None:
    members = plain("abc")
    assert without_members(
        replace_host_members(members, RingMember(name, "z")), name
    ) == without_members(members, name)
    assert [m for m in replace_host_members(members, RingMember(name, "z")) if m.name == name] == [
        RingMember(name, "z")
    ]
    assume(other != name)
    kept = [m for m in members if m.name == other]
    assert [m for m in replace_host_members(members, RingMember(name)) if m.name == other] == kept
