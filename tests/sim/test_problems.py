"""Tests of the problems that simulated nodes report, and of when they stop reporting them."""

import errno
import os
from math import inf
from typing import Any

import pytest
from twisted.internet.defer import Deferred
from twisted.logger import formatEvent

from dynamo.errors import StorageFault
from dynamo.kernel.model.size_limits import VERSIONS_MANY
from dynamo.kernel.repair.hinted_handoff import HintedHandoff
from dynamo.kernel.repair.partition_sync import RepairContext
from dynamo.kernel.storage.disk.health import HANG_TIMEOUT_S
from dynamo.ops.problems import stall_watch
from dynamo.ops.problems.examiner import BLOCKED_S, CHECK_INTERVAL_S
from dynamo.ops.problems.rules.snapshot import Problem
from sim.shell import Cluster
from sim.world.world import World
from tests.support.logs import hearing
from tests.support.simulated import finish, start_world

pytestmark = pytest.mark.long


def world_of(size: int = 3) -> World:
    settings = {"partitions": 32, "secret": "s"}
    return start_world(7, size, seconds=20, cluster=settings)


def told(world: World, name: str) -> dict[str, Problem]:
    """Return the problems that a node reports, by code."""
    return {problem.code: problem for problem, _ in world.node(name).self_check.problems()}


def test_a_dead_node_is_reported_until_it_is_back() -> None:
    """The missing copies are reported, too, and the time since when."""
    world = world_of(4)
    assert told(world, "n1") == {}
    watch = world.node("n1").self_check.redundancy
    finish(world, watch.refresh())
    assert watch.partitions().whole == 32
    world.kill("n3")
    world.run_for(10)
    problems = told(world, "n1")
    assert set(problems) == {"node_away", "copies_missing", "rebuild_off"}
    assert problems["node_away"].about == "n3"
    assert 0 < watch.partitions().short < 32
    since = [since for _, since in world.node("n1").self_check.problems()]
    world.run_for(60)
    assert [since for _, since in world.node("n1").self_check.problems()] == since
    world.start("n3")
    world.run_for(30)
    assert told(world, "n1") == {}


def test_worsening_problem_is_not_reported_as_resolved() -> None:
    world = world_of()
    texts: list[str] = []
    journal = world.node("n1").kernel.env.journal
    journal.publish = lambda notice: texts.append(notice.text)
    world.kill("n3")
    world.run_for(20)
    world.kill("n2")
    world.run_for(20)
    assert "copies_missing" not in told(world, "n1")
    assert not [text for text in texts if text.startswith("Resolved")]
    world.start("n2")
    world.run_for(20)
    world.start("n3")
    world.run_for(30)
    few = [text for text in texts if "fewer than 3 reachable replicas" in text]
    assert [text.startswith("Resolved") for text in few] == [False, True]


def test_a_wrong_clock_is_reported_by_all_nodes() -> None:
    """The node with the wrong clock says that its own clock is wrong."""
    world = world_of()
    world.hosts["n2"].wall_clock.jump(-3600.0)
    world.run_for(90)
    assert told(world, "n1")["clock_off"].about == "n2"
    assert "behind the others" in told(world, "n2")["clock_off"].says
    assert world.node("n2").self_check.is_announced("clock_off", "n2")


def test_blocked_datagrams_are_reported_unless_a_flood_explains_them(monkeypatch: Any) -> None:
    world = world_of()
    ends = [world.network.names[name] for name in ("n1", "n2")]
    for path in world.network.paths(ends, ends):
        path.loss = 1.0
    world.run_for(2 * BLOCKED_S)
    assert told(world, "n1")["udp_blocked"].about == "n2"
    gossip = world.node("n2").view.gossip
    monkeypatch.setattr(gossip, "count_lost_datagrams", lambda: None)
    gossip.is_flooded = True
    world.run_for(BLOCKED_S)
    assert told(world, "n1") == {}
    assert list(told(world, "n2")) == ["gossip_flooded"]


def test_a_task_that_handles_its_errors_is_reported_until_it_succeeds(monkeypatch: Any) -> None:
    """The advised command ends the problem once the cause is gone."""
    monkeypatch.setattr(stall_watch, "STALLED_S", 30.0)
    world = world_of(2)
    node = world.node("n1")

    async def refuse(*_: object) -> None:
        raise StorageFault("It burns.")

    with monkeypatch.context() as patch:
        patch.setattr(RepairContext, "fetch_roots", refuse)
        node.background.runner.hurry("antientropy")
        world.run_for(45)
        (problem,) = told(world, "n1").values()
    assert (problem.code, problem.about) == ("task_stalled", "antientropy")
    assert problem.says.endswith("Replicas cannot be compared with n2: It burns.")
    assert problem.do[0].command.endswith("/v1/background/antientropy/hurry")
    node.background.runner.hurry("antientropy")
    world.run_for(CHECK_INTERVAL_S + 1)
    assert told(world, "n1") == {}


def test_a_disk_that_fails_or_hangs_makes_a_node_not_ready(monkeypatch: Any) -> None:
    """No other node can see the disk. A paused task does not make a node unready."""
    world = world_of()
    node = world.node("n1")
    node.background.runner.pause("scrub")
    assert told(world, "n1")["task_paused"].about == "scrub"
    assert node.self_check.readiness_problem() is None
    node.kernel.storage.disk.health.record_fault("store", StorageFault("It burns."))
    why = node.self_check.readiness_problem()
    assert why is not None
    assert why.says == "The disk of n1 is failing: It burns."
    node.kernel.storage.disk.health.clear_faults_before("store", inf)
    answer: Deferred[None] = Deferred()
    monkeypatch.setattr(node.kernel.storage.disk, "check", lambda: answer)
    world.run_for(CHECK_INTERVAL_S + HANG_TIMEOUT_S + 1)
    assert "disk_hangs" in told(world, "n1")
    answer.callback(None)
    assert "disk_hangs" not in told(world, "n1")


def test_a_late_disk_check_is_overload_until_a_thread_is_blocked(monkeypatch: Any) -> None:
    world = world_of()
    node = world.node("n1")
    disk = node.kernel.storage.disk
    monkeypatch.setattr(disk, "check", Deferred)
    disk.health.check_blocked = lambda: False
    world.run_for(2 * CHECK_INTERVAL_S + HANG_TIMEOUT_S)
    assert list(told(world, "n1")) == ["node_slow"]
    assert "overloaded" in told(world, "n1")["node_slow"].says
    assert node.self_check.readiness_problem() is None
    assert not node.self_check.is_disk_hung()
    disk.health.check_blocked = lambda: True
    assert "disk_hangs" in told(world, "n1")


@pytest.mark.parametrize(
    ("code", "advice"),
    [
        (errno.ENOSPC, "Free up space on its disk"),
        (errno.EACCES, "Make it writable for the user that runs this node"),
    ],
)
def test_a_node_that_cannot_use_its_directory_suggests_a_fix(
    code: int, advice: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    def fail() -> None:
        raise OSError(code, os.strerror(code), "/data")

    node = world_of().node("n1")
    monkeypatch.setattr(node, "build", fail)
    with pytest.raises(SystemExit, match=f"/data cannot be used .*{advice}\\.$"):
        node.startService()


def test_a_new_node_on_a_full_disk_says_once_why_it_does_not_join() -> None:
    world = world_of()
    world.kill("n3")
    drive = world.hosts["n3"].drive
    drive.wipe()
    drive.full = True
    lines: list[str] = []
    with hearing(lambda event: lines.append(formatEvent(event))):
        world.start("n3")
        world.run_for(30)
    assert len([line for line in lines if "cannot store its actor" in line]) == 1
    says = told(world, "n3")["not_joined"].says
    assert says.startswith("n3 cannot store its own state, so it cannot join.")
    drive.full = False
    world.run_for(30)
    assert told(world, "n3") == {}


def test_two_nodes_of_a_zone_that_die_together_are_reported() -> None:
    """All nodes are in one zone here. After a restart, a node does not know when they died."""
    world = world_of(5)
    world.kill("n3")
    world.run_for(60)
    assert "zone_away" not in told(world, "n1")
    world.kill("n4")
    world.kill("n5")
    world.run_for(10)
    assert told(world, "n1")["zone_away"].says.startswith("n4 and n5 of zone z1")
    world.kill("n1")
    world.start("n1")
    world.run_for(10)
    assert "zone_away" not in told(world, "n1")
    world.start("n5")
    world.run_for(30)
    assert "zone_away" not in told(world, "n2")


def test_a_file_with_many_versions_is_reported_until_a_client_merges_them() -> None:
    cluster = Cluster(3, cluster={"partitions": 32, "secret": "s"})
    cluster.put("k", "first")
    old = cluster.get("k").context
    for number in range(VERSIONS_MANY + 1):
        assert "many_versions" not in told(cluster.world, "n1")
        cluster.put("k", f"{number}", context=old)
    cluster.run(2)
    for name in ("n1", "n2", "n3"):
        assert told(cluster.world, name)["many_versions"].says.startswith("The file b/k has 11")
    cluster.put("k", "one", context=cluster.get("k").context)
    cluster.run(2)
    assert "many_versions" not in told(cluster.world, "n1")


def test_hints_that_are_not_delivered_are_reported(monkeypatch: Any) -> None:
    """This takes a minute, because hints for a node that is up are normal for a moment."""
    cluster = Cluster(3, cluster={"partitions": 32, "secret": "s"})
    cluster.kill("n3")
    cluster.run(5)
    cluster.put("k", "x", at="n1")
    monkeypatch.setattr(HintedHandoff, "_deliver_in_flight", _fail)
    cluster.start("n3")
    cluster.run(BLOCKED_S - 5)
    assert told(cluster.world, "n1") == {}
    cluster.run(30)
    found = told(cluster.world, "n1")["hints_stay"]
    assert found.says == "n3 is up, but n1 cannot deliver 1 hint to it."
    monkeypatch.undo()
    cluster.run(10)
    assert told(cluster.world, "n1") == {}


async def _fail(handoff: HintedHandoff, target: str) -> bool:
    """Deliver nothing, as if each attempt failed."""
    return False
