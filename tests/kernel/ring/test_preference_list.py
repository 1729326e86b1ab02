"""Preference lists: the first N healthy nodes, and the owner that each fallback replaces."""

import attrs
from hypothesis import given
from hypothesis import strategies as st

from dynamo.kernel.quorum.counting import JointQuorum
from dynamo.kernel.ring.preference_list import PreferenceList, Target, make_preference_list

RANKING = tuple("abcdef")


@given(st.integers(1, 6), st.frozensets(st.sampled_from(RANKING)), st.booleans())
def test_every_owner_is_asked_or_replaced_or_reported_as_missed(
    n: int, healthy: frozenset[str], strict: bool
) -> None:
    """No node is asked twice, and no unhealthy node is asked."""
    found = make_preference_list(RANKING, n, healthy.__contains__, strict)
    names = [t.name for t in found.targets]
    stands_for = [t.fallback_for or t.name for t in found.targets]
    assert found.owners == RANKING[:n]
    assert set(names) <= healthy
    assert len(set(names)) == len(names)
    assert sorted([*stands_for, *found.uncovered_owners]) == sorted(found.owners)
    assert not set(found.spare_fallbacks) & set(names)
    assert set(found.spare_fallbacks) <= healthy
    for target in found.targets:
        assert (target.name in found.owners) is (not target.fallback_for)
        assert target.fallback_for not in healthy


@given(st.integers(1, 6), st.frozensets(st.sampled_from(RANKING)))
def test_a_sloppy_list_has_the_first_n_healthy_nodes(n: int, healthy: frozenset[str]) -> None:
    """An owner is missed only if no healthy node is left for it (Dynamo §4.6)."""
    found = make_preference_list(RANKING, n, healthy.__contains__, False)
    in_order = [name for name in RANKING if name in healthy]
    assert {t.name for t in found.targets} == set(in_order[:n])
    assert len(found.uncovered_owners) == max(0, n - len(in_order))
    assert not (found.uncovered_owners and found.spare_fallbacks)
    assert [t.name for t in found.targets] == in_order[:n], "owners first, then in order"


@given(st.integers(1, 6), st.frozensets(st.sampled_from(RANKING)))
def test_a_strict_list_has_only_owners(n: int, healthy: frozenset[str]) -> None:
    found = make_preference_list(RANKING, n, healthy.__contains__, True)
    assert all(t.name in RANKING[:n] and not t.fallback_for for t in found.targets)
    assert found.spare_fallbacks == ()


def test_a_target_is_found_by_name() -> None:
    found = make_preference_list("abcd", 2, lambda name: name != "a", False)
    assert found == PreferenceList(("a", "b"), (Target("b"), Target("c", "a")), ("a",)[:0], ("d",))
    assert found.target("c") == Target("c", "a")
    assert found.target("a") is None


def test_names_and_quorums_are_cached_correctly() -> None:
    """Another W or a second ring gives other quorums."""
    found = make_preference_list("abcd", 3, lambda name: True, False)
    for _ in range(2):
        assert found.names == ("a", "b", "c")
        for w in (1, 2, 4):
            assert found.write_quorum(w) == JointQuorum.of_group(["a", "b", "c"], min(w, 3))
    both = attrs.evolve(
        found, second_ring=make_preference_list("bcde", 3, lambda name: True, False)
    )
    assert both.names == ("a", "b", "c", "d")
    assert both.write_quorum(2) != found.write_quorum(2)
    assert hash(found) == hash(make_preference_list("abcd", 3, lambda name: True, False))
