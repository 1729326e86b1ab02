"""Hybrid logical clocks: their stamps always rise and stay close to the wall clock."""

from collections.abc import Callable

from hypothesis import given
from hypothesis import strategies as st

from dynamo.kernel.model.hybrid_clock import DRIFT_MS_MAX, LOGICAL_BITS, HybridClock, wall_ms_of

WALLS = st.integers(0, 2**42)


@given(st.lists(st.tuples(st.booleans(), WALLS, st.integers(0, 2**60)), max_size=30))
def test_timestamps_always_rise(steps: list[tuple[bool, int, int]]) -> None:
    """This holds even if the wall clock goes back, or if stamps of other nodes arrive in
    between."""
    clock = HybridClock()
    given_out = [0]
    for observe, wall_ms, stamp in steps:
        if observe:
            clock.observe(wall_ms, stamp)
        else:
            given_out.append(clock.tick(wall_ms))
    assert given_out == sorted(set(given_out))


@given(WALLS, st.integers(0, 2**60))
def test_a_timestamp_is_higher_than_the_one_it_follows(wall_ms: int, after: int) -> None:
    """So a write is newer than the version it replaces, whichever node made that version."""
    assert HybridClock().tick(wall_ms, after) > after


@given(WALLS, st.integers(0, DRIFT_MS_MAX))
def test_a_clock_adopts_a_timestamp_that_is_slightly_ahead(wall_ms: int, ahead_ms: int) -> None:
    """So a write gets a higher stamp than all writes that this node received before."""
    clock = HybridClock()
    heard = (wall_ms + ahead_ms) << LOGICAL_BITS
    clock.observe(wall_ms, heard)
    assert clock.tick(wall_ms) > heard


@given(
    st.sampled_from([HybridClock.observe, HybridClock.tick]),
    WALLS,
    st.integers(DRIFT_MS_MAX + 1, 2**42),
)
def test_a_clock_ignores_a_timestamp_that_is_far_ahead(
    meet: Callable[[HybridClock, int, int], object], wall_ms: int, ahead_ms: int
) -> None:
    """Otherwise one node with a wrong year would make all nodes use it, also if they only replace
    what it wrote."""
    clock = HybridClock()
    meet(clock, wall_ms, (wall_ms + ahead_ms) << LOGICAL_BITS)
    assert wall_ms_of(clock.tick(wall_ms)) == wall_ms


def test_timestamps_of_the_same_millisecond_differ() -> None:
    """The logical part of the stamp counts them."""
    clock = HybridClock()
    stamps = [clock.tick(1000) for _ in range(1000)]
    assert len(set(stamps)) == 1000
    assert {wall_ms_of(stamp) for stamp in stamps} == {1000}
