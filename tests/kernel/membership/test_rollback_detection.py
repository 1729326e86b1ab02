"""A node whose disk was reset to an earlier state takes a new actor epoch before it serves."""

from random import Random
from typing import Any
from unittest.mock import Mock

import pytest
from twisted.internet.defer import Deferred
from twisted.internet.task import Clock

from dynamo.errors import StorageFull
from dynamo.kernel.membership.rollback_detection import RETRY_S, RollbackDetector
from dynamo.kernel.wire.commit_watermarks import MessageOrigin
from dynamo.kernel.wire.node_info import NodeInfo
from tests.support.logs import hearing

OPENED = MessageOrigin("n1", 7, "now", 100)


def hello(*seen: MessageOrigin) -> NodeInfo:
    """Return the answer of a peer that has seen these commits of n1."""
    return NodeInfo(
        "n2", "c", 8, "z", 1.0, "a", "c", "n2", "b", True, {}, {}, "", 0, 0, seen={"n1": seen}
    )


class Scene:
    """A detector, and the new actor epochs that it has asked for."""

    def __init__(self) -> None:
        self.clock = Clock()
        self.renewals: list[Deferred[None]] = []
        self.sure: list[bool] = []
        self.went_on = 0
        self.identity = Mock(clock=self.clock, meta=bytes, lost=None)
        self.identity.node_state.start_actor_epoch = self._renew
        self.rollback = RollbackDetector(OPENED, self.identity, Mock(), Random(1))

    def _renew(self, actor_epoch: int, refill: bool) -> Deferred[None]:
        self.sure.append(refill)
        self.renewals.append(Deferred())
        return self.renewals[-1]

    def renews(self, *hellos: NodeInfo, silent: bool = False) -> bool:
        if renewed := self.rollback.renew_epoch_if_reset(hellos, has_silent_peer=silent):
            renewed.addCallback(self._after)
        return self.rollback.is_renewing

    def _after(self, _: None) -> None:
        self.went_on += 1


def test_a_node_whose_disk_was_not_reset_does_not_wait() -> None:
    scene = Scene()
    assert not scene.renews(hello(MessageOrigin("n1", 7, "before", 100)))
    assert scene.renewals == []


def test_a_node_takes_a_new_actor_epoch_if_a_peer_does_not_respond() -> None:
    """This is a precaution, and happens once. If a peer reports a later commit afterwards, the node
    takes another one."""
    scene = Scene()
    told = hello(MessageOrigin("n1", 7, "before", 100))
    assert not scene.renews(told)
    assert scene.renews(told, silent=True)
    assert len(scene.renewals) == 1
    scene.renewals[0].callback(None)
    assert scene.went_on == 1
    assert not scene.renews(told, silent=True)
    assert len(scene.renewals) == 1
    later = hello(MessageOrigin("n1", 7, "before", 101))
    assert scene.renews(later), "now it is sure"
    scene.renewals[1].callback(None)
    assert scene.sure == [False, True]
    assert not scene.renews(later)


def test_a_node_whose_disk_was_reset_waits_for_its_new_actor_epoch() -> None:
    scene = Scene()
    told = hello(MessageOrigin("n1", 7, "before", 101))
    assert scene.renews(hello(), told)
    assert scene.renews(told)
    assert len(scene.renewals) == 1
    scene.renewals[0].callback(None)
    assert scene.went_on == 1
    assert scene.rollback.is_confirmed
    assert not scene.renews(told), "once is enough"


def test_only_a_process_that_came_before_proves_a_rollback() -> None:
    """One that came later ran on a copy. It may have issued dots, but this directory is current."""
    other = MessageOrigin("n1", 7, "other", 101)
    restored = Scene()
    assert restored.renews(hello(other, OPENED))
    assert restored.rollback.is_reset
    assert restored.identity.lost == ("other", 101)
    original = Scene()
    assert original.renews(hello(OPENED, other))
    assert not original.rollback.is_reset
    assert original.identity.lost is None


def test_a_new_actor_epoch_that_cannot_be_stored_is_retried() -> None:
    scene = Scene()
    told: Any = hello(MessageOrigin("n1", 7, "before", 101))
    scene.renews(told)
    scene.renewals[0].errback(StorageFull())
    assert scene.renews(told)
    lines: list[Any] = []
    with hearing(lines.append):
        scene.clock.advance(RETRY_S)
        scene.renewals[1].errback(StorageFull())
    assert lines == [], "the log has the first failure already"
    scene.clock.advance(RETRY_S)
    scene.renewals[2].callback(None)
    assert scene.went_on == 1


@pytest.mark.parametrize("is_copy", [False, True], ids=["rollback", "copy"])
def test_a_node_recovers_the_writes_that_another_state_of_it_has_acknowledged(is_copy) -> None:
    """That state may have voted, too."""
    other = MessageOrigin("n1", 7, "other", 101)
    scene = Scene()
    assert scene.renews(hello(OPENED, other) if is_copy else hello(other, OPENED))
    assert scene.sure == [True]
    scene.identity.layout_store.mark_vote_lost.assert_called_once()


def test_a_suspicion_does_not_cost_a_node_its_vote() -> None:
    scene = Scene()
    assert scene.renews(silent=True)
    scene.identity.layout_store.mark_vote_lost.assert_not_called()


def test_one_peer_proves_a_rollback_although_another_has_seen_less() -> None:
    scene = Scene()
    hellos = [hello(MessageOrigin("n1", 7, "before", commit)) for commit in (100, 101, 99)]
    assert scene.renews(*hellos)
    assert scene.rollback.is_reset
    assert [scene.rollback.has_seen_later_state(each) for each in hellos] == [False, True, False]
