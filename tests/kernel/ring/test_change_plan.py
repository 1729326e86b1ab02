"""The plan of a ring change, compared with simple calculations, and the changes that are
refused."""

from collections import Counter
from typing import Any

import msgspec
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from dynamo.errors import NoSuchMember, OperationRefused
from dynamo.kernel.ring.layout.change_plan import (
    ChangePlan,
    DataUsage,
    ReceiveRates,
    RingChange,
    describe_refusal,
    estimate_change,
    members_after,
    refusal_reason,
)
from dynamo.kernel.ring.layout.layout import Layout, replace_host_members, without_members
from dynamo.kernel.ring.ring import Ring, RingMember
from tests.support.examples import examples

properties = settings(deadline=None, max_examples=examples(60))

some_members = st.lists(
    st.builds(
        RingMember,
        name=st.sampled_from("abcdefgh"),
        zone=st.sampled_from(["", "east", "west"]),
        weight=st.sampled_from([0.5, 1.0, 1.0, 3.0]),
    ),
    max_size=8,
    unique_by=lambda member: member.name,
)
some_names = st.sets(st.sampled_from("abcdefgh"))
some_held = st.dictionaries(
    st.sampled_from("abcdefgh"),
    st.builds(DataUsage, objects=st.integers(0, 10**6), bytes=st.integers(0, 10**12)),
)
RATES = ReceiveRates(objects=2000, bytes=32 * 2**20)
EVERYBODY = frozenset("abcdefgh")


def made(
    before: list[RingMember],
    after: list[RingMember],
    alive: set[str] | frozenset[str] = EVERYBODY,
    held: dict[str, DataUsage] | None = None,
    *,
    copies: int = 3,
    limit: int = 10**6,
) -> tuple[Ring, Ring, ChangePlan]:
    ring = Ring(before, 64, copies)
    found = estimate_change(ring, after, alive=alive, usage=held or {}, rates=RATES, limit=limit)
    return ring, Ring(after, 64, copies), found


def owned(ring: Ring) -> list[set[str]]:
    return [set(ring.owners(p, ring.copies)) for p in range(ring.partitions)]


def plain(names: str) -> list[RingMember]:
    return [RingMember(name) for name in names]


@pytest.mark.slow
@properties
@given(some_members, some_members, some_names, st.integers(1, 4))
def test_each_new_owner_copies_its_data_once(
    before: list[RingMember], after: list[RingMember], alive: set[str], copies: int
) -> None:
    """The source is an old owner that is up, or None if there is none. Old owners that give up
    their copy are chosen first."""
    old, new, found = made(before, after, alive, copies=copies)

    was, becomes = owned(old), owned(new)
    wanted = {(p, name) for p in range(64) for name in becomes[p] - was[p]}
    assert {(m.partition, m.target) for m in found.moves} == wanted
    assert len(found.moves) == found.moved == len(wanted)
    for p in range(64):
        givers = [m.source for m in found.moves if m.partition == p]
        leaving = (was[p] - becomes[p]) & alive
        if not was[p] & alive:
            assert set(givers) <= {None}
            continue
        assert set(givers) <= was[p] & alive
        assert len(set(givers) & leaving) == min(len(givers), len(leaving))
    assert (found.now, found.then) == (old.version, new.version)


@properties
@given(some_members, some_members, some_names, st.integers(1, 4))
@pytest.mark.long
def test_the_plan_reports_the_lowest_number_of_live_replicas(
    before: list[RingMember], after: list[RingMember], alive: set[str], copies: int
) -> None:
    """Reads use the old ring first and then the new one. So the smallest number over both rings
    and all partitions counts."""
    old, new, found = made(before, after, alive, copies=copies)

    assert found.lowest_copies == min(
        len(owners & alive) for ring in (old, new) for owners in owned(ring)
    )


@pytest.mark.slow
@properties
@given(some_members, some_members, some_held)
@pytest.mark.long
def test_sizes_are_estimated_from_the_members_that_report_them(
    before: list[RingMember], after: list[RingMember], held: dict[str, DataUsage]
) -> None:
    """The data is taken to be spread evenly over all copies. The time is that of the member that
    receives most."""
    old, _, found = made(before, after, held=held)

    counts = Counter(name for owners in owned(old) for name in owners)
    copies = sum(counts[name] for name in held)
    total = [sum(getattr(held[n], f) for n in counts if n in held) for f in ("objects", "bytes")]
    objects, size = [amount / copies if copies else 0.0 for amount in total]
    assert {m.bytes for m in found.moves} <= {round(size)}
    assert found.bytes == pytest.approx(found.moved * size, abs=0.51)
    most = max(Counter(m.target for m in found.moves).values(), default=0)
    slower = max(most * objects / RATES.objects, most * size / RATES.bytes)
    assert found.seconds == pytest.approx(slower, abs=0.051)


@pytest.mark.slow
@properties
@given(some_members, some_members, st.integers(0, 100))
@pytest.mark.long
def test_a_limit_on_the_listed_moves_does_not_change_the_totals(
    before: list[RingMember], after: list[RingMember], limit: int
) -> None:
    held = {"a": DataUsage(1000, 10**6), "b": DataUsage(1000, 10**6)}
    whole = made(before, after, held=held)[2]
    short = made(before, after, held=held, limit=limit)[2]

    assert short.moves == whole.moves[:limit]
    assert list(whole.moves) == sorted(whole.moves, key=lambda m: m.partition)
    for field in ("moved", "bytes", "seconds", "lowest_copies", "moved_share", "ideal_share"):
        assert getattr(short, field) == getattr(whole, field)


@properties
@given(some_members, some_members)
@pytest.mark.long
def test_shares_are_fractions_of_all_replicas_in_the_new_ring(
    before: list[RingMember], after: list[RingMember]
) -> None:
    """Ideally, as many copies move as the members' shares grow by."""
    old, new, found = made(before, after)

    total = sum(len(owners) for owners in owned(new))
    shares = {m.name: old.share(m.name) for m in before}
    grown = sum(max(0.0, new.share(m.name) - shares.get(m.name, 0.0)) for m in after)
    assert found.moved_share * total == pytest.approx(found.moved)
    assert found.ideal_share * total == pytest.approx(grown)
    if found.ratio is not None:
        assert found.ratio * grown == pytest.approx(found.moved)


def test_a_fourth_node_takes_a_quarter_of_the_replicas() -> None:
    """No other node receives data, and each partition always has three live copies."""
    ring = Ring(plain("abc"), 1024, 3)
    held = {name: DataUsage(100_000, 1024 * 10**6) for name in "abc"}
    found = estimate_change(ring, plain("abcd"), alive=EVERYBODY, usage=held, rates=RATES, limit=5)

    assert found.ideal_share == pytest.approx(0.25)
    assert 0.95 <= (found.ratio or 0) <= 1.05
    assert {m.target for m in found.moves} == {"d"}
    assert {m.source for m in found.moves} <= set("abc")
    assert (len(found.moves), found.moves[0].bytes) == (5, 10**6)
    assert found.bytes == found.moved * 10**6
    assert found.seconds == pytest.approx(found.moved * 100_000 / 1024 / 2000, abs=0.05)
    assert found.lowest_copies == 3


def test_the_data_of_a_dead_member_is_copied_from_live_ones() -> None:
    """All live members share this work. A member that leaves while it is up sends its data
    itself."""
    ring = Ring(plain("abcd"), 256, 3)
    kwargs: dict[str, Any] = {"usage": {}, "rates": RATES, "limit": 10**6}
    dead = estimate_change(ring, plain("abc"), alive={"a", "b", "c"}, **kwargs)
    left = estimate_change(ring, plain("abc"), alive=EVERYBODY, **kwargs)

    givers = Counter(m.source for m in dead.moves)
    assert set(givers) == set("abc")
    assert min(givers.values()) > dead.moved / 6
    assert {m.source for m in left.moves} == {"d"}
    assert (dead.lowest_copies, left.lowest_copies) == (2, 3)


def test_no_data_moves_if_one_of_three_members_leaves() -> None:
    """The other two hold everything already."""
    found = made(plain("abc"), plain("ab"))[2]
    assert (found.moved, found.ideal_share, found.ratio, found.lowest_copies) == (0, 0.0, None, 2)


# The members after a change.

STEADY = Layout(1, 1, tuple(plain("abcd")))
COMING = Layout(2, 1, tuple(plain("abcd")), tuple(plain("abce")), True)
GOING = Layout(3, 1, tuple(plain("abce")), tuple(plain("abcd")))


def test_members_after_each_kind_of_change() -> None:
    """A joining node brings its own zone and weight, unless the request names others."""
    e = RingMember("e", "east", 2.0)
    abcd = STEADY.members
    assert members_after(RingChange("join", "e"), STEADY, e) == replace_host_members(abcd, e)
    asked = RingChange("join", "e", zone="west", weight=0.5)
    assert members_after(asked, STEADY, e)[-1] == RingMember("e", "west", 0.5)
    for kind in ("leave", "remove"):
        assert members_after(RingChange(kind, "b"), STEADY, e) == without_members(abcd, "b")
    heavier = members_after(RingChange("weight", "b", weight=2.0), STEADY, e)
    assert heavier == replace_host_members(abcd, RingMember("b", "", 2.0))
    moved = members_after(RingChange("zone", "b", zone="west"), STEADY, e)
    assert moved == replace_host_members(abcd, RingMember("b", "west", 1.0))


def test_a_change_is_planned_on_top_of_the_one_in_progress() -> None:
    """A member that is already leaving may be asked to leave again."""
    f = RingMember("f")
    for layout in (COMING, GOING):
        names = [m.name for m in members_after(RingChange("join", "f"), layout, f)]
        assert names == ["a", "b", "c", "e", "f"]
        assert members_after(RingChange("leave", "d"), layout, f) == layout.next_members


@pytest.mark.parametrize("kind", ["leave", "remove", "weight", "zone"])
def test_only_members_can_be_changed_or_removed(kind: Any) -> None:
    with pytest.raises(NoSuchMember):
        members_after(RingChange(kind, "x"), STEADY, RingMember("x"))


def test_a_member_cannot_join_again() -> None:
    """A node that is already joining cannot, either."""
    for name in ("a", "e"):
        with pytest.raises(OperationRefused) as refused:
            members_after(RingChange("join", name), COMING, RingMember(name))
        assert refused.value.code == "already_member"


# Refused changes.

ALIVE = dict.fromkeys("abcde", "alive")
DEAD_D = {**ALIVE, "d": "dead"}


def refusal(kind: Any, name: str, layout: Layout, words: dict[str, str], **more: Any) -> str:
    """Return the code of the refusal, "" if the change is allowed."""
    given: dict[str, Any] = {"copies_wanted": 3, "me": name if kind == "leave" else "a", **more}
    found = refusal_reason(kind, name, layout, words, **given)
    return "" if found is None else found.code


THREE = Layout(1, 1, tuple(plain("abc")))
ONE = Layout(1, 1, tuple(plain("a")))
REMOVING = msgspec.structs.replace(COMING, removed=("d",))


@pytest.mark.parametrize(
    ("kind", "name", "layout", "words", "code"),
    [
        ("leave", "d", STEADY, ALIVE, ""),
        ("leave", "x", STEADY, ALIVE, "no_such_member"),
        ("leave", "a", Layout(), ALIVE, "no_such_member"),
        ("leave", "c", THREE, ALIVE, "too_few_members"),
        ("leave", "a", ONE, ALIVE, "last_member"),
        ("leave", "d", STEADY, DEAD_D, "not_alive"),
        ("leave", "d", COMING, ALIVE, "change_under_way"),
        ("leave", "e", COMING, ALIVE, "change_under_way"),
        ("leave", "a", COMING, ALIVE, ""),
        ("leave", "a", GOING, ALIVE, "change_under_way"),
        ("leave", "d", GOING, ALIVE, "change_under_way"),
        ("remove", "d", STEADY, DEAD_D, ""),
        ("remove", "d", STEADY, {**ALIVE, "d": "left"}, ""),
        ("remove", "d", STEADY, {"a": "alive"}, ""),
        ("remove", "d", STEADY, ALIVE, "not_dead"),
        ("remove", "d", STEADY, {**ALIVE, "d": "suspect"}, "not_dead"),
        ("remove", "a", STEADY, ALIVE, "leave_instead"),
        ("remove", "x", STEADY, ALIVE, "no_such_member"),
        ("remove", "c", THREE, {**ALIVE, "c": "dead"}, "too_few_members"),
        ("remove", "d", COMING, DEAD_D, ""),
        ("remove", "d", REMOVING, DEAD_D, "change_under_way"),
        ("remove", "e", COMING, {**ALIVE, "e": "dead"}, ""),
        ("remove", "c", GOING, {**ALIVE, "c": "dead"}, "change_under_way"),
        ("remove", "d", GOING, DEAD_D, "change_under_way"),
    ],
)
def test_changes_that_would_do_harm_are_rejected(
    kind: Any, name: str, layout: Layout, words: dict[str, str], code: str
) -> None:
    """A plan tells the same reason beforehand."""
    assert refusal(kind, name, layout, words) == code
    found = refusal_reason(kind, name, layout, words, 3, "a" if kind == "remove" else name)
    told = describe_refusal(
        RingChange(kind, name), layout, words, 3, "a" if kind == "remove" else name
    )
    assert told == (str(found) if found is not None else None)
    if told is not None:
        assert told.endswith(".")


def test_force_only_allows_fewer_members_than_replicas() -> None:
    """Even with `force`, the last member cannot leave, and a live member cannot be removed."""
    dead = {**ALIVE, "c": "dead"}
    assert refusal("leave", "c", THREE, ALIVE, force=True) == ""
    assert refusal("remove", "c", THREE, dead, force=True) == ""
    assert refusal("leave", "a", ONE, ALIVE, force=True) == "last_member"
    assert refusal("remove", "d", STEADY, ALIVE, force=True) == "not_dead"
    assert refusal("leave", "c", THREE, ALIVE, copies_wanted=2) == ""


def test_rejection_suggests_an_alternative() -> None:
    dead = {**ALIVE, "c": "dead"}
    assert str(refusal_reason("remove", "c", THREE, dead, 3, "a")) == (
        "Without c there are 2 members for 3 replicas: add a node first, or replace it by starting "
        'an empty node under the name c, or send {"force": true} to continue with fewer replicas.'
    )
    assert str(refusal_reason("leave", "c", THREE, ALIVE, 3, "c")) == (
        "Without c there are 2 members for 3 replicas: add a node first, or send "
        '{"force": true} to continue with fewer replicas.'
    )
    assert "almost finished. Try again" in str(refusal_reason("leave", "a", GOING, ALIVE, 3, "a"))
    assert "dynamo ring leave d" in str(refusal_reason("remove", "d", STEADY, ALIVE, 3, "a"))


def test_other_changes_are_rejected_only_while_a_ring_is_draining() -> None:
    """While a ring is still pending, another change can extend it."""
    for change in (RingChange("join", "f"), RingChange("weight", "a", weight=2.0)):
        assert describe_refusal(change, STEADY, ALIVE, 3, "a") is None
        assert describe_refusal(change, COMING, ALIVE, 3, "a") is None
        assert "Try again" in (describe_refusal(change, GOING, ALIVE, 3, "a") or "")


def test_a_plan_knows_that_a_dead_member_may_have_the_only_replica() -> None:
    ring, known = Ring(plain("abcd"), 64, 3), {"alive": set("abc"), "usage": {}, "rates": RATES}
    lowest = [
        estimate_change(
            ring, plain("abc"), limit=0, bytes_by_copies={least: 0}, **known
        ).lowest_copies
        for least in (3, 2, 1)
    ]
    assert lowest == [2, 1, 0]


@pytest.mark.parametrize(
    ("before", "after", "copies", "size"),
    [("ab", "a", 1, 6000), ("abc", "ab", 2, 6000), ("abc", "ab", 3, 0), ("abc", "abcd", 4, 6000)],
)
def test_a_plan_counts_the_replicas_of_each_bucket(before, after, copies, size) -> None:
    usage = dict.fromkeys(before, DataUsage(60, 6000))
    known = {"alive": EVERYBODY, "usage": usage, "rates": RATES, "limit": 1}
    ring = Ring(plain(before), 256, 3)
    found = estimate_change(ring, plain(after), bytes_by_copies={copies: 1}, **known)
    assert found.bytes == pytest.approx(size, rel=0.2)
    assert bool(found.moves) == bool(size)
