"""A node that has missed purges revives no file, and no recovery hides an acknowledged one."""

from random import Random
from unittest.mock import patch

import pytest
from msgspec.structs import replace
from twisted.logger import capturedLogs, formatEvent

from dynamo.errors import NotReady
from dynamo.kernel.gossip.udp import GossipProtocol
from dynamo.kernel.model.bucket import Bucket
from dynamo.kernel.rebalance import record_review
from dynamo.kernel.repair import purge_rounds
from dynamo.kernel.storage.records import purge_journal, set_aside
from dynamo.kernel.wire.control_messages import JournalRead
from dynamo.kernel.wire.peer_messages import Read
from sim.clients import requests
from sim.clients.erasure_coding import CHUNK_BYTES
from sim.world.world import World
from tests.sim.test_cluster_merge import call, start_interim
from tests.support.machine_fleet import MachineFleet
from tests.support.random_seeds import repetition
from tests.support.recoveries import RECOVERIES, Recovery, RecoveryRun

ALL = (1, 2, 3)


@pytest.fixture(autouse=True)
def small_pages(monkeypatch):
    monkeypatch.setattr(record_review, "BATCH", 2)
    monkeypatch.setattr(purge_journal, "PAGE_BYTES", 1)


@pytest.fixture(params=["journal", "expired", "gaps"])
def evidence(request, monkeypatch):
    if request.param == "expired":
        monkeypatch.setattr(purge_journal, "JOURNAL_BYTES_MAX", 0)
    elif request.param == "gaps":
        monkeypatch.setattr(purge_rounds, "_make_journal_round", lambda *_: None)
    return request.param


class RestoredFleet(MachineFleet):
    """A cluster with the bucket b, like one that was made through S3."""

    def __init__(self, size=3, **properties):
        super().__init__(1, size)
        self.members = tuple(range(1, size + 1))
        self.form_cluster(self.members)
        self.create_bucket(1, "b", conflicts="latest", quorum="strict", **properties)

    def write(self, prefix, machine=1, count=6):
        paths = [f"b/{prefix}{number}" for number in range(count)]
        for path in paths:
            self.put(machine, path, b"text")
        self.world.run_for(1)
        return paths

    def purge(self, paths):
        for path in paths:
            self.delete(1, path)
        self.await_tombstone_purge(self.members)

    def copy_disk(self, machine):
        return self.copy_disks(machine)[machine]

    def copy_disks(self, *machines):
        """Copy them at one instant, so that no copy has seen a later state of another."""
        snapshots = {machine: self.snapshot(machine) for machine in machines}
        for machine in machines:
            self.start(machine)
        self.world.run_for(3)
        return snapshots

    def roll_back_n3(self):
        """Leave n3 stopped, with files whose tombstones are purged. Return their paths."""
        paths = self.write("deleted")
        snapshot = self.copy_disk(3)
        self.purge(paths)
        self.restore(3, snapshot)
        return paths

    def served(self, paths):
        self.await_health(self.members)
        return [path for path in paths if self.get(3, path).status != 404]

    def count_set_aside(self):
        hosts = self.world.hosts.values()
        return sum(set_aside.read_totals(host.drive.view()).files for host in hosts)

    def handlers(self, machine):
        return self.world.node(f"n{machine}").kernel.replica.local.handlers


def refuse(request):
    raise NotReady("Not now.")


def test_one_restored_node_revives_nothing_on_any_page(evidence):
    fleet = RestoredFleet()
    paths = fleet.write("a") + fleet.write("z")
    deleted_paths = fleet.roll_back_n3()
    fleet.start(3)
    assert fleet.served(paths + deleted_paths) == paths
    assert fleet.count_set_aside() == (0 if evidence == "journal" else len(deleted_paths))


@pytest.mark.parametrize(
    ("evidence", "request_type", "silent_machines"),
    [("expired", Read, [2]), ("journal", JournalRead, [1, 2])],
    indirect=["evidence"],
)
def test_nothing_is_set_aside_while_a_healthy_member_does_not_respond(
    evidence, request_type, silent_machines
):
    fleet = RestoredFleet()
    deleted_paths = fleet.roll_back_n3()
    with pytest.MonkeyPatch.context() as patch:
        for machine in silent_machines:
            patch.setitem(fleet.handlers(machine), request_type, refuse)
        fleet.start(3)
        fleet.world.run_for(6)
        assert (fleet.is_serving(3), fleet.count_set_aside()) == (False, 0)
    assert fleet.served(deleted_paths) == []


@pytest.mark.long
def test_a_node_passes_on_the_journal_that_it_has_replayed():
    fleet = RestoredFleet()
    paths = fleet.write("deleted")
    snapshots = {machine: fleet.copy_disk(machine) for machine in ALL}
    fleet.purge(paths)
    for machine, snapshot in snapshots.items():
        fleet.restore(machine, snapshot)
        fleet.start(machine)
        assert (fleet.served(paths), fleet.count_set_aside()) == ([], 0)


@pytest.mark.long
def test_a_full_disk_and_a_new_one_leave_the_journal_to_another_member():
    fleet = RestoredFleet(4)
    paths = fleet.write("deleted")
    snapshot = fleet.copy_disk(3)
    fleet.world.hosts["n1"].drive.full = True
    fleet.purge(paths)
    fleet.world.hosts["n1"].drive.full = False
    for machine, disk in ((2, None), (3, snapshot)):
        fleet.restore(machine, disk)
        fleet.start(machine)
        assert (fleet.served(paths), fleet.count_set_aside()) == ([], 0)


@pytest.mark.long
@pytest.mark.parametrize("evidence", ["expired"], indirect=True)
def test_one_witness_suffices_although_another_owner_was_rebuilt(evidence):
    fleet = RestoredFleet()
    paths = fleet.write("deleted")
    snapshot = fleet.copy_disk(3)
    fleet.purge(paths)
    for machine, disk in ((2, None), (3, snapshot)):
        fleet.restore(machine, disk)
        fleet.start(machine)
        assert fleet.served(paths) == []


@pytest.mark.long
@pytest.mark.parametrize("evidence", ["expired"], indirect=True)
@pytest.mark.parametrize("silence_s", [0, 30])
def test_owners_that_a_higher_n_has_added_during_an_absence_are_no_witnesses(evidence, silence_s):
    fleet = RestoredFleet(n=1)
    paths = fleet.write("f", count=16)
    volume = fleet.snapshot(3)
    fleet.restore(3, None)
    fleet.start(3)
    assert fleet.served(paths) != paths
    call(fleet, 1, "PATCH", "/v1/buckets/b", {"n": 3})
    fleet.purge(fleet.write("scratch", count=1))
    fleet.restore(3, volume)
    fleet.start(3)
    with patch.dict(fleet.handlers(2), {JournalRead: refuse}):
        fleet.world.run_for(silence_s)
    assert (fleet.served(paths), fleet.count_set_aside()) == (paths, 0)


@pytest.mark.long
def test_lost_sole_deletes_are_noticed_although_another_member_answers_first():
    fleet = RestoredFleet(n=1)
    paths = fleet.write("f", count=16)
    snapshot = fleet.copy_disk(3)
    fleet.isolate(3, 0.3, 2)
    for path in paths:
        fleet.delete(1, path)
    fleet.restore(3, snapshot)
    fleet.world.run_for(0.3)
    with patch.object(GossipProtocol, "receive_state"):
        fleet.isolate(3, 8, 1)
        fleet.start(3)
        fleet.world.run_for(7)
        assert fleet.view(3).readiness.rollback.is_reset
        assert not fleet.view(3).admission.is_outdated
        fleet.world.run_for(20)
    fleet.wait_until(
        lambda: "keep_records" in fleet.view(3).readiness.outdated_detail, "n3 does not ask"
    )


@pytest.mark.long
def test_a_cluster_restore_keeps_the_files_that_a_node_had_missed():
    fleet = RestoredFleet(4)
    snapshots = {4: fleet.snapshot(4)}
    paths = fleet.write("f", count=12)
    for machine in ALL:
        snapshots[machine] = fleet.copy_disk(machine)
        fleet.write(f"busy{machine}-")
    for machine, snapshot in snapshots.items():
        fleet.restore(machine, snapshot)
    for machine in (3, 2, 1, 4):
        fleet.start(machine)
        fleet.world.run_for(5)
    assert (fleet.served(paths), fleet.count_set_aside()) == (paths, 0)


@pytest.mark.long
def test_a_late_node_hides_no_write_of_the_restored_cluster(evidence):
    fleet = RestoredFleet()
    fleet.write("again")
    snapshots = {machine: fleet.copy_disk(machine) for machine in (1, 2)}
    fleet.purge(fleet.write("again"))
    fleet.kill(3)
    for machine, snapshot in snapshots.items():
        fleet.restore(machine, snapshot)
    paths = []
    for prefix in ("again", "new"):
        for machine in snapshots:
            fleet.kill(machine)
            fleet.start(machine)
            fleet.world.run_for(8)
        paths += fleet.write(prefix)
    fleet.start(3)
    fleet.world.run_for(3)
    assert (fleet.served(paths), fleet.count_set_aside()) == (paths, 0)


@pytest.mark.long
@pytest.mark.parametrize(("size", "copies"), [(3, 2), (4, 3)])
def test_owners_that_recovered_from_empty_peers_are_no_witnesses(evidence, size, copies):
    fleet = RestoredFleet(size, n=copies)
    paths = fleet.write("f", count=16)
    fleet.world.run_for(3)
    volumes = {machine: fleet.snapshot(machine) for machine in fleet.members[1:]}
    for machine in volumes:
        fleet.restore(machine, None)
        fleet.start(machine)
    assert fleet.served(paths) != paths
    fleet.purge(fleet.write("scratch", count=1))
    for machine, volume in volumes.items():
        fleet.restore(machine, volume)
        fleet.start(machine)
        fleet.await_health(fleet.members)
    assert (fleet.served(paths), fleet.count_set_aside()) == (paths, 0)


@pytest.mark.long
def test_fragments_stay_while_the_volumes_of_all_their_owners_are_missing():
    fleet = RestoredFleet(4, n=2)
    fleet.send(1, requests.put_erasure_code("b", {"code": "3+1", "after_s": "0"}))
    files = {f"b/f{number}": Random(number).randbytes(3 * CHUNK_BYTES) for number in range(12)}
    for path, body in files.items():
        fleet.put(1, path, body)
    fleet.world.run_for(20)
    drive = fleet.world.hosts["n1"].drive
    fragment_rows = list(drive.view().keys("fragments", b""))
    assert len(fragment_rows) == len(files)
    volumes = {machine: fleet.snapshot(machine) for machine in (2, 3, 4)}
    for disks in (dict.fromkeys(volumes), volumes):
        for machine, disk in disks.items():
            fleet.restore(machine, disk)
            fleet.start(machine)
        fleet.await_health(fleet.members)
        fleet.copy_disk(1)  # After a crash, a holder reports all its fragments.
        fleet.world.run_for(20)
        assert list(drive.view().keys("fragments", b"")) == fragment_rows
    assert {path: fleet.get(1, path).body for path in files} == files


@pytest.mark.long
@pytest.mark.parametrize(
    "recovery",
    [repetition(case) if index % 47 else case for index, case in enumerate(RECOVERIES)],
    ids=str,
)
def test_every_file_that_the_disks_can_supply_is_served(recovery):
    assert RecoveryRun(recovery).find_faults() == []


@pytest.mark.long
def test_a_new_disk_is_no_witness_although_its_actor_and_generations_repeat():
    recovery = Recovery(("empty", "empty", "restored"), (2,), "expired", True, True)
    assert RecoveryRun(recovery).find_faults() == []


@pytest.mark.long
@pytest.mark.parametrize(("restarts", "clock_lag_s"), [(False, 0), (True, 0), (True, 3600)])
def test_a_node_that_a_restore_has_missed_erases_no_restored_file(restarts, clock_lag_s):
    fleet = RestoredFleet()
    paths = fleet.write("f")
    snapshots = fleet.copy_disks(1, 2)
    fleet.purge(paths)
    fleet.kill(*ALL)
    for machine, snapshot in snapshots.items():
        fleet.restore(machine, snapshot)
        fleet.world.hosts[f"n{machine}"].wall_clock.jump(-clock_lag_s)
        fleet.start(machine)
    fleet.wait_until(lambda: fleet.get(1, paths[0]).status == 200, "No file was restored")
    fleet.world.run_for(1)
    restarted_machines = (1, 2) if restarts else ()
    fleet.kill(*restarted_machines)
    for machine in snapshots:
        fleet.world.hosts[f"n{machine}"].wall_clock.jump(clock_lag_s)
    for machine in (3, *restarted_machines):
        fleet.start(machine)
        fleet.world.run_for(3)
    assert (fleet.served(paths), fleet.count_set_aside()) == ([], 2 * len(paths))
    ids = [file["id"] for file in call(fleet, 1, "GET", "/v1/aside")["files"]]
    call(fleet, 1, "POST", "/v1/aside/restore", {"member": "n1", "ids": ids})
    assert fleet.served(paths) == paths


@pytest.mark.long
@pytest.mark.parametrize("is_confirmed", [True, False])
def test_a_missed_nodes_undelete_overrides_only_an_unconfirmed_deletion(is_confirmed, monkeypatch):
    if not is_confirmed:
        monkeypatch.setattr(Bucket, "as_confirmed", lambda state: state)
    fleet = RestoredFleet()
    paths = fleet.write("f")
    snapshots = fleet.copy_disks(1, 2)
    with capturedLogs() as events:
        call(fleet, 1, "DELETE", "/v1/buckets/b?recursive=true")
        call(fleet, 1, "POST", "/v1/deleted-buckets/b/undelete")
        fleet.world.run_for(1)
        fleet.kill(*ALL)
        for machine, snapshot in snapshots.items():
            fleet.restore(machine, snapshot)
            fleet.start(machine)
        fleet.wait_until(lambda: fleet.get(1, paths[0]).status == 200, "No file was restored")
        call(fleet, 1, "DELETE", "/v1/buckets/b?recursive=true")
        fleet.start(3)
        assert fleet.served(paths) == ([] if is_confirmed else paths)
    warning_count = sum("bucket 'b' exists again" in formatEvent(event) for event in events)
    assert warning_count == (0 if is_confirmed else 2)
    if not is_confirmed:
        call(fleet, 1, "DELETE", "/v1/buckets/b?recursive=true")
        assert fleet.served(paths) == []
    call(fleet, 3, "POST", "/v1/deleted-buckets/b/undelete")
    assert fleet.served(paths) == paths


@pytest.mark.long
def test_a_restored_node_revives_no_file_that_was_purged_while_all_clocks_were_behind():
    fleet = RestoredFleet()
    fleet.create_bucket(1, "c", conflicts="siblings")
    fleet.put(1, "c/file", b"text", w="3")
    snapshot = fleet.copy_disk(3)
    fleet.kill(3)
    fleet.delete(1, "c/file")
    fleet.kill(1, 2)
    for machine in ALL:
        fleet.world.hosts[f"n{machine}"].wall_clock.jump(-90)
        fleet.start(machine)
    fleet.world.run_for(90)
    fleet.await_tombstone_purge(ALL)
    fleet.restore(3, snapshot)
    fleet.start(3)
    assert fleet.served(["c/file"]) == []


@pytest.mark.long
@pytest.mark.parametrize("case", ["both disks", "a later purge", "one disk and one node down"])
def test_new_disks_tell_a_restored_node_of_the_deletes_before_their_time(case):
    fleet = RestoredFleet()
    kept_paths = fleet.write("kept", count=1)
    paths = fleet.write("deleted")
    snapshot = fleet.copy_disk(3)
    fleet.purge(paths)
    for machine in (1,) if "down" in case else (1, 2):
        fleet.restore(machine, None)
        fleet.start(machine)
        fleet.await_health(ALL)
    if "purge" in case:
        fleet.purge(fleet.write("scratch", count=1))
    fleet.restore(3, snapshot)
    if "down" in case:
        fleet.kill(2)
    fleet.start(3)
    fleet.wait_until(lambda: fleet.is_serving(3), "The restored node did not serve")
    if "down" in case:
        fleet.world.run_for(10)
        fleet.start(2)
    assert (fleet.served(kept_paths + paths), fleet.count_set_aside()) == (kept_paths, len(paths))


@pytest.mark.long
def test_a_new_disk_that_runs_during_a_restore_erases_no_restored_file():
    fleet = RestoredFleet()
    paths = fleet.write("f")
    snapshots = {machine: fleet.copy_disk(machine) for machine in (1, 2)}
    fleet.purge(paths)
    fleet.restore(3, None)
    fleet.start(3)
    fleet.await_health(ALL)
    fleet.kill(1, 2)
    for machine, snapshot in snapshots.items():
        fleet.restore(machine, snapshot)
        fleet.start(machine)
        fleet.world.run_for(3)
    assert (fleet.served(paths), fleet.count_set_aside()) == ([], 2 * len(paths))
    ids = [file["id"] for file in call(fleet, 1, "GET", "/v1/aside")["files"]]
    call(fleet, 1, "POST", "/v1/aside/restore", {"member": "n1", "ids": ids})
    assert fleet.served(paths) == paths


@pytest.mark.long
def test_a_node_that_joins_inherits_the_journal():
    fleet = MachineFleet(1, 2)
    fleet.form_cluster((1,))
    fleet.create_bucket(1, "b")
    fleet.put(1, "b/k", b"text")
    fleet.delete(1, "b/k")
    fleet.await_tombstone_purge((1,))
    fleet.start(2, seeds=(1,))
    fleet.await_health((1, 2))
    fleet.world.run_for(2)
    old, new = (purge_journal.read_page(h.drive.view(), b"") for h in fleet.world.hosts.values())
    assert old[1]
    assert new == (old[0], [replace(each, is_inherited=True) for each in old[1]], old[2])


@pytest.mark.long
def test_the_doubt_after_a_merge_is_shown_until_the_owners_have_the_files():
    fleet = MachineFleet(1, 3)
    fleet.form_cluster((1,))
    fleet.create_bucket(1, "b")
    fleet.put(1, "b/k", b"text")
    start_interim(fleet)

    def is_shown():
        problems = call(fleet, 1, "GET", "/v1/problems")["problems"]
        return "merge_unverified" in [problem["code"] for problem in problems]

    fleet.kill(3)
    fleet.start(1, seeds=ALL)
    fleet.world.run_for(20)
    assert is_shown()
    fleet.start(3)
    fleet.wait_until(lambda: not is_shown(), "The doubt did not end")
    fleet.world.run_for(1)  # The end is stored in the background.
    fleet.kill(1)
    assert fleet.get(2, "b/k").status == 200
    fleet.start(1)
    assert not fleet.view(1).readiness.history.merged_at_ms


@pytest.mark.long
def test_a_restored_node_completes_a_higher_replication_factor_soon_after_its_recovery():
    settings = {"cluster": {"partitions": 16}, "repair": {"interval": 3600}}
    fleet = MachineFleet(1, 2, World(1, 2, settings=settings))
    fleet.form_cluster((1, 2))
    fleet.create_bucket(1, "b", n=1)
    snapshot = fleet.snapshot(2)
    fleet.start(2)
    fleet.await_health((1, 2))
    fleet.create_bucket(1, "b", n=2)
    fleet.put(1, "b/k", b"text")
    fleet.restore(2, snapshot)
    fleet.start(2)
    runner = fleet.world.node("n2").background.runner
    runner.pause("refill")
    fleet.world.run_for(10)
    runner.resume("refill")
    fleet.world.run_for(15)
    assert call(fleet, 1, "GET", "/v1/redundancy")["reasons"] == []
