"""The queue of updates that wait to be gossiped, with the cases of memberlist's queue_test.go."""

import random

from hypothesis import given
from hypothesis import strategies as st

from dynamo.kernel.gossip.swim.broadcast_queue import BroadcastQueue
from dynamo.kernel.gossip.swim.member import Liveness, Update
from dynamo.kernel.gossip.swim.messages import encoded_size
from tests.support.swim_machine import record

ROOM = 100_000


def names(updates: list[Update]) -> list[str]:
    """Return the names of the members in these updates."""
    return [update.member.name for update in updates]


def test_the_update_that_was_sent_least_often_goes_first() -> None:
    queue = BroadcastQueue()
    queue.add(Update(record("a")))
    queue.take(ROOM, 9)
    queue.add(Update(record("b")))
    assert names(queue.take(encoded_size(Update(record("b"))), 9)) == ["b"]


def test_larger_updates_go_first_and_then_newer_ones() -> None:
    """This applies to updates that were sent equally often."""
    queue = BroadcastQueue()
    for member in (record("a"), record("b"), record("big", zone="z" * 50)):
        queue.add(Update(member))
    assert names(queue.take(ROOM, 9)) == ["big", "b", "a"]


def test_a_new_update_replaces_the_old_one_of_the_same_member() -> None:
    queue = BroadcastQueue()
    queue.add(Update(record("a", 1, Liveness.SUSPECT), "x"))
    queue.add(Update(record("a", 2)))
    assert len(queue) == 1
    assert queue.take(ROOM, 9) == [Update(record("a", 2))]


def test_an_update_is_sent_as_often_as_the_retransmit_limit_says() -> None:
    queue = BroadcastQueue()
    queue.add(Update(record("a")))
    assert [len(queue.take(ROOM, 3)) for _ in range(5)] == [1, 1, 1, 0, 0]
    assert len(queue) == 0


def test_updates_never_exceed_the_byte_budget() -> None:
    """An update that does not fit has to wait, and a smaller one may go first."""
    queue = BroadcastQueue()
    small, large = Update(record("s")), Update(record("l", zone="z" * 200))
    queue.add(small)
    queue.add(large)
    assert queue.take(encoded_size(small), 9) == [small]
    assert queue.take(0, 9) == []
    assert queue.take(ROOM, 9)[0] == large


def test_a_nodes_own_leave_goes_before_all_other_updates() -> None:
    """Otherwise it could wait behind thousands of updates (consul#16537)."""
    queue = BroadcastQueue()
    for i in range(500):
        queue.add(Update(record(f"n{i}", zone="z" * 60)))
    queue.add(Update(record("me", 2, Liveness.LEFT)), urgent=True)
    for _ in range(3):
        assert names(queue.take(300, 9))[0] == "me"


def test_the_queue_is_bounded() -> None:
    """If it is full, the update that was sent most often is dropped and counted
    (memberlist#299)."""
    queue = BroadcastQueue(limit=10)
    queue.add(Update(record("old")))
    queue.take(ROOM, 9)
    for i in range(15):
        queue.add(Update(record(f"n{i:02}")))
    assert (len(queue), queue.dropped) == (10, 6)
    assert "old" not in queue
    queue.forget("n14")
    queue.clear()
    assert len(queue) == 0
    assert queue.take(ROOM, 9) == []


@given(st.randoms(use_true_random=False), st.integers(1, 4))
def test_no_update_is_lost_or_sent_too_often(rnd: random.Random, limit: int) -> None:
    """No packet is larger than allowed, either."""
    queue, sent = BroadcastQueue(), dict[str, int]()
    for i in range(40):
        queue.add(Update(record(f"n{i}", zone="z" * rnd.randrange(80))))
    while len(queue):
        room = rnd.randrange(150, 900)
        taken = queue.take(room, limit)
        assert sum(map(encoded_size, taken)) <= room
        assert len(set(names(taken))) == len(taken)
        for name in names(taken):
            sent[name] = sent.get(name, 0) + 1
    assert set(sent.values()) == {limit}
    assert len(sent) == 40
