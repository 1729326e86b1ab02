"""Tests of the names of actors, in full and as people see them."""

from random import Random

from hypothesis import given
from hypothesis import strategies as st

from dynamo.kernel.model.actors import node_of, random_epoch, short_names

DRAWN = random_epoch(Random(0))
OTHER = random_epoch(Random(1))

names = st.builds(
    lambda node, numbers: "~".join([node, *map(str, numbers)]),
    st.sampled_from(["n1", "n2"]),
    st.one_of(
        st.just([]),
        st.tuples(st.integers(1, 3)),
        st.tuples(st.integers(1, 2), st.sampled_from([1, 2, DRAWN, DRAWN + 1, OTHER])),
        st.tuples(st.just(1), st.sampled_from([1, DRAWN, OTHER]), st.integers(2, 3)),
    ),
)


def test_a_name_is_shown_without_the_random_part_of_its_epoch() -> None:
    full = ["n1", f"n2~1~{DRAWN}", f"n3~2~{DRAWN}", f"n4~1~{DRAWN + 1}", f"n5~1~{DRAWN}~3"]
    assert list(short_names(full).values()) == ["n1", "n2", "n3~2", "n4~1~2", "n5~1~1~3"]


def test_names_that_would_become_equal_are_shown_in_full() -> None:
    one, other, clear = f"n1~1~{DRAWN}", f"n1~1~{OTHER}", f"n2~1~{DRAWN}"
    assert short_names([one, other, clear]) == {one: one, other: other, clear: "n2"}


def test_a_name_with_the_ids_of_deleted_buckets_is_shown_in_full() -> None:
    """A file may be copied to a new bucket of its name more than once."""
    old, older = "ab" * 8, "cd" * 8
    moved = [f"n1~{old}~1~{DRAWN}", f"n1~{old}~{older}~1~{DRAWN}", f"~{old}~{older}", f"~{old}"]
    assert short_names(moved) == {name: name for name in moved}


@given(st.sets(names))
def test_different_actors_never_get_the_same_short_name(actors: set[str]) -> None:
    short = short_names(actors)
    assert short.keys() == actors
    assert len(set(short.values())) == len(actors)
    assert all(node_of(name) == node_of(actor) for actor, name in short.items())
