"""Writes in buckets that keep the latest version share the messages that ask for stamps."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from types import SimpleNamespace
from typing import Any, cast

import pytest
from twisted.internet.defer import Deferred, succeed
from twisted.internet.task import Clock
from twisted.python.failure import Failure

from dynamo.errors import Corrupt, PeerUnreachable, QuorumNotMet
from dynamo.kernel.coordinator.stamp_inquiries import (
    JOIN_S,
    KEYS_MAX,
    Audience,
    StampInquiries,
    find_audience,
)
from dynamo.kernel.peers.batch_queue import BatchQueue
from dynamo.kernel.quorum.poll import ASK_NEXT_AFTER_S
from dynamo.kernel.quorum.timeout_queue import TimeoutQueue
from dynamo.kernel.wire.peer_messages import (
    STAMP_UNKNOWN,
    PeerReply,
    PeerRequest,
    StampRead,
    StampReply,
)
from tests.support.cluster import TestCluster

SLOPPY = Audience(("n2", "n3"), 1, strict=False, timeout=10.0)
STRICT = Audience(("n2", "n3"), 1, strict=True, timeout=10.0)
BOTH = Audience(("n2", "n3"), 2, strict=False, timeout=10.0)


class Owner:
    """Another owner, reached over a real queue. It answers only when the test says so."""

    def __init__(self, name: str, clock: Clock) -> None:
        self.asked: list[StampRead] = []
        self.answers: list[Deferred[Sequence[PeerReply]]] = []
        self._queue = BatchQueue(name, clock, self._send)

    @property
    def is_batching(self) -> bool:
        return self._queue.is_batching

    def call_when_sent(
        self, kind: type[PeerRequest], make: Callable[[], PeerRequest]
    ) -> Deferred[PeerReply]:
        return self._queue.call(make)

    def _send(self, ops: Sequence[PeerRequest]) -> Deferred[Sequence[PeerReply]]:
        self.asked += cast(list[StampRead], ops)
        self.answers.append(Deferred())
        return self.answers[-1]

    def messages(self) -> list[list[bytes]]:
        """Return the keys in each message."""
        return [[op.key, *(key for _, key, _ in op.others)] for op in self.asked]


class Entry:
    """The questions of a node whose other owners are n2 and n3."""

    def __init__(self, pause: Callable[[], Deferred[None]] = lambda: succeed(None)) -> None:
        self.clock = Clock()
        self.owners = {name: Owner(name, self.clock) for name in ("n2", "n3")}
        view: Any = SimpleNamespace(is_healthy=lambda name: True, replica=self.owners.get)
        committer: Any = SimpleNamespace(pause=pause)
        lateness = TimeoutQueue(self.clock, ASK_NEXT_AFTER_S)
        self.inquiries = StampInquiries(view, committer, self.clock, lateness)
        self.heard: dict[bytes, Any] = {}

    def ask(self, *keys: bytes, audience: Audience = SLOPPY, stores: bool = False) -> None:
        """Ask for the stamps of some keys in one turn of the reactor."""
        ask = self.inquiries.ask_between_commits if stores else self.inquiries.ask
        for key in keys:
            ask(audience, (b"bucket", key, b"")).addBoth(self._hear, key)

    def _hear(self, result: Any, key: bytes) -> None:
        self.heard[key] = result.value if isinstance(result, Failure) else result

    def turn(self) -> None:
        self.clock.advance(0)


def test_writes_that_ask_together_share_a_message_and_get_their_own_answers() -> None:
    entry = Entry()
    entry.ask(b"a", b"b", b"c")
    entry.turn()
    assert entry.owners["n2"].messages() == [[b"a", b"b", b"c"]]
    assert entry.owners["n3"].messages() == []
    entry.owners["n2"].answers[0].callback([StampReply(1, False, ((2, True), (3, False)))])
    assert entry.heard == {b"a": (1, False), b"b": (2, True), b"c": (3, False)}


def test_a_write_does_not_join_a_message_that_was_sent() -> None:
    """The owner may have answered before the write began, and not know the last version."""
    entry = Entry()
    entry.ask(b"a")
    entry.turn()
    entry.ask(b"b", b"c")
    entry.owners["n2"].answers[0].callback([StampReply(1)])
    entry.turn()
    assert entry.owners["n2"].messages() == [[b"a"], [b"b", b"c"]]
    assert entry.heard == {b"a": (1, False)}


def test_writes_that_this_node_stores_ask_together_at_the_end_of_a_commit() -> None:
    committed: Deferred[None] = Deferred()
    entry = Entry(lambda: committed)
    entry.ask(b"a", stores=True)
    entry.turn()
    entry.ask(b"b", stores=True)
    entry.turn()
    assert entry.owners["n2"].messages() == []
    committed.callback(None)
    entry.turn()
    assert entry.owners["n2"].messages() == [[b"a", b"b"]]


def test_a_write_has_its_own_time_for_an_answer() -> None:
    """It does not join a message that has waited for a silent owner."""
    entry = Entry()
    entry.ask(b"first")
    entry.turn()  # n2 is silent, so the next messages wait in its queue.
    entry.ask(b"a", b"b")
    entry.clock.advance(JOIN_S)
    entry.ask(b"c")
    entry.clock.advance(ASK_NEXT_AFTER_S)
    entry.turn()
    assert entry.owners["n2"].messages() == [[b"first"]]
    assert entry.owners["n3"].messages() == [[b"first"], [b"a", b"b"], [b"c"]]


def test_a_message_has_a_limited_number_of_keys() -> None:
    entry = Entry()
    entry.ask(*(b"%d" % number for number in range(KEYS_MAX + 1)))
    entry.turn()
    assert [len(keys) for keys in entry.owners["n2"].messages()] == [KEYS_MAX, 1]


def test_the_highest_stamp_of_several_owners_counts() -> None:
    entry = Entry()
    entry.ask(b"a", b"b", audience=BOTH)
    entry.turn()
    entry.owners["n2"].answers[0].callback([StampReply(5, False, ((1, True),))])
    assert entry.heard == {}
    entry.owners["n3"].answers[0].callback([StampReply(4, False, ((2, False),))])
    assert entry.heard == {b"a": (5, False), b"b": (2, True)}


@pytest.mark.parametrize(
    "reply",
    [StampReply(1), StampReply(1, False, ((STAMP_UNKNOWN, False),))],
    ids=["earlier release", "corrupt record"],
)
def test_a_key_without_an_answer_is_asked_for_alone(reply: StampReply) -> None:
    entry = Entry()
    entry.ask(b"a", b"b")
    entry.turn()
    entry.owners["n2"].answers[0].callback([reply])
    assert entry.heard == {b"a": (1, False)}
    entry.turn()
    assert entry.owners["n2"].messages() == [[b"a", b"b"], [b"b"]]
    entry.owners["n2"].answers[1].callback([StampReply(7)])
    assert entry.heard[b"b"] == (7, False)


@pytest.mark.parametrize("audience", [SLOPPY, STRICT], ids=["sloppy", "strict"])
def test_without_an_answer_only_strict_writes_fail(audience: Audience) -> None:
    entry = Entry()
    entry.ask(b"a", b"b", audience=audience)
    for name in ("n2", "n3"):
        entry.turn()
        entry.owners[name].answers[0].errback(Failure(PeerUnreachable(name, "is down")))
    if audience is STRICT:
        assert [type(error) for error in entry.heard.values()] == [QuorumNotMet] * 2
    else:
        assert entry.heard == {b"a": (0, False), b"b": (0, False)}


def test_most_owners_have_to_tell_their_stamps() -> None:
    """Each node begins with another one, so that all get the same share of the questions."""
    owners = ("n3", "n1", "n2")
    found = [find_audience(owners, name, False, 1.0) for name in ("n1", "n2", "n3", "n4")]
    assert [audience and (audience.names, audience.needed) for audience in found] == [
        (("n2", "n3"), 1),
        (("n3", "n1"), 1),
        (("n1", "n2"), 1),
        (("n1", "n2", "n3"), 2),
    ]
    assert find_audience(("n1",), "n1", False, 1.0) is None


def test_an_owner_answers_for_each_key_even_if_another_one_is_corrupt(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    cluster = TestCluster(3, conflicts="latest")
    cluster.put("n1", "sound", b"x")
    cluster.pass_time(1)
    node = cluster.nodes["n2"]
    bucket_id, read = node.buckets.get("b").bucket_id, type(node.records).read_replaced

    def read_replaced(records: Any, bucket: bytes, key: bytes, **more: Any) -> Any:
        if key == b"corrupt":
            raise Corrupt("The record is corrupt.")
        return read(records, bucket, key, **more)

    monkeypatch.setattr(type(node.records), "read_replaced", read_replaced)
    questions = ((bucket_id, b"sound", b""), (bucket_id, b"none", b""))
    reply = cluster.wait(node.local.call(StampRead(bucket_id, b"corrupt", b"", questions)))
    (version,) = node.owned("sound").versions
    assert reply == StampReply(STAMP_UNKNOWN, False, ((version.stamp, False), (0, False)))
