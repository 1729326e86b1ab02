"""A batch queue sends all operations that wait for one peer in one request, within limits."""

from collections.abc import Sequence
from types import SimpleNamespace
from typing import Any

import pytest
from twisted.internet.defer import CancelledError, Deferred
from twisted.internet.task import Clock
from twisted.python.failure import Failure

from dynamo.errors import Overloaded, PeerProtocolError, PeerUnreachable, StorageFull
from dynamo.kernel.assembly.background import BackgroundTasks
from dynamo.kernel.model.bucket import Bucket
from dynamo.kernel.model.record import Record, make_draft
from dynamo.kernel.peers import batch_queue as lane_module
from dynamo.kernel.peers.batch_queue import (
    GATHER_OPS,
    OVERTAKE_AFTER_S,
    OVERTAKING_MAX,
    PIPELINED_MAX,
    BatchQueue,
)
from dynamo.kernel.quorum.round_trip import MinRttEstimator
from dynamo.kernel.wire import error_codec
from dynamo.kernel.wire.batches import encode_batch
from dynamo.kernel.wire.message import PeerReply, PeerRequest
from dynamo.kernel.wire.peer_messages import BucketRead, BucketsReply, ErrorReply, Merge, MergeReply


class Peer:
    """A peer that answers only when the test says so.

    `batches` holds the requests sent, `broken_off` those that the queue cancelled, and `heard` the
    result of each operation by name.
    """

    def __init__(self, in_flight_max: int = 1, *, gathers: bool = False) -> None:
        self.clock = Clock()
        self.batches: list[tuple[Sequence[PeerRequest], Deferred[Sequence[PeerReply]]]] = []
        self.heard: dict[str, Any] = {}
        self.broken_off: list[object] = []
        self.is_slow = self.is_quiet = False
        self.round_trip = MinRttEstimator()
        self.queue = BatchQueue(
            "n2",
            self.clock,
            self._send,
            in_flight_max,
            is_slow=lambda: self.is_slow,
            round_trip=self.round_trip,
            gathers=gathers,
            is_quiet=lambda: self.is_quiet,
        )

    def _send(self, ops: Sequence[PeerRequest]) -> Deferred[Sequence[PeerReply]]:
        answer: Deferred[Sequence[PeerReply]] = Deferred(self.broken_off.append)
        self.batches.append((ops, answer))
        return answer

    def ask(self, name: str, op: PeerRequest | None = None) -> Deferred[PeerReply]:
        done = self.queue.call(op or BucketRead(name))
        done.addBoth(self._hear, name)
        return done

    def _hear(self, result: Any, name: str) -> None:
        self.heard[name] = result.value if isinstance(result, Failure) else result

    def turn(self) -> None:
        self.clock.advance(0)

    def sizes(self) -> list[int]:
        return [len(ops) for ops, _ in self.batches]

    def answer(self, index: int, replies: Sequence[PeerReply] | None = None) -> None:
        ops, done = self.batches[index]
        done.callback([reply(op) for op in ops] if replies is None else replies)

    def fail(self, index: int, error: Exception) -> None:
        self.batches[index][1].errback(Failure(error))


def reply(op: PeerRequest) -> PeerReply:
    assert isinstance(op, BucketRead)
    return BucketsReply((Bucket(op.name),))


def test_operations_that_wait_together_share_one_request() -> None:
    """Each operation still gets its own reply."""
    peer = Peer()
    for name in "abc":
        peer.ask(name)
    assert peer.batches == []
    assert peer.queue.is_batching
    peer.turn()
    for name in "defg":
        peer.ask(name)
        peer.turn()
    assert peer.sizes() == [3]
    peer.answer(0)
    assert set(peer.heard) == set("abc")
    peer.turn()
    assert peer.sizes() == [3, 4]
    peer.answer(1)
    assert peer.heard == {name: BucketsReply((Bucket(name),)) for name in "abcdefg"}
    assert not peer.queue.is_batching
    assert peer.clock.getDelayedCalls() == []


def test_the_number_of_requests_in_flight_is_limited() -> None:
    """The next request starts when any of them ends."""
    peer = Peer(in_flight_max=3)
    for name in "abcdef":
        peer.ask(name)
        peer.turn()
    assert peer.sizes() == [1, 1, 1]
    peer.answer(1)
    peer.turn()
    assert peer.sizes() == [1, 1, 1, 3]
    for index in (3, 0, 2):
        peer.answer(index)
    assert set(peer.heard) == set("abcdef")


def test_operations_do_not_wait_for_a_batch_that_a_slow_disk_delays() -> None:
    peer = Peer()
    peer.is_slow = True
    for name in "abc":
        peer.ask(name)
        peer.turn()
    assert peer.sizes() == [1]
    peer.clock.advance(2 * OVERTAKE_AFTER_S)
    peer.ask("d")
    peer.turn()
    peer.answer(1)
    assert set(peer.heard) == set("bcd")
    for number in range(2 * OVERTAKING_MAX):
        peer.clock.advance(2 * OVERTAKE_AFTER_S)
        peer.ask(str(number))
        peer.turn()
    assert peer.sizes() == [1, 3, *[1] * (OVERTAKING_MAX - 1)]


@pytest.mark.parametrize(("round_trip_s", "batches"), [(0.001, 1), (0.1, PIPELINED_MAX)])
def test_batches_are_pipelined_only_to_a_distant_peer(round_trip_s: float, batches: int) -> None:
    peer = Peer()
    peer.round_trip.add_sample(0, round_trip_s)
    for number in range(400):
        peer.ask(str(number))
        peer.clock.advance(0.001)
    assert peer.sizes() == [1, *[7] * (batches - 1)]


def test_pipelining_has_a_limit_in_bytes(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(
        lane_module, "PIPELINED_BYTES_MAX", 2 * lane_module.estimate_size(BucketRead(""))
    )
    peer = Peer()
    peer.round_trip.add_sample(0, 0.1)
    for name in "abcd":
        peer.ask(name)
        peer.clock.advance(0.01)
    assert peer.sizes() == [1, 1]
    peer.answer(1)
    peer.turn()
    assert peer.sizes() == [1, 1, 2]


def test_a_batch_has_a_limit_in_operations(monkeypatch: pytest.MonkeyPatch) -> None:
    """The rest waits for the next request and keeps its order."""
    monkeypatch.setattr(lane_module, "OPS_MAX", 4)
    peer = Peer(in_flight_max=2)
    for i in range(10):
        peer.ask(str(i))
    for _ in range(3):
        peer.turn()
    assert peer.sizes() == [4, 4]
    peer.answer(0)
    peer.turn()
    assert peer.sizes() == [4, 4, 2]
    asked = [op.name for ops, _ in peer.batches for op in ops if isinstance(op, BucketRead)]
    assert asked == [str(i) for i in range(10)]


def test_a_batch_has_a_limit_in_bytes() -> None:
    """Large records are sent in several requests."""
    peer = Peer(in_flight_max=100)
    body = bytes(lane_module.BYTES_MAX // 20)
    draft = make_draft(write=b"w", size=len(body), etag="", body=body)
    record = Record().put(draft, actor="a", stamp=1)
    for i in range(57):
        peer.ask(str(i), Merge(b"i" * 8, b"k", record))
    for _ in range(5):
        peer.turn()
    assert peer.sizes() == [19, 19, 19], "a twentieth would be more than the limit"
    largest = max(len(encode_batch(ops)) for ops, _ in peer.batches)
    assert largest <= lane_module.BYTES_MAX


def test_a_record_above_the_limit_is_sent_alone() -> None:
    """If the peer refuses it, no other operation fails with it."""
    peer = Peer(in_flight_max=100)
    body = bytes(2 * lane_module.BYTES_MAX)
    large = Record().put(make_draft(write=b"w", size=1, etag="", body=body), actor="a", stamp=1)
    peer.ask("before")
    peer.ask("large", Merge(b"i" * 8, b"k", large))
    peer.ask("after")
    for _ in range(3):
        peer.turn()
    assert peer.sizes() == [1, 1, 1]


def test_operations_do_not_wait_for_the_record_of_a_very_large_file() -> None:
    """The peer needs seconds to count the chunks. Not many such records are sent at once."""
    peer = Peer()
    chunks = tuple([number.to_bytes(32) for number in range(10_000)])
    named = make_draft(write=b"w", size=len(chunks), etag="", chunk_size=1, chunks=chunks)
    large = Record().put(named, actor="a", stamp=1)
    for number in range(lane_module.OVERSIZED_MAX):
        peer.ask(f"large {number}", Merge(b"i" * 8, b"k", large))
    peer.ask("small")
    for _ in range(6):
        peer.turn()
    assert peer.sizes() == [1] * (lane_module.OVERSIZED_MAX + 1)
    peer.answer(lane_module.OVERSIZED_MAX)
    assert list(peer.heard) == ["small"]
    peer.ask("large", Merge(b"i" * 8, b"k", large))
    peer.turn()
    peer.ask("second")
    peer.turn()
    assert len(peer.batches) == lane_module.OVERSIZED_MAX + 2, "the queue waits for the fifth"
    peer.answer(0, [MergeReply({})])
    peer.answer(lane_module.OVERSIZED_MAX + 1, [MergeReply({})])
    peer.turn()
    peer.answer(lane_module.OVERSIZED_MAX + 2)
    assert "second" in peer.heard


def test_operations_that_the_response_had_no_space_for_are_sent_again() -> None:
    peer = Peer()
    for name in "abc":
        peer.ask(name)
    peer.turn()
    ops = peer.batches[0][0]
    peer.answer(0, [reply(ops[0]), error_codec.RETRY_REPLY, reply(ops[2])])
    peer.turn()
    assert set(peer.heard) == {"a", "c"}
    peer.answer(1)
    assert set(peer.heard) == {"a", "b", "c"}


def test_a_peer_that_answers_no_operation_of_a_batch_is_not_asked_again() -> None:
    peer = Peer()
    peer.ask("a")
    peer.turn()
    peer.answer(0, [error_codec.RETRY_REPLY])
    assert isinstance(peer.heard["a"], PeerProtocolError)
    for name in "bc":
        peer.ask(name)
        peer.turn()
    assert len(peer.batches) == 2, "later batches go one by one, as before"


def test_a_queue_overflows_when_more_waits_than_one_request_carries(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Operations and bytes both count. Operations in flight do not."""
    for limit, number in (
        ("OPS_MAX", 3),
        ("BYTES_MAX", 3 * lane_module.estimate_size(BucketRead("x"))),
    ):
        with monkeypatch.context() as patch:
            patch.setattr(lane_module, limit, number)
            peer = Peer()
            for i in range(3):
                peer.ask(str(i))
            peer.turn()
            for i in range(3):
                peer.ask(str(i))
            assert not peer.queue.is_overflowing
            peer.ask("more")
            assert peer.queue.is_overflowing
            peer.answer(0)
            peer.turn()
            assert not peer.queue.is_overflowing


def test_queues_with_waiting_operations_are_listed() -> None:
    """The list saves a look at the queues to all members of a large cluster."""
    filled: set[BatchQueue] = set()
    clock, sent = Clock(), list[Deferred[Any]]()

    def send(ops: Any) -> Deferred[Any]:
        sent.append(Deferred())
        return sent[-1]

    queue = BatchQueue("n2", clock, send, 1, filled)
    assert filled == set()
    queue.call(BucketRead("a"))
    assert filled == {queue}
    clock.advance(0)
    assert filled == set(), "what is under way does not wait"
    queue.call(BucketRead("b"))
    clock.advance(0)
    assert filled == {queue}
    assert queue.peer == "n2"
    sent[0].callback([MergeReply({})])
    clock.advance(0)
    assert filled == set()


def test_a_full_queue_rejects_immediately(monkeypatch: pytest.MonkeyPatch) -> None:
    """A slow peer fills only its own queue."""
    monkeypatch.setattr(lane_module, "QUEUE_MAX", 3)
    peer = Peer()
    peer.ask("first")
    peer.turn()
    for i in range(4):
        peer.ask(str(i))
    assert isinstance(peer.heard["3"], Overloaded)
    assert set(peer.heard) == {"3"}
    peer.answer(0)
    peer.turn()
    peer.ask("again")
    assert "again" not in peer.heard


def test_a_queue_is_also_limited_in_bytes(monkeypatch: pytest.MonkeyPatch) -> None:
    """This bounds the memory that a hanging peer can take."""
    monkeypatch.setattr(
        lane_module, "QUEUE_BYTES_MAX", 2 * lane_module.estimate_size(BucketRead("x"))
    )
    peer = Peer()
    peer.ask("first")
    peer.turn()
    for i in range(3):
        peer.ask(str(i))
    assert isinstance(peer.heard["2"], Overloaded)
    assert set(peer.heard) == {"2"}
    peer.answer(0)
    peer.turn()
    for i in range(3, 6):
        peer.ask(str(i))
    assert set(peer.heard) == {"2", "first", "5"}


def test_cancelled_operations_make_room_in_a_full_queue(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(lane_module, "QUEUE_MAX", 3)
    peer = Peer()
    peer.ask("first")
    peer.turn()
    for i in range(3):
        peer.ask(str(i)).cancel()
    peer.ask("new")
    assert "new" not in peer.heard
    peer.answer(0)
    peer.turn()
    peer.answer(1)
    assert peer.heard["new"] == BucketsReply((Bucket("new"),))


def test_an_error_reply_fails_only_its_own_operation() -> None:
    peer = Peer()
    for name in "ab":
        peer.ask(name)
    peer.turn()
    peer.answer(0, [error_codec.encode_error(StorageFull()), BucketsReply(())])
    assert isinstance(peer.heard["a"], StorageFull)
    assert peer.heard["b"] == BucketsReply(())


@pytest.mark.parametrize("replies", [[], [MergeReply({})] * 3])
def test_a_wrong_number_of_replies_fails_the_whole_batch(replies: list[PeerReply]) -> None:
    """The replies cannot be matched to operations. The queue continues with the next batch."""
    peer = Peer()
    for name in "ab":
        peer.ask(name)
    peer.turn()
    peer.ask("c")
    peer.answer(0, replies)
    assert isinstance(peer.heard["a"], PeerProtocolError)
    assert isinstance(peer.heard["b"], PeerProtocolError)
    peer.turn()
    peer.answer(1)
    assert peer.heard["c"] == BucketsReply((Bucket("c"),))
    peer.ask("d")
    peer.turn()
    peer.ask("e")
    peer.turn()
    assert peer.sizes() == [2, 1, 1], "one at a time, as before"


def test_a_failed_request_fails_only_the_operations_in_it() -> None:
    """Operations that were waiting are sent next."""
    peer = Peer()
    for name in "ab":
        peer.ask(name)
    peer.turn()
    peer.ask("c")
    peer.fail(0, PeerUnreachable("n2", "refused the connection", sent=False))
    assert all(isinstance(peer.heard[name], PeerUnreachable) for name in "ab")
    peer.turn()
    peer.answer(1)
    assert peer.heard["c"] == BucketsReply((Bucket("c"),))


def test_a_cancelled_operation_that_still_waits_is_not_sent() -> None:
    """If it was already sent, its reply is ignored."""
    peer = Peer()
    early = peer.ask("early")
    early.cancel()
    under_way = peer.ask("under way")
    peer.ask("other")
    peer.turn()
    under_way.cancel()
    late = peer.ask("late")
    late.cancel()
    peer.answer(0)
    peer.turn()
    assert peer.sizes() == [2]
    for name in ("early", "under way", "late"):
        assert isinstance(peer.heard[name], CancelledError)
    assert peer.heard["other"] == BucketsReply((Bucket("other"),))


def test_a_request_is_cancelled_when_all_its_operations_are() -> None:
    """Otherwise the peer could do the work long after another node has done it."""
    peer = Peer()
    a, b = peer.ask("a"), peer.ask("b")
    peer.turn()
    a.cancel()
    peer.turn()
    assert peer.broken_off == []
    b.cancel()
    peer.turn()
    assert peer.broken_off == [peer.batches[0][1]]
    assert peer.heard.keys() == {"a", "b"}
    peer.ask("c")
    peer.turn()
    assert peer.sizes() == [2, 1]


def test_an_unknown_error_code_counts_as_a_fault_of_the_peer() -> None:
    peer = Peer()
    peer.ask("a")
    peer.turn()
    peer.answer(0, [ErrorReply("odd", "what?")])
    assert isinstance(peer.heard["a"], PeerProtocolError)


def crowded(committer: Any, view: Any, filled: set[BatchQueue]) -> bool:
    cluster = SimpleNamespace(view=view, client=SimpleNamespace(nonempty_queues=filled))
    tasks: Any = SimpleNamespace(_cluster=cluster, _storage=SimpleNamespace(committer=committer))
    return BackgroundTasks.is_crowded(tasks)


def test_node_is_congested_if_its_disk_or_a_healthy_peer_queue_is(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """A queue to a peer that may be down says nothing about load."""
    monkeypatch.setattr(lane_module, "OPS_MAX", 2)
    peer = Peer()
    for i in range(3):
        peer.ask(str(i))
    healthy: Any = SimpleNamespace(is_healthy=lambda name: name == "n2")
    doubtful: Any = SimpleNamespace(is_healthy=lambda name: False)
    idle: Any = SimpleNamespace(is_overflowing=False)
    busy: Any = SimpleNamespace(is_overflowing=True)
    assert crowded(idle, healthy, {peer.queue})
    assert not crowded(idle, doubtful, {peer.queue})
    assert not crowded(idle, healthy, set())
    assert crowded(busy, healthy, set())


def arrive_in_turns(peer: Peer, *counts: int) -> None:
    """Let so many requests arrive in turns of the reactor that follow each other."""
    for _ in range(counts[0]):
        peer.ask("b")
    if counts[1:]:
        peer.clock.callLater(0, arrive_in_turns, peer, *counts[1:])


@pytest.mark.parametrize(
    ("counts", "size"),
    [((1, 1), 1), ((2, 1, 3), 6), ((2, 1, 0, 3), 3), ((GATHER_OPS - 1, 1, 1), GATHER_OPS)],
    ids=["a single one", "each turn adds", "a turn adds none", "full"],
)
def test_batch_accumulates_while_requests_keep_arriving(counts: tuple[int, ...], size: int) -> None:
    peer = Peer(gathers=True)
    arrive_in_turns(peer, *counts)
    peer.turn()
    assert peer.sizes() == [size]


def test_idle_node_sends_immediately_after_a_single_request_batch() -> None:
    peer = Peer(gathers=True)
    peer.is_quiet = True
    peer.ask("a")
    peer.turn()
    peer.answer(0)
    for name in "bcd":
        peer.ask(name)
    assert peer.sizes() == [1, 1]
    peer.answer(1)
    peer.turn()
    peer.answer(2)
    peer.ask("e")
    assert peer.sizes() == [1, 1, 2]


def test_a_reply_of_the_wrong_type_fails_only_its_request() -> None:
    peer = Peer()
    peer.ask("a")
    peer.ask("b")
    peer.turn()
    peer.answer(0, [MergeReply({}), BucketsReply(())])
    assert isinstance(peer.heard["a"], PeerProtocolError)
    assert "answered BucketRead with MergeReply" in str(peer.heard["a"])
    assert peer.heard["b"] == BucketsReply(())
