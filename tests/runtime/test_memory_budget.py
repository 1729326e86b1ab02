"""The budget for the memory of request and response bodies."""

from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st
from twisted.internet.defer import CancelledError, Deferred
from twisted.internet.task import Clock

from dynamo.errors import Overloaded
from dynamo.runtime.memory_budget import (
    EVICT_AFTER_S,
    FREE_EVERY_S,
    RECLAIM_GRACE_S,
    MemoryBudget,
    MemoryLease,
    ReservedBudget,
)


def start(budget: MemoryBudget, size: int) -> tuple[Deferred[MemoryLease], list[Any]]:
    """Ask for memory for a stream. Return the request, and a list that receives its result."""
    seen: list[Any] = []
    taking = Deferred.fromCoroutine(budget.take(size))
    taking.addCallbacks(seen.append, lambda failure: seen.append(failure.value))
    return taking, seen


def test_the_oldest_and_the_newest_waiting_stream_take_turns() -> None:
    """So a long queue of clients that send nothing does not keep a new client waiting."""
    budget = MemoryBudget(Clock(), 100)
    _, [room] = start(budget, 75)
    line = [start(budget, 75)[1] for _ in range(6)]
    order = []
    for _ in line:
        room.free()
        [found] = [number for number, seen in enumerate(line) if seen]
        order.append(found)
        room = line[found].pop()
    assert order == [0, 5, 1, 4, 2, 3]


def test_a_small_request_does_not_overtake_a_large_one() -> None:
    budget = MemoryBudget(Clock(), 100)
    _, [first] = start(budget, 60)
    _, large = start(budget, 50)
    _, small = start(budget, 10)
    assert (large, small, budget.streams_waiting) == ([], [], 2)
    assert budget.try_take(1) is None

    first.free()
    first.free()

    assert (len(large), len(small), budget.used) == (1, 1, 60)


def test_a_stream_that_waits_too_long_is_rejected() -> None:
    clock = Clock()
    budget = MemoryBudget(clock, 100, timeout_s=10.0)
    _, [first] = start(budget, 75)
    _, second = start(budget, 10)
    clock.pump([1.0] * 9)
    assert second == []
    clock.pump([1.0])
    assert isinstance(second[0], Overloaded)
    assert (budget.refused, budget.streams_waiting, budget.used) == (1, 0, 75)
    first.free()
    assert budget.used == 0


def test_a_cancelled_request_lets_the_next_one_through() -> None:
    budget = MemoryBudget(Clock(), 100)
    start(budget, 50)
    large, seen = start(budget, 70)
    _, small = start(budget, 20)
    assert small == []
    large.cancel()
    assert isinstance(seen[0], CancelledError)
    assert len(small) == 1


def test_a_stream_that_asks_for_too_much_gets_the_whole_part_for_streams() -> None:
    """Otherwise it would wait in vain, and all streams behind it too."""
    budget = MemoryBudget(Clock(), 100)
    _, [room] = start(budget, 1000)
    assert budget.used == 75
    room.free()
    assert budget.used == 0


def test_memory_reclaimers_run_until_enough_is_free() -> None:
    clock = Clock()
    budget = MemoryBudget(clock, 100)
    asked: list[int] = []
    budget.add_reclaimer(asked.append)
    _, [room] = start(budget, 75)
    start(budget, 10)
    clock.pump([0.0, FREE_EVERY_S])
    assert asked == [], "a short wait disconnects nobody"
    clock.pump([EVICT_AFTER_S, FREE_EVERY_S, FREE_EVERY_S])
    assert asked == [10, 10, 10]
    room.free()
    clock.pump([FREE_EVERY_S] * 4)
    assert len(asked) == 3
    assert clock.getDelayedCalls() == []


def test_lent_memory_is_taken_back_before_clients_are_disconnected() -> None:
    """The oldest is taken back first, no more than is needed, and none that was lent just now."""
    clock = Clock()
    budget = MemoryBudget(clock, 100)
    asked: list[int] = []
    budget.add_reclaimer(asked.append)
    rooms = [budget.try_take(25) for _ in range(3)]
    drops = [room.free for room in rooms if room is not None]
    for drop in drops[1:]:
        budget.register_evictable(drop)
    clock.advance(RECLAIM_GRACE_S)
    budget.register_evictable(drops[0])
    _, seen = start(budget, 20)
    clock.advance(0)
    assert (len(seen), budget.used, asked) == (1, 70, [])
    budget.unregister_evictable(drops[2])
    _, seen = start(budget, 20)
    clock.advance(0)
    assert (seen, asked) == ([], [])
    clock.advance(RECLAIM_GRACE_S)
    assert len(seen) == 1


class Size(int):
    """A size that counts how often sizes are added up."""

    additions = 0

    def __radd__(self, other: int) -> int:
        Size.additions += 1
        return other + int(self)


def test_a_long_queue_does_not_make_it_slow_to_take_back_lent_memory() -> None:
    """Otherwise a few thousand clients could stop the node for seconds."""
    clock = Clock()
    budget = MemoryBudget(clock, 1000)
    rooms = [budget.try_take(1) for _ in range(750)]
    for room in rooms:
        assert room is not None
        budget.register_evictable(room.free)
    clock.advance(RECLAIM_GRACE_S)
    Size.additions = 0
    for _ in range(100):
        start(budget, Size(500))
    clock.advance(0)
    assert budget.used == 500
    assert Size.additions < 2000


def test_bytes_that_have_arrived_are_counted_without_waiting() -> None:
    """If they exceed the budget, relievers are called."""
    clock = Clock()
    budget = MemoryBudget(clock, 100)
    asked: list[int] = []
    budget.add_reclaimer(asked.append)
    budget.add(60)
    assert not budget.is_full
    room = budget.hold(60)
    assert budget.is_full
    clock.pump([0.0])
    assert asked == [20]
    room.free()
    assert not budget.is_full


@given(
    st.lists(
        st.one_of(
            st.tuples(st.just("take"), st.integers(1, 150)),
            st.tuples(st.just("hold"), st.integers(1, 40)),
            st.tuples(st.just("free"), st.integers(0, 30)),
            st.tuples(st.just("cancel"), st.integers(0, 30)),
            st.tuples(st.just("wait"), st.integers(1, 6)),
        ),
        max_size=60,
    )
)
def test_all_memory_is_eventually_released(steps: list[tuple[str, int]]) -> None:
    clock = Clock()
    budget = MemoryBudget(clock, 100, timeout_s=10.0)
    asked: list[tuple[Deferred[MemoryLease], list[Any]]] = []
    held: list[MemoryLease] = []
    for step, number in steps:
        if step == "take":
            asked.append(start(budget, number))
        elif step == "hold":
            held.append(budget.hold(number))
        elif step == "wait":
            clock.advance(number)
        elif step == "free" and number < len(held):
            held[number].free()
        elif step == "cancel" and number < len(asked):
            asked[number][0].cancel()
        held += [seen.pop() for _, seen in asked if seen and isinstance(seen[0], MemoryLease)]
        assert budget.streams_waiting == sum(not taking.called for taking, _ in asked)

    for room in held:
        room.free()
    clock.pump([1.0] * 20)
    for _, seen in asked:
        for room in seen:
            if isinstance(room, MemoryLease):
                room.free()
    clock.pump([1.0] * 20)
    assert (budget.used, budget.streams_waiting) == (0, 0)
    assert clock.getDelayedCalls() == []


@pytest.mark.parametrize("sizes", [[75, 75, 75], [30, 30, 30, 30]])
def test_streams_never_get_more_than_three_quarters_of_the_budget(sizes: list[int]) -> None:
    budget = MemoryBudget(Clock(), 100)
    for size in sizes:
        start(budget, size)
        assert budget.used <= 75


def test_reserved_budget_borrows_spare_memory() -> None:
    clock = Clock()
    neighbour = MemoryBudget(clock, 100)
    reserved = ReservedBudget(clock, 20, 10.0, neighbour)
    rooms = [reserved.try_take(10) for _ in range(8)]
    assert (rooms[-1], reserved.used, neighbour.used) == (None, 20, 50)
    assert neighbour.try_take(25) is not None
    _, seen = start(reserved, 10)
    assert not seen
    for room in filter(None, rooms):
        room.free()
    assert (len(seen), reserved.used, neighbour.used) == (1, 10, 25)


def test_a_step_that_is_larger_than_a_reserved_budget_borrows_or_runs_alone() -> None:
    clock = Clock()
    neighbour = MemoryBudget(clock, 100)
    reserved = ReservedBudget(clock, 20, 10.0, neighbour)
    assert reserved.try_take(30) is not None
    assert (reserved.used, neighbour.used) == (0, 30)
    assert reserved.try_take(30) is not None
    assert reserved.try_take(30) is None


@pytest.mark.long
def test_a_long_queue_of_streams_that_end_at_once_is_served() -> None:
    budget = MemoryBudget(Clock(), 100)
    lease = budget.hold(75)
    served = []

    async def stream(number: int) -> None:
        with await budget.take(75):
            served.append(number)

    for number in range(2000):
        Deferred.fromCoroutine(stream(number))
    lease.free()
    assert sorted(served) == list(range(2000))
    assert budget.used == 0
