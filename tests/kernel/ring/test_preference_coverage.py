"""The nodes that a listing asks, so that R of them answer for each partition."""

from typing import Any

from hypothesis import given, settings
from hypothesis import strategies as st

from dynamo.kernel.ring.preference_list import covering_nodes, make_preference_list
from dynamo.kernel.ring.ring import Ring, RingMember
from tests.support.examples import examples

NAMES = [f"n{i}" for i in range(7)]


def heard(rankings: Any, nodes: Any, n: int, healthy: Any, strict: bool) -> list[int]:
    """Return how many of `nodes` serve each partition."""
    counts = []
    for ranking in rankings:
        serving = {t.name for t in make_preference_list(ranking, n, healthy, strict).targets}
        counts.append(len(serving & set(nodes)))
    return counts


@settings(max_examples=examples(150))
@given(
    st.integers(1, 7),
    st.integers(1, 4),
    st.integers(1, 4),
    st.frozensets(st.sampled_from(NAMES)),
    st.booleans(),
)
def test_r_nodes_answer_for_every_partition(
    size: int, n: int, r: int, healthy: frozenset[str], strict: bool
) -> None:
    """The result is None if there are too few healthy nodes. If a partition has fewer than R
    healthy owners, its fallbacks are asked too."""
    names = NAMES[:size]
    ring = Ring([RingMember(name) for name in names], 16, 3)
    rankings = [ring.ranking(p) for p in range(16)]
    nodes = covering_nodes(rankings, n, r, healthy.__contains__, strict, "n0")
    most = heard(rankings, names, n, healthy.__contains__, strict)
    if min(most) < r:
        assert nodes is None
        return
    assert nodes is not None
    assert set(nodes) <= healthy
    assert len(set(nodes)) == len(nodes)
    for ranking in rankings:
        targets = make_preference_list(ranking, n, healthy.__contains__, strict).targets
        owners = {t.name for t in targets if not t.fallback_for}
        if len(owners) >= r:
            assert len(owners & set(nodes)) >= r
        else:
            assert {t.name for t in targets} <= set(nodes)


def test_this_node_is_asked_first() -> None:
    """Its own answer needs no network request."""
    ring = Ring([RingMember(name) for name in NAMES], 64, 3)
    rankings = [ring.ranking(p) for p in range(64)]
    for name in NAMES:
        nodes = covering_nodes(rankings, 3, 2, lambda _: True, False, name)
        assert nodes is not None
        assert nodes[0] == name


def test_a_listing_asks_only_r_nodes_if_each_has_all_partitions() -> None:
    ring = Ring([RingMember(name) for name in "abc"], 64, 3)
    rankings = [ring.ranking(p) for p in range(64)]
    assert covering_nodes(rankings, 3, 2, lambda _: True, False, "b") in (("b", "c"), ("b", "a"))
    assert covering_nodes(rankings, 3, 1, lambda _: True, False, "b") == ("b",)
