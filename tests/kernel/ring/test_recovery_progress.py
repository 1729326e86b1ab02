"""The progress of a node that recovers the data of a lost disk."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from dynamo.kernel.ring.recovery import PartitionPullTracker

OWNERS = ("n1", "n2", "n3", "n4")
PAIRS = st.tuples(st.integers(0, 5), st.sampled_from(OWNERS[1:]), st.integers(2, 3))


@pytest.mark.slow
@given(st.sets(PAIRS), st.lists(PAIRS), st.sets(PAIRS))
def test_expected_pairs_are_incomplete_until_they_were_copied(
    first: set[tuple[int, str, int]],
    taken: list[tuple[int, str, int]],
    then: set[tuple[int, str, int]],
) -> None:
    state = PartitionPullTracker("n1")
    assert not state.is_done, "the pairs to copy are not known yet"
    state.expect(sorted(first))
    for pair in taken:
        state.mark_complete(pair)
    for expected in (first, then):
        if expected is then:
            state.expect(sorted(then))
        lacking = expected - set(taken)
        assert {pair for pairs in state.incomplete_pairs() for pair in pairs} == lacking
        assert state.partitions_left == len({pair[0] for pair in lacking})
        assert state.is_done == (not lacking)
        progress = state.progress(0.0)
        assert progress.partitions_left == state.partitions_left
        assert progress.partitions_done == len({p[0] for p in expected}) - state.partitions_left
    for partition in range(6):
        for copies in (2, 3):
            absent = state.owners_with_missed_writes(partition, copies, OWNERS)
            assert absent == tuple(
                [o for o in OWNERS[1:] if (partition, o, copies) not in set(taken)]
            )


def test_a_node_misses_no_data_of_partitions_that_it_does_not_own() -> None:
    assert PartitionPullTracker("n1").owners_with_missed_writes(0, 3, ("n2", "n3", "n4")) == ()


def test_restarted_recovery_copies_everything() -> None:
    state = PartitionPullTracker("n1")
    state.expect([(0, "n2", 3)])
    state.mark_complete((0, "n2", 3))
    assert state.is_done
    state.restart_from_scratch()
    assert not state.is_done
    assert state.owners_with_missed_writes(0, 3, OWNERS) == OWNERS[1:]


def test_rates_cover_the_last_seconds() -> None:
    state = PartitionPullTracker("n1")
    state.expect([(partition, "n2", 3) for partition in range(100)])
    for second in range(40):
        state.sample(float(second))
        state.bytes += 10 if second < 20 else 1000
        if second >= 20:
            state.mark_complete((second, "n2", 3))
    progress = state.progress(40.0)
    assert 900 <= progress.bytes_per_second <= 1000
    assert progress.partitions_left == 80
    assert progress.seconds_left is None, "there is no forecast yet"
    state.seconds_left = lambda: 85.0
    assert state.progress(40.0).seconds_left == 85.0
    assert state.completed_tenths() == 2


def test_a_second_recovery_reports_only_its_own_bytes_and_rate() -> None:
    state = PartitionPullTracker("n1")
    state.expect([(0, "n2", 3)])
    state.sample(0.0)
    state.bytes += 5000
    state.restart_from_scratch()
    assert state.progress(1.0).bytes == 5000, "an unfinished recovery only starts over"
    state.expect([(0, "n2", 3)])
    state.mark_complete((0, "n2", 3))
    state.restart_from_scratch()
    state.expect([(0, "n2", 3)])
    state.sample(100.0)
    state.bytes += 20
    progress = state.progress(102.0)
    assert (progress.bytes, progress.bytes_per_second) == (20, 10.0)
    assert state.bytes == 5020, "a metric must not fall"
