"""A search says since when each node has recorded, and which entries are lost for good."""

import errno
import json
from collections import defaultdict
from typing import Any

import attrs
import pytest

from dynamo.features.audit.coverage import CoverageMarkers, HostFacts, LogCoverage, LogGap
from dynamo.kernel.assembly.environment import Environment
from dynamo.runtime.folder import MemoryFolder
from sim.world import world
from tests.support.operated_fleet import OperatedFleet

FACTS = HostFacts(
    has_predecessor=False, is_restored=False, members=frozenset(), departed_hosts=frozenset()
)


def start(folder: MemoryFolder, number: int, **facts: Any) -> LogCoverage:
    return CoverageMarkers(folder, "n1", number).update(attrs.evolve(FACTS, **facts), number + 1)


def test_a_log_that_outlives_its_store_keeps_its_beginning() -> None:
    folder = MemoryFolder()
    assert start(folder, 10) == start(folder, 20, has_predecessor=True) == LogCoverage(10, [])


def test_a_log_of_an_older_release_begins_with_its_first_entry() -> None:
    folder = MemoryFolder({f"delete-{7:016d}-2.log": b"", f"change-{5:016d}.dropped": b""})
    assert start(folder, 10) == LogCoverage(5, [])


def test_a_log_that_is_deleted_under_a_running_node_begins_anew() -> None:
    markers = CoverageMarkers(folder := MemoryFolder(), "n1", 10)
    markers.update(FACTS, 11)
    folder.files.clear()
    assert markers.update(FACTS, 20) == LogCoverage(20, [LogGap("n1", "emptied", 20)])


def test_a_time_without_a_log_is_a_gap() -> None:
    start(folder := MemoryFolder(), 10)
    CoverageMarkers(folder, "n1", 20).mark_off()
    assert start(folder, 30).gaps == start(folder, 40).gaps == [LogGap("n1", "disabled", 30)]


def test_a_departure_keeps_its_time_until_the_host_returns() -> None:
    folder = MemoryFolder()
    for number in (10, 20):
        assert start(folder, number, departed_hosts={"n 2é"}).gaps == [LogGap("n 2é", "left", 11)]
    assert start(folder, 30, members={"n 2é"}).gaps == start(folder, 40).gaps == []


def test_a_gap_that_cannot_be_stored_is_still_reported(monkeypatch: pytest.MonkeyPatch) -> None:
    def fail(*_: object) -> None:
        raise OSError(errno.EROFS, "Read-only file system")

    markers = CoverageMarkers(folder := MemoryFolder(), "n1", 10)
    coverage = LogCoverage(10, [LogGap("n1", "failed", 12)])
    with monkeypatch.context() as patch:
        patch.setattr(MemoryFolder, "append", fail)
        markers.update(FACTS, 11)
        markers.mark_failure(12)
        assert markers.update(FACTS, 13) == coverage
    assert markers.update(FACTS, 14) == start(folder, 20) == coverage


@pytest.mark.long
def test_replaced_restored_and_removed_nodes_are_named(monkeypatch: pytest.MonkeyPatch) -> None:
    folders = defaultdict[object, MemoryFolder](MemoryFolder)

    def keep_folder(**parts: Any) -> Environment:
        return Environment(**parts, audit_folder=folders[id(parts["data_folder"])])

    def list_gaps(options: str = "") -> list[tuple[str, str]]:
        result = cluster.dynamo(f"audit --json {options}", "n1")
        assert result.exit_code == 0, cluster.transcript
        return [(gap["node"], gap["cause"]) for gap in json.loads(result.stdout)["gaps"]]

    def restart(name: str) -> None:
        cluster.fail(name)
        cluster.revive(name)
        cluster.run(15)

    monkeypatch.setattr(world, "Environment", keep_folder)
    cluster = OperatedFleet(1, 4)
    cluster.create_bucket(1, "b")
    restart("n2")
    assert list_gaps() == []

    snapshot = cluster.snapshot(2)
    cluster.revive("n2")
    cluster.run(15)
    cluster.store(f"b/{number}" for number in range(8))
    cluster.restore(2, snapshot)
    cluster.revive("n2")
    cluster.run(15)

    cluster.lose("n3")
    folders[id(cluster.world.hosts["n3"].data_folder)].files.clear()
    cluster.rebuild("n3")
    cluster.run(15)

    cluster.lose("n4")
    cluster.say("ring remove n4 --yes", 0)
    cluster.await_ring(["n1", "n2", "n3"])
    cluster.run(20)
    for name in ("n1", "n2", "n3"):  # No search has come before these restarts.
        restart(name)
    assert list_gaps() == [("n2", "restored"), ("n3", "emptied"), ("n4", "left")]
    assert list_gaps("--since 50s") == []
    assert "Warning: n3 has started with an empty log." in cluster.say("audit b/0", 0)
