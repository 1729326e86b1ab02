"""Tests what nodes say about the disks of a host with several."""

import errno
from typing import Any

import attrs
import pytest

from dynamo.errors import StorageFault
from dynamo.kernel.ring.layout.host_disks import SANDBOX_FAULT, HostDisk
from dynamo.kernel.storage.disk.health import DiskHealthTracker
from dynamo.kernel.wire.speed import SpeedReport
from dynamo.ops.problems.rules.cluster_rules import find_problems
from dynamo.ops.problems.rules.snapshot import DiskState, HealthSnapshot, PeerSnapshot


def look(**facts: Any) -> HealthSnapshot:
    """Return what n2 sees, while the member n1/2 is away."""
    others = (PeerSnapshot(name="n1"), PeerSnapshot(name="n1/2", liveness="dead", downtime_s=9.0))
    return HealthSnapshot(name="n2", api="a:1", peers=others, silent_processes=("n1/2",), **facts)


@pytest.mark.parametrize(("fault", "words"), [("", "is down"), ("is read-only", "is read-only")])
def test_other_nodes_name_a_dead_disk_by_its_directory(fault: str, words: str) -> None:
    (problem,) = find_problems(look(disks={"n1/2": HostDisk(1, 9, 1, "/mnt/my disk", fault=fault)}))
    assert (problem.code, problem.says) == ("disk_away", f"The disk /mnt/my disk of n1 {words}.")
    assert problem.do[1].command == "dynamo disk replace n1 '/mnt/my disk' --node a:1"


@pytest.mark.parametrize(("fault", "code"), [("", "process_away"), ("is missing", "disk_away")])
def test_under_overload_only_a_fault_blames_the_disk(fault: str, code: str) -> None:
    disks = {"n1/2": HostDisk(1, 9, 1, "/mnt/a", fault=fault)}
    problems = find_problems(look(disks=disks, speed=SpeedReport("throttled", True, 0.5)))
    assert [problem.code for problem in problems] == ["processors_starved", code]


def test_other_nodes_blame_no_disk_for_a_process_that_its_host_sees_starving() -> None:
    snapshot = look(disks={"n1/2": HostDisk(1, 9, 1, "/mnt/a")})
    primary = PeerSnapshot(name="n1", speed=SpeedReport("starved", False, 2.0))
    problems = find_problems(attrs.evolve(snapshot, peers=(primary, snapshot.peers[1])))
    assert [problem.code for problem in problems] == ["processors_starved", "process_away"]


def test_retired_disk_is_no_longer_a_problem() -> None:
    assert find_problems(look(disks={"n1/2": HostDisk(1, 9, 1, "/a", "lost", "is gone")})) == []


def test_processes_with_equal_shares_on_unequal_disks_are_a_problem() -> None:
    seen = HealthSnapshot(
        name="n1", disk=DiskState(path="/data"), process_capacities=(90 * 10**9, 10**9)
    )
    (problem,) = find_problems(seen)
    assert problem.says == (
        "The processes of n1 get equal shares of the data, but their capacities range from 1.0 "
        "GB to 90 GB."
    )


def test_a_disk_that_systemd_protects_is_not_to_be_replaced() -> None:
    disk = HostDisk(1, 9, 1, "/mnt/my disk", fault=f"{SANDBOX_FAULT}store.service")
    (problem,) = find_problems(look(disks={"n1/2": disk}))
    (remedy,) = problem.do
    assert "`systemctl edit store.service`" in remedy.text
    assert '`ReadWritePaths="-/mnt/my disk"`' in remedy.text
    assert remedy.command == "systemctl restart store.service"


@pytest.mark.parametrize(
    ("number", "advice"), [(errno.EACCES, "chown -R"), (errno.EMFILE, "ulimit -n")]
)
def test_permissions_and_limits_are_not_a_disk_to_be_replaced(number: int, advice: str) -> None:
    fault = StorageFault("The chunk 173c cannot be read: the reason")
    fault.__cause__ = OSError(number, "the reason")
    health = DiskHealthTracker(float)
    health.record_fault("chunks", fault)
    disk = DiskState(faults=health.recent_errors, error_numbers=health.error_numbers)
    problems = find_problems(look(disk=disk))
    (problem,) = (each for each in problems if each.code == "disk_fails")
    assert problem.says.endswith("the reason.")
    assert [advice in remedy.text for remedy in problem.do] == [True]


@pytest.mark.parametrize(
    ("peers", "first_advice"), [((PeerSnapshot(name="n1"),), "mount an empty"), ((), "copy what")]
)
def test_a_broken_disk_gets_one_remedy_and_a_plain_headline(peers, first_advice) -> None:
    disk = DiskState(faults=("The store cannot be written: mdb_txn_commit: Input/output error",))
    problems = find_problems(HealthSnapshot(name="n2", api="a:1", peers=peers, disk=disk))
    (problem,) = (each for each in problems if each.code == "disk_fails")
    assert problem.says.endswith("cannot be written: Input/output error.")
    assert "mdb_txn_commit" in problem.means
    assert problem.do[1].text.startswith(f"If the disk is broken, stop n2, {first_advice}")
