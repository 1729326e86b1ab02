"""Most owners of a file are cut off together while the ring changes, and still see each other."""

from collections.abc import Callable
from typing import Any

import pytest

from dynamo.errors import OperationRefused, QuorumNotMet
from dynamo.kernel.membership.layout.progress import LayoutProgress
from tests.support.simulated import finish, make_bucket, put, read, start_world


class Divided:
    """A cluster of five with one partition. One of its three owners leaves.

    This node and a second owner can be cut off from the third owner, `here`. The new owner copies
    the data meanwhile. `last` is the only member that holds up the change, until `go_on`. Then
    `here` proposes to switch the reads, because its name comes first.
    """

    def __init__(self) -> None:
        self.world = start_world(3, 5, seconds=8, cluster={"partitions": 1})
        make_bucket(self.world, quorum="strict")
        ranking = self.world.node("n1").view.ring.ranking(0)
        self.here, self.leaver, self.lost, new, self.last = ranking
        self.sides = (self.leaver, self.lost), (self.here, new, self.last)
        put(self.world, self.here, "k", b"old")
        self.world.node(self.last).background.runner.pause("transfer")
        finish(self.world, self.changes(self.leaver).leave())
        self.world.run_for(5.0)

    @property
    def progress(self) -> LayoutProgress:
        progress: LayoutProgress = self.world.node(self.here).view.layouts.progress
        return progress

    @property
    def stage(self) -> str:
        return self.world.node(self.here).view.layout.stage

    def changes(self, name: str) -> Any:
        return self.world.node(name).changing

    def go_on(self) -> None:
        self.world.node(self.last).background.runner.resume("transfer")

    def wait(self, done: Callable[[], bool]) -> None:
        schedule = self.world.schedule
        assert schedule.run_while(lambda: not done(), schedule.now + 30.0)

    def cut_off(self) -> None:
        """Cut the links between both sides, and wait until they hold each other dead."""
        self._cut(True)
        self.wait(lambda: not any(self.progress.is_running(name) for name in self.sides[0]))

    def heal(self) -> None:
        self._cut(False)

    def _cut(self, cut: bool) -> None:
        network, hosts = self.world.network, self.world.hosts
        some, others = ([hosts[name].machine.ip for name in side] for side in self.sides)
        for path in network.paths(some, others) + network.paths(others, some):
            path.cut = cut
            if not cut:
                network.open(path)

    def check_strict_read(self) -> None:
        """Write a file on one side. If that succeeds, the other side must not read the old one."""
        try:
            put(self.world, self.here, "k", b"new")
        except QuorumNotMet:
            return
        assert read(self.world, self.lost, "k") != {b"old"}


@pytest.mark.long
def test_reads_do_not_switch_while_a_majority_of_owners_are_partitioned() -> None:
    run = Divided()
    run.cut_off()
    run.go_on()
    run.world.run_for(10.0)
    run.check_strict_read()
    assert run.stage == "coming"
    waits = " ".join(run.changes(run.here).layouts.waits_for())
    assert f"{run.leaver} must hand over data before leaving" in waits
    assert f"Without {run.lost}, some files lack a majority" in waits
    run.heal()
    run.wait(lambda: run.stage == "steady")
    run.check_strict_read()


@pytest.mark.long
@pytest.mark.parametrize("removed", ["", "leaver", "lost"])
def test_the_old_ring_stays_while_a_majority_of_owners_do_not_know_the_new_one(
    removed: str,
) -> None:
    """They are cut off before they hear that the members agreed on the switch.

    If one of them is gone for good, an operator removes it.
    """
    run = Divided()
    run.go_on()
    run.wait(lambda: run.stage == "going")
    run.cut_off()
    run.world.run_for(10.0)
    run.check_strict_read()
    assert run.stage == "going"
    with pytest.raises(OperationRefused, match="last change"):
        finish(run.world, run.changes(run.last).leave())
    if removed:
        finish(run.world, run.changes(run.here).remove(getattr(run, removed)))
    else:
        run.heal()
    run.wait(lambda: run.stage == "steady")
    members = run.world.node(run.here).view.layout.names()
    assert set(members) == {*run.sides[1], *([run.lost] if removed != "lost" else [])}
