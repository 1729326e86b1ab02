"""What a restore or an eviction excuses, and what it does not."""

import attrs
import pytest

from sim.clients.http_client import request_bytes
from sim.combined import sizes
from sim.world.plan import PlannedFault
from tests.mutants.operator_scripts import PLAIN
from tests.sim.manual_run import ManualRun
from tests.support.random_seeds import self_test

pytestmark = [pytest.mark.long, self_test]


@pytest.mark.parametrize("has_restore", [False, True])
def test_only_a_restore_excuses_a_deleted_file_of_a_purged_bucket(has_restore):
    manual = ManualRun(1, attrs.evolve(PLAIN, name="deletable"))
    write = next(manual.ledger.writes("stored"))
    snapshot = manual.drive.snapshot_live()
    manual.take_step("snapshot")
    manual.world.schedule.wait(manual.client.delete(write))
    manual.take_step("delete_bucket")
    manual.take_step("purge")
    manual.world.run_for(10)
    assert not manual.checks.inspector.has_removal(write.number, manual.checks.read_drives())
    if has_restore:
        manual.take_step("restore")
    else:
        manual.cluster.kill("n1")
        manual.drive.roll_back(snapshot)  # The oracle knows of no fault.
    manual.world.run_for(15)
    manual.check_files()
    assert manual.checks.excused["delete lost"] == has_restore
    assert bool(manual.list_violations()) != has_restore


@pytest.mark.parametrize("is_stored", [False, True])
def test_a_restored_version_must_be_served_even_if_it_was_never_acknowledged(is_stored):
    manual = ManualRun(1, attrs.evolve(PLAIN, is_versioned=True))
    write = next(write for write in manual.ledger.writes("stored") if not write.file.has_marker)
    if not is_stored:
        assert manual.world.schedule.wait(manual.client.erase("n1", write))
    write.state, write.version_id = "uncertain", ""
    manual.check_restored(write)
    assert manual.list_violations() == ([] if is_stored else ["I1"])


def test_nothing_excuses_a_single_write_that_an_evicted_node_sets_aside():
    """Known fault: without hints or a journal, the write looks like one that was deleted."""
    manual = ManualRun(4, attrs.evolve(PLAIN, w=1), "eviction")
    cluster = manual.cluster
    first_writes = list(manual.ledger.writes("stored"))
    manual.take_step("partition", 5)
    uploads = [manual.ledger.add_file(manual.ledger.buckets[0]) for _ in range(4)]
    for file in uploads:
        manual.start_upload("n1", file)
    manual.world.run_for(0.6)
    manual.take_step("kill")  # The node has not noticed the partition yet, and has no hints.
    assert manual.world.run_until(lambda: cluster.layout.list_fully_evicted(), 1, 60)
    with sizes.using_sizes({sizes.JOURNAL: 1}):
        for write in first_writes[:2]:
            manual.delete(write)
    cluster.powered_off.clear()
    manual.world.run_for(20)
    manual.check_files()
    (drive,) = manual.checks.inspector.intact_contents({"n1": manual.drive})
    writes = [write for write in manual.ledger.writes("stored") if write.number in drive.set_aside]
    writes = [write for write in writes if write.file in uploads]
    assert writes
    assert manual.list_violations() == ["I1"] * len(writes)

    problems = cluster.get_json("n1", "/v1/problems")["problems"]
    (problem,) = (problem for problem in problems if problem["code"] == "files_set_aside")
    assert any(remedy["command"].startswith("dynamo aside restore") for remedy in problem["do"])
    assert set(writes) <= set(manual.restore_set_aside())
    for write in writes:
        path = f"/v1/buckets/plain/objects/{write.file.key}?r=3"
        response = cluster.send("n2", request_bytes(b"GET", path.encode(), []))
        assert manual.world.schedule.wait(response).body == write.body


def test_nothing_excuses_a_write_that_only_a_node_has_which_restored_ones_evict():
    """Known fault: the restored nodes count as witnesses, although they have lost the write."""
    manual = ManualRun(4, PLAIN, "eviction")
    cluster = manual.cluster
    restored_hosts = ("n2", "n3", "n4")
    first_writes = list(manual.ledger.writes("stored"))
    manual.take_step("snapshot", hosts=restored_hosts)
    for _ in range(4):
        manual.start_upload("n1", manual.ledger.add_file(PLAIN))
    manual.world.run_for(2)
    cluster.powered_off.add("n1")
    cluster.kill("n1")
    manual.take_step("restore", hosts=restored_hosts)
    assert manual.world.run_until(lambda: cluster.layout.list_fully_evicted(), 1, 60)
    with sizes.using_sizes({sizes.JOURNAL: 1}):
        for write in first_writes[:2]:
            manual.delete(write)
    cluster.powered_off.clear()
    manual.world.run_for(20)
    manual.check_files()
    (drive,) = manual.checks.inspector.intact_contents({"n1": manual.drive})
    writes = [write for write in manual.ledger.writes("stored") if write.number in drive.set_aside]
    assert writes
    assert manual.list_violations() == ["I1"] * len(writes)
    assert set(writes) <= set(manual.restore_set_aside())


@pytest.mark.parametrize("error_s", [0, -3600])
def test_nothing_excuses_a_setting_that_loses_to_an_earlier_one_after_a_restore(error_s):
    """Known fault: restored nodes with slow clocks date a change before one that they have lost."""
    manual = ManualRun(3)
    cluster = manual.cluster
    restored_hosts = ("n2", "n3")
    manual.take_step("snapshot", hosts=restored_hosts)
    manual.world.run_for(5)
    assert manual.runners["set_cors"].run_step(PlannedFault(1, "set_cors", ("n1",), 0, 0))
    manual.world.run_for(1)
    cluster.powered_off.add("n1")
    cluster.kill("n1")
    if error_s:
        manual.take_step("clock_jump", 30, error_s, restored_hosts)
    manual.take_step("restore", hosts=restored_hosts)
    manual.world.run_for(5)
    assert manual.runners["set_cors"].run_step(PlannedFault(2, "set_cors", ("n2",), 0, 0))
    cluster.powered_off.clear()
    manual.world.run_for(40)
    manual.check_files()
    assert manual.list_violations() == (["I29"] if error_s else [])
