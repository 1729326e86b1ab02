"""Reads switch to a new ring just when one of its owners, which was down, is back without its data.

The members agreed on the switch because they held this owner dead.
"""

from collections.abc import Callable
from typing import Any

import pytest
from twisted.internet.defer import Deferred

from dynamo.errors import DynamoError
from dynamo.kernel.membership.layout.proposer import BallotRound
from dynamo.kernel.wire.control_messages import LayoutAccept, LayoutPrepare
from tests.support.simulated import finish, make_bucket, put, putting, read, stall, start_world


class Switching:
    """A cluster of five that a node leaves. `late` gets all files, but does not copy them yet.

    The other nodes hold it dead, and begin to vote on the switch. The requests for the given kind
    of vote are held back. `late` is back before they go on.
    """

    def __init__(self, monkeypatch: pytest.MonkeyPatch, vote: type) -> None:
        self.world = start_world(3, 5, seconds=8, cluster={"partitions": 1})
        make_bucket(self.world)
        leaver, *self.owners, self.late, self.reader = self.world.node("n1").view.ring.ranking(0)
        self.others = [leaver, *self.owners, self.reader]
        put(self.world, self.reader, "k", b"x")
        self.world.node(self.late).background.runner.pause("transfer")
        finish(self.world, self.world.node(leaver).changing.leave())
        self.world.run_for(1.0)
        asked: list[Any] = []
        self._released: Deferred[None] = Deferred()
        run = BallotRound.run

        async def run_slowly(ballot: BallotRound, op: Any, *more: Any) -> None:
            if isinstance(op, vote) and not asked:
                asked.append(op)
            if isinstance(op, vote) and not self._released.called:
                waiting: Deferred[None] = Deferred()
                self._released.addCallback(waiting.callback)
                await waiting
            await run(ballot, op, *more)

        monkeypatch.setattr(BallotRound, "run", run_slowly)
        self.cut_off(True)
        self.wait(lambda: bool(asked))
        self.cut_off(False)
        view = self.world.node(self.late).view
        self.wait(lambda: self.view.is_healthy(self.late) and not view.hint_holders())
        voters = [self.world.node(name).view.layouts.progress for name in self.others]
        self.wait(lambda: all(progress.is_running(self.late) for progress in voters))

    @property
    def view(self) -> Any:
        """Return the cluster as the node sees it that has no file."""
        return self.world.node(self.reader).view

    def wait(self, done: Callable[[], bool]) -> None:
        schedule = self.world.schedule
        assert schedule.run_while(lambda: not done(), schedule.now + 20.0)

    def release(self) -> None:
        """Let the vote go on."""
        self._released.callback(None)

    def cut_off(self, cut: bool) -> None:
        """Cut all links between `late` and the others, or repair them."""
        network, late, others = self.world.network, self.ips(self.late), self.ips(*self.others)
        for path in network.paths(late, others) + network.paths(others, late):
            path.cut = cut
            if not cut:
                network.open(path)

    def ips(self, *names: str) -> list[str]:
        return [self.world.hosts[name].machine.ip for name in names]


def test_a_new_owner_without_its_data_does_not_say_that_a_file_does_not_exist(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Its disk is slow, so it does not use the new layout yet."""
    run = Switching(monkeypatch, LayoutAccept)
    run.world.hosts[run.late].drive.stalled = True
    run.release()
    run.wait(lambda: run.view.layout.stage == "going")
    assert run.world.node(run.late).view.layout.stage == "coming"
    # The other owners are slow to answer, so the reader asks the new one too.
    for path in run.world.network.paths(run.ips(run.reader), run.ips(*run.owners)):
        stall(run.world, path, 0.5)
    assert read(run.world, run.reader, "k", r=1) == {b"x"}


def test_reads_do_not_switch_if_an_owner_without_its_data_is_back_before_the_vote(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    run = Switching(monkeypatch, LayoutPrepare)
    run.release()
    run.world.run_for(10.0)
    assert run.view.layout.stage == "coming"
    run.world.node(run.late).background.runner.resume("transfer")
    run.wait(lambda: run.view.layout.stage == "steady")
    assert not run.world.node(run.late).node_state.is_refilling


@pytest.mark.parametrize("source_is", ["slow", "uninformed"])
def test_new_owner_gets_last_writes_of_a_member_stuck_on_the_old_layout(source_is: str) -> None:
    """The member cannot store the layout, and writes to the old owner until that refuses it."""
    world = start_world(4, 4, cluster={"partitions": 1})
    make_bucket(world, quorum="strict", n=1, r=1, w=1)
    source, new, _, hindered = world.node("n1").view.ring.ranking(0)
    world.hosts[hindered].drive.full, world.hosts[hindered].drive.has_reserve = True, False
    Deferred.fromCoroutine(world.node(source).changing.leave())
    world.run_for(2.5)
    put(world, hindered, "early", b"x")
    if source_is == "slow":
        world.hosts[source].drive.stalled = True
        world.schedule.callLater(2.5, setattr, world.hosts[source].drive, "stalled", False)
    else:
        world.node(source).view.poll_member = lambda name: None
        world.schedule.callLater(2.5, delattr, world.node(source).view, "poll_member")
    stored, end = [], world.schedule.now + 20.0
    while world.node(new).view.layout.stage == "coming" and world.schedule.now < end:
        key = str(world.schedule.now)
        written = Deferred.fromCoroutine(putting(world, hindered, key, b"x"))
        written.addCallbacks(lambda _, key=key: stored.append(key), lambda f: f.trap(DynamoError))
        world.run_for(0.1)
    assert stored
    assert world.node(new).view.layout.stage == "going"
    assert [key for key in stored if not read(world, new, key)] == []
