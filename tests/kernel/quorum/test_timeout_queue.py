"""A queue of timeouts that share one timer."""

from functools import partial

import pytest
from hypothesis import given
from hypothesis import strategies as st
from twisted.internet.task import Clock

from dynamo.kernel.quorum.timeout_queue import Timeout, TimeoutQueue

STEPS = st.lists(st.tuples(st.sampled_from(["watch", "cancel", "pass"]), st.integers(0, 9)))


@given(STEPS)
def test_each_timeout_fires_in_time_unless_it_is_cancelled(steps: list[tuple[str, int]]) -> None:
    """The result is the same as with one timer for each."""
    clock = Clock()
    lateness = TimeoutQueue(clock, 8.0)  # Steps of a quarter second are exact in binary.
    late: list[tuple[int, float]] = []
    watches: list[Timeout] = []
    due: dict[int, float] = {}

    def note(index: int) -> None:
        late.append((index, clock.seconds()))

    for kind, number in [*steps, ("pass", 9), ("pass", 9), ("pass", 9), ("pass", 9)]:
        if kind == "watch":
            index = len(watches)
            due[index] = clock.seconds() + 8.0
            watches.append(lateness.start_timeout(partial(note, index)))
        elif kind == "cancel" and number < len(watches):
            watches[number].cancel()
            if (number, due.get(number)) not in late:
                due.pop(number, None)
        elif kind == "pass":
            for _ in range(number):
                clock.advance(0.25)
    clock.pump([0.25] * 40)
    assert late == sorted(due.items())
    assert not any(watch.active() for watch in watches)
    assert clock.getDelayedCalls() == []


def test_a_timeout_that_raises_does_not_stop_the_others() -> None:
    clock = Clock()
    lateness = TimeoutQueue(clock, 1.0)
    late: list[str] = []

    def fail() -> None:
        raise RuntimeError("no")

    lateness.start_timeout(fail)
    lateness.start_timeout(lambda: late.append("second"))
    with pytest.raises(RuntimeError):
        clock.advance(1.0)
    clock.advance(0)
    assert late == ["second"]


def test_cancelled_timeouts_are_not_kept() -> None:
    lateness = TimeoutQueue(Clock(), 60.0)
    for _ in range(1000):
        lateness.start_timeout(lambda: None).cancel()
    assert lateness.queued_count == 1
