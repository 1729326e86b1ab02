"""A write in a bucket that keeps the latest version asks most owners for their highest stamp."""

from types import SimpleNamespace
from typing import Any

import pytest
from twisted.internet.defer import Deferred
from twisted.internet.task import Clock

from dynamo.errors import PeerUnreachable, QuorumNotMet
from dynamo.kernel.coordinator.replication import ReplicationContext
from dynamo.kernel.coordinator.timestamp_reads import TimestampQuery
from dynamo.kernel.quorum.hedging import JITTER_S
from dynamo.kernel.quorum.latency import PeerLatency
from dynamo.kernel.wire.message import PeerReply
from dynamo.kernel.wire.peer_messages import StampRead, StampReply
from tests.support.cluster import TestCluster


class Question:
    """The question of the node `entry`. The owners answer only when the test says so."""

    def __init__(
        self, entry: str, owners: tuple[str, ...] = ("n3", "n1", "n2"), *, strict: bool = False
    ) -> None:
        self.clock = Clock()
        self.asked: dict[str, Deferred[PeerReply]] = {}
        self.heard: list[Any] = []
        view: Any = SimpleNamespace(
            name=entry,
            ring=SimpleNamespace(zone_by_member={}),
            is_healthy=lambda name: True,
            replica=self._replica,
        )
        quorum: Any = SimpleNamespace(strict=strict, w=2, timeout=10.0)
        unused: Any = SimpleNamespace(hints=None)
        replication = ReplicationContext(view, unused, unused, self.clock, unused, unused, unused)
        inquiry = TimestampQuery(replication, StampRead(b"bucket", b"key"), owners, entry, quorum)
        highest = Deferred.fromCoroutine(inquiry.highest_stamp())
        highest.addErrback(lambda f: f.type).addCallback(self.heard.append)

    def _replica(self, name: str) -> Any:
        return SimpleNamespace(
            latency=PeerLatency(),
            is_batching=False,
            call=lambda op: self.asked.setdefault(name, Deferred()),
        )


def test_majority_of_owners_must_return_their_timestamps() -> None:
    """Each node begins with another one, so that all get the same share of the questions."""
    asked = [list(Question(entry).asked) for entry in ("n1", "n2", "n3", "n4")]
    assert asked == [["n2"], ["n3"], ["n1"], ["n1", "n2"]]
    alone = Question("n1", ("n1",))
    assert (alone.asked, alone.heard) == ({}, [StampReply(0)])


def test_the_highest_timestamp_of_several_owners_counts() -> None:
    question = Question("n4")
    question.asked["n1"].callback(StampReply(5))
    assert question.heard == []
    question.asked["n2"].callback(StampReply(4, knows_write=True))
    assert question.heard == [StampReply(5, knows_write=True)]


def test_the_next_owner_is_asked_if_one_is_unresponsive() -> None:
    question = Question("n1")
    question.clock.advance(JITTER_S)
    question.asked["n3"].callback(StampReply(7))
    assert question.heard == [StampReply(7)]


@pytest.mark.parametrize(("strict", "outcome"), [(False, StampReply(0)), (True, QuorumNotMet)])
def test_without_a_response_only_strict_writes_fail(strict: bool, outcome: Any) -> None:
    question = Question("n1", strict=strict)
    for name in ("n2", "n3"):
        question.asked[name].errback(PeerUnreachable(name, "is down"))
    assert question.heard == [outcome]


def test_a_node_that_is_no_owner_asks_for_dot_and_timestamps_at_the_same_time() -> None:
    cluster = TestCluster(4, conflicts="latest")
    *owners, entry = cluster.ranking("k")
    cluster.put(entry, "k")
    cluster.pass_time(1)
    for owner in owners:
        cluster.link(entry, owner).delay = 0.03
    began = cluster.clock.seconds()
    cluster.put(entry, "k")
    round_trips = (cluster.clock.seconds() - began) / 0.06
    assert 2 <= round(round_trips, 1) < 2.5


def test_substitute_dot_issuer_is_not_counted_twice() -> None:
    """It lacks the last version, and is the only one whose stamps were asked for at first."""
    cluster = TestCluster(4, conflicts="latest")
    first, second, third, entry = cluster.ranking("k")
    cluster.put(entry, "k")
    cluster.pass_time(1)
    asked: list[str] = []
    for name in (second, third):
        handlers = cluster.nodes[name].local.handlers
        handlers[StampRead] = lambda op, name=name: asked.append(name) or StampReply(0)
    cluster.cut(first, known=False)
    assert cluster.put(entry, "k").coordinator == second
    assert asked == [second, third]
