"""A cluster evicts what stays down, and takes it back, without an operator."""

import json

import pytest

from dynamo.kernel.assembly.cluster import ClusterParts
from dynamo.kernel.storage.disk.disk import RESERVE_BYTES
from dynamo.kernel.storage.records import purge_journal
from dynamo.kernel.wire.protocol import OLDEST
from sim.clients.http_client import request_bytes
from tests.support.commanded_cluster import CommandedCluster
from tests.support.rebuild_fleet import REBUILD_AFTER_S, RebuildScenarioCluster

PATHS = [f"b/k{number}" for number in range(8)]


class OperatedHealing(RebuildScenarioCluster, CommandedCluster):
    """Has the files `PATHS` in a strict bucket, and runs `dynamo` commands."""

    transcript = ""

    def __init__(self, size=4, **options):
        super().__init__(1, size, **options)
        self.create_bucket(1, "b", quorum="strict")
        for path in PATHS:
            self.put(1, path, path.encode() * 100, w="3")

    def say(self, line):
        return " ".join(self.dynamo(line).output.split())

    def served(self, machine=1, paths=PATHS):
        return [path for path in paths if self.get(machine, path).status == 200]

    def await_eviction(self, *units):
        self.await_ring(self.members_except(*units))

    def purge(self, paths, absent):
        for path in paths:
            self.delete(1, path)
        self.await_members_purged(self.members_except(absent))


@pytest.mark.long
def test_a_node_that_awaits_its_upgrade_is_not_evicted(monkeypatch):
    with monkeypatch.context() as older_release:
        older_release.setattr(ClusterParts, "speaks", (1, OLDEST - 1))
        cluster = OperatedHealing()
    cluster.view(4).report_refused = lambda peer: None  # An older release does not withdraw.
    cluster.kill(1, 2, 3)
    for machine in (1, 2, 3):
        cluster.start(machine)
    cluster.run(2 * REBUILD_AFTER_S)
    report = cluster.say("doctor")
    assert "which is too old for release" in report
    assert "Start n4" not in report
    for command in ("wait --timeout 1", "status", "ring leave n4 --yes"):
        assert "n4 runs release" in cluster.say(command)
    assert "n4 z1 release refused" in cluster.say("status")
    for command in ("snapshot hold 1h", "orphans list"):
        assert "The release on n4 is too old." in cluster.say(command)
    cluster.fail("n4")
    cluster.run(4 * REBUILD_AFTER_S)
    assert "is on hold. The release on n4 is too old." in cluster.say("status")
    assert cluster.layout.in_ring("n4")
    assert cluster.served() == PATHS

    cluster.revive("n4")
    cluster.await_health((1, 2, 3, 4))
    cluster.fail("n4")
    cluster.await_eviction("n4")


@pytest.mark.long
def test_a_second_failure_after_a_rebuild_fails_no_request():
    cluster = OperatedHealing()
    cluster.fail("n4")
    cluster.run(10)
    assert "The automatic rebuild of n4 starts in" in cluster.say("status")
    cluster.await_eviction("n4")
    assert cluster.dynamo("status").exit_code == 10, cluster.transcript
    assert "Eviction n4" in cluster.say("audit --key rebuild")
    cluster.fail("n3")
    cluster.run(2 * REBUILD_AFTER_S)
    assert cluster.served() == PATHS
    listing = cluster.send(1, request_bytes(b"GET", b"/v1/buckets/b/objects", []))
    assert len(json.loads(listing.body)["objects"]) == len(PATHS)
    assert "is on hold. Only 2 nodes would remain" in cluster.say("status")


@pytest.mark.long
@pytest.mark.parametrize("has_journal", [True, False])
def test_a_node_that_was_cut_off_serves_its_unreplicated_writes_but_no_purged_ones(
    has_journal, monkeypatch
):
    if not has_journal:
        monkeypatch.setattr(purge_journal, "JOURNAL_BYTES_MAX", 0)
    cluster = OperatedHealing()
    cluster.world.node("n4").node_state.start_precautionary_epoch(77)
    cluster.run(1)
    own = [f"b/own{number}" for number in range(8)]
    for path in own:
        cluster.put(4, path, b"deleted later", w="3")
    links = cluster.cut_off(["n4"])
    cluster.run(10)
    alone = [f"b/alone{number}" for number in range(8)]
    for path in alone:
        cluster.put(4, path, b"only on n4", w="1", quorum="sloppy")
    cluster.await_eviction("n4")
    cluster.purge(own, "n4")
    cluster.reconnect(links)
    cluster.await_ring(cluster.world.names)
    assert cluster.served(4, [*own, *PATHS]) == PATHS
    cluster.wait_until(lambda: cluster.served(1, alone) == alone, "The writes did not return")
    assert bool(cluster.list_set_aside_keys()) != has_journal
    assert ("n4 has set aside" in cluster.say("doctor")) != has_journal
    assert "Readmission n4" in cluster.say("audit --key rebuild")


@pytest.mark.long
def test_a_node_that_has_missed_no_purge_brings_its_writes_back():
    cluster = OperatedHealing()
    links = cluster.cut_off(["n4"])
    cluster.run(10)
    cluster.put(4, "b/alone", b"only on n4", w="1", quorum="sloppy")
    cluster.await_eviction("n4")
    cluster.reconnect(links)
    cluster.await_ring(cluster.world.names)
    cluster.wait_until(lambda: cluster.served(1, ["b/alone"]), "The write did not return")
    assert not cluster.list_set_aside_keys()


@pytest.mark.long
def test_a_node_that_returns_during_the_rebuild_cancels_it():
    cluster = OperatedHealing()
    for name in cluster.world.names:
        cluster.world.node(name).background.runner.pause("transfer")
    version = cluster.layout.version
    cluster.fail("n4")
    cluster.wait_until(lambda: cluster.layout.evicted, "n4 was not evicted")
    cluster.revive("n4")
    cluster.await_ring(cluster.world.names)
    assert cluster.layout.version == version + 2
    for name in cluster.world.names:
        cluster.fail(name)
    for name in cluster.members_except("n4"):
        cluster.revive(name)
    cluster.run(1.9 * REBUILD_AFTER_S)
    assert not cluster.layout.evicted, "the second wait is twice as long, also after a restart"
    cluster.wait_until(lambda: cluster.layout.evicted, "n4 was not evicted again")


@pytest.mark.long
@pytest.mark.parametrize("is_rebuilt", [False, True])
def test_an_operators_removal_is_final(is_rebuilt):
    cluster = OperatedHealing()
    cluster.fail("n4")
    if is_rebuilt:
        cluster.await_eviction("n4")
        assert "dynamo ring remove n4" in cluster.say("doctor")
        removed = cluster.dynamo("ring remove n4 --yes")
        assert removed.exit_code == 0, cluster.transcript
        assert "n4 cannot rejoin afterwards" in removed.stderr
    else:
        runner = cluster.world.node("n1").background.runner
        runner.pause("transfer")
        cluster.wait_until(lambda: cluster.layout.evicted, "n4 was not evicted")
        cluster.run(2)
        removal = request_bytes(b"POST", b"/v1/cluster/remove", [], b'{"name": "n4"}')
        assert cluster.send(1, removal).status == 202
        runner.resume("transfer")
        cluster.await_ring(cluster.members_except("n4"))
    assert "evicted" not in cluster.say("doctor")
    cluster.revive("n4")
    cluster.wait_until(lambda: not cluster.is_running(4), "n4 did not stop")
    assert not cluster.world.start("n4")
    assert cluster.served() == PATHS


@pytest.mark.long
def test_a_pause_survives_a_restart_and_a_clock_jump_and_ends_by_itself():
    cluster = OperatedHealing()
    assert "at most a week" in cluster.say("rebuild pause 8d")
    assert "paused until" in cluster.say("rebuild pause 1h")
    for name in cluster.world.names:
        cluster.fail(name)
    for name in cluster.members_except("n4"):
        cluster.revive(name)
    cluster.run(REBUILD_AFTER_S)
    for host in cluster.world.hosts.values():
        host.wall_clock.jump(86400)
    cluster.run(2 * REBUILD_AFTER_S)
    assert "are paused for another" in cluster.say("status")
    cluster.say("rebuild pause 10s")
    cluster.run(5)
    assert not cluster.layout.evicted
    cluster.await_eviction("n4")


@pytest.mark.long
@pytest.mark.parametrize("free", [8000, 1_000_000])
def test_a_rebuild_waits_until_the_data_fits_with_headroom(free):
    cluster = OperatedHealing()
    for number in range(20):
        cluster.put(1, f"b/large{number}", bytes([number]) * 4000, w="3")
    drive = cluster.world.hosts["n2"].drive
    drive.bytes_max = drive.bytes_used + free
    cluster.fail("n4")
    cluster.run(3 * REBUILD_AFTER_S)
    assert "would fill the remaining disks" in cluster.read_problems(3)["rebuild_waits"]["says"]
    drive.bytes_max = RESERVE_BYTES
    cluster.await_eviction("n4")


@pytest.mark.long
def test_a_host_that_starts_just_in_time_gets_time_to_open_its_disks():
    cluster = OperatedHealing(with_disks=1)
    cluster.fail("n4")
    cluster.run(REBUILD_AFTER_S)
    cluster.world.start("n4")
    cluster.run(REBUILD_AFTER_S - 2)
    assert cluster.layout.version == 1


@pytest.mark.long
def test_a_node_with_the_only_copies_is_not_evicted():
    cluster = OperatedHealing()
    cluster.create_bucket(1, "single", n=1)
    cluster.fail("n4")
    cluster.run(3 * REBUILD_AFTER_S)
    assert "only one replica" in cluster.read_problems(1)["rebuild_waits"]["says"]
    assert not cluster.layout.evicted


@pytest.mark.long
def test_a_failing_disk_whose_process_runs_is_evicted_and_blocks_no_purge():
    cluster = OperatedHealing(3, with_disks=1)
    cluster.set_fault("n3/2", "is read-only")
    cluster.await_eviction("n3/2")
    assert "its data has been rebuilt" in cluster.say("doctor")
    assert cluster.dynamo("wait --timeout 30").exit_code == 0, cluster.transcript
    cluster.world.hosts["n3/2"].drive.full = True
    cluster.purge(PATHS[:4], "n3/2")
    cluster.world.hosts["n3/2"].drive.full = False
    cluster.set_fault("n3/2", "")
    cluster.await_ring(cluster.world.names)
    assert cluster.served(3) == PATHS[4:]


@pytest.mark.long
@pytest.mark.parametrize(("size", "would_help"), [(3, False), (4, True)])
def test_without_the_setting_doctor_suggests_it_where_it_helps(size, would_help):
    cluster = OperatedHealing(size, rebuild_after=None)
    layout = cluster.layout
    cluster.fail("n3")
    cluster.run(2 * REBUILD_AFTER_S)
    assert ("repair.rebuild_after" in cluster.say("doctor")) == would_help
    assert cluster.layout == layout
