"""An excuse needs its cause to have happened. The same symptom without it is a violation."""

from contextlib import nullcontext, suppress
from random import Random
from unittest.mock import AsyncMock, Mock

import attrs
import msgspec
import pytest

from dynamo.api.problems import ProblemJson, Subject
from dynamo.errors import MissingChunks
from dynamo.features.erasure_coding import evidence
from dynamo.kernel.membership.cluster_clock import AgreedClock
from dynamo.kernel.repair.corruption_repair import CorruptionRepair
from dynamo.kernel.ring.recovery import PartitionPullTracker
from dynamo.kernel.storage.records import purged_versions, row_keys
from sim.combined import overwrites, remedies, sizes, tolerance_check
from sim.combined.advice import Advice
from sim.combined.durability import REPLICATION_S
from sim.combined.ledger import Excuse
from sim.combined.loss_reports import list_corrupt_deletes
from sim.combined.plan import DAY_S
from sim.oracle.erasure_coding import ErasureCodingChecker
from sim.run import run
from sim.world.plan import PlannedFault
from tests.mutants.first_violation import Found, stopping_at_the_first
from tests.mutants.of_mistakes import CODED, SCRIPTS
from tests.mutants.operator_scripts import PLAIN
from tests.mutants.patch import Edit, Mutant, applied
from tests.sim.manual_run import ManualRun
from tests.support.random_seeds import self_test

pytestmark = [pytest.mark.long, self_test]

LOCKED = attrs.evolve(PLAIN, is_versioned=True, has_locks=True)


def make_problem(code: str, about: str, *subjects: Subject) -> ProblemJson:
    return ProblemJson(code, "bad", "", about, "", "", (), subjects)


def test_limits_that_are_never_reached_excuse_no_resurrection():
    mutant = next(each for each in SCRIPTS if each.name == "new-disks-forget-deletes")
    steps = (*SCRIPTS[mutant].faults, PlannedFault(20, "fill", ("n1",), amount=1000))
    with applied(mutant), suppress(Found), stopping_at_the_first() as violations:
        run(attrs.evolve(SCRIPTS[mutant], faults=steps, sizes={sizes.JOURNAL: 10**6}))
    assert {invariant for invariant, _ in violations} == {"I3"}


@pytest.mark.parametrize("is_full", [False, True], ids=["expired", "refused"])
def test_a_gap_in_the_journal_excuses_no_later_delete(is_full):
    manual = ManualRun(1)
    gaps = manual.checks.journal_gaps
    first, second, *_ = manual.ledger.writes("stored")
    with gaps.watching():
        manual.drive.full = is_full
        with sizes.using_sizes({} if is_full else {sizes.JOURNAL: 1}):
            manual.delete(first)
        manual.drive.full = False
        manual.delete(second)
    assert (gaps.has_dropped(first), gaps.has_dropped(second)) == (True, False)


@pytest.mark.parametrize(("cause", "is_excused"), [("departure", False), ("fault", True)])
def test_only_a_loss_excuses_an_orphan(monkeypatch, cause, is_excused):
    monkeypatch.setattr(evidence.superseded_contents, "add_evidence", lambda *_: None)
    manual = ManualRun(3, CODED)
    write = next(manual.list_large_writes())
    manual.world.run_for(3)
    with manual.cluster.destroying(["n1", "n2", "n3"], cause):
        pass
    manual.delete(write)
    manual.check_space(write)
    assert manual.list_violations() == ([] if is_excused else ["I31"])
    assert manual.checks.excused["orphan after loss"] == is_excused


@pytest.mark.parametrize("has_record", [False, True])
def test_a_lost_drive_excuses_only_the_orphans_of_its_own_records(monkeypatch, has_record):
    monkeypatch.setattr(evidence.superseded_contents, "add_evidence", lambda *_: None)
    manual = ManualRun(3, CODED)
    manual.world.run_for(3)
    write = next(manual.list_large_writes())
    drives = manual.checks.read_drives()
    drive = next(drive for drive in drives if (write.number in drive.writes) == has_record)
    with manual.cluster.destroying([drive.member]):
        pass
    manual.delete(write)
    manual.check_space(write)
    assert manual.list_violations() == ([] if has_record else ["I31"])


@pytest.mark.parametrize("has_siblings", [False, True])
@pytest.mark.parametrize("has_fault", [False, True])
def test_only_a_clock_that_was_ahead_excuses_a_future_date(monkeypatch, has_siblings, has_fault):
    manual = ManualRun(1, attrs.evolve(PLAIN, has_siblings=has_siblings))
    if has_fault:
        manual.take_step("clock_jump", 7, 3600)
        manual.world.run_for(15)
    parse_date = overwrites.parse_date
    monkeypatch.setattr(overwrites, "parse_date", lambda text: parse_date(text) + 1800)
    write = next(manual.ledger.writes("stored"))
    assert manual.world.schedule.wait(manual.runners["overwrite"].check_overwrite("n1", write))
    assert manual.list_violations() == ([] if has_fault else ["I34"])


@pytest.mark.parametrize("is_newer", [True, False])
def test_only_a_repeated_generation_excuses_a_file_on_an_evicted_node(monkeypatch, is_newer):
    manual = ManualRun(4, PLAIN, "eviction")
    restored_hosts = ("n2", "n3", "n4")
    numbers = manual.checks.read_drives()[0].writes
    first, second, *_ = (write for write in manual.ledger.writes() if write.number in numbers)
    manual.take_step("snapshot", hosts=restored_hosts)
    if is_newer:
        manual.delete(first)
    else:
        monkeypatch.setattr(purged_versions, "apply_evidence", lambda record, *_, **__: record)
    manual.cluster.powered_off.add("n1")
    manual.cluster.kill("n1")
    manual.take_step("restore", hosts=restored_hosts)
    assert manual.world.run_until(lambda: manual.cluster.layout.list_fully_evicted(), 1, 60)
    manual.delete(second)
    manual.cluster.powered_off.clear()
    manual.world.run_for(20)
    assert second.number in manual.checks.read_drives()[0].writes
    assert second.return_excuse is (Excuse.DELETE_ON_LATE_DISK if is_newer else None)


@pytest.mark.parametrize(("has_cause", "is_served"), [(True, False), (False, False), (True, True)])
def test_the_operator_deletes_no_lost_copy_that_no_fault_explains(
    monkeypatch, has_cause, is_served
):
    """The status reports a file as lost, whose content only another file seems to have."""
    monkeypatch.setattr(remedies, "STUCK_S", 0)
    monkeypatch.setattr(remedies, "RECOVERY_TIMEOUT_S", 20)
    manual = ManualRun(1, PLAIN)
    write = next(manual.list_large_writes())
    write.loss_excuse = Excuse.LAST_COPY_LOST if has_cause else None
    loss = make_problem("files_lost", PLAIN.name, Subject("file", write.file.key))
    monkeypatch.setattr(
        remedies.SimulatedOperator,
        "_read_problems",
        lambda _: Advice([] if write.loss_excuse is Excuse.DELETED_ON_ADVICE else [loss]),
    )
    monkeypatch.setattr(type(manual.checks.inspector), "is_self_sufficient", lambda *_: False)
    if not is_served:
        monkeypatch.setattr(remedies, "list_served", lambda *_: [])
    is_deleted = has_cause and not is_served
    assert manual.await_health() == is_deleted
    assert manual.list_violations() == ([] if is_deleted else ["I15"])


@pytest.mark.parametrize("has_cause", [True, False])
def test_the_operator_deletes_no_corrupt_overwrite_that_no_fault_explains(monkeypatch, has_cause):
    """Two owners are restored to the older version, and the third has a corrupt record."""
    monkeypatch.setattr(remedies, "STUCK_S", 20)
    monkeypatch.setattr(remedies, "RECOVERY_TIMEOUT_S", 90)
    manual = ManualRun(3)
    manual.take_step("snapshot", hosts=("n2", "n3"))
    old_write, *other_writes = manual.ledger.writes("stored")
    write = manual.world.schedule.wait(manual.client.overwrite("n1", old_write))
    for other_write in other_writes[-2:]:  # Their purges let the nodes notice the restore.
        manual.delete(other_write)
    key = write.file.key.encode()
    assert manual.drive.flip_record_bit(Random(1), lambda table, row, value: row.endswith(key))
    manual.take_step("restore", hosts=("n2", "n3"))
    manual.world.run_for(30)
    if not has_cause:
        monkeypatch.setattr(type(manual.checks), "check_recoverable", lambda *_: None)
        write.loss_excuse = None
    assert manual.await_health() == has_cause
    assert (write.loss_excuse is Excuse.DELETED_ON_ADVICE) == has_cause


@pytest.mark.parametrize("missing", ["", "lock", "advice", "fault"])
def test_only_object_lock_excuses_a_lost_record_that_stays(monkeypatch, missing):
    monkeypatch.setattr(remedies, "RECOVERY_TIMEOUT_S", 10)
    manual = ManualRun(1, attrs.evolve(LOCKED, has_locks=missing != "lock"))
    manual.corrupt_version(is_fault=missing != "fault")
    manual.scrub()
    edit = Edit("dynamo.ops.redundancy.rules:_loss_remedies", "if has_locks:", "if False:")
    with applied(Mutant("advice", "", (), (edit,))) if missing == "advice" else nullcontext():
        assert manual.await_health() == (not missing)
    assert manual.checks.excused["locked record lost"] == (not missing)


@pytest.mark.parametrize("is_stuck", [False, True])
def test_a_lost_locked_record_excuses_only_the_recovery_that_it_blocks(monkeypatch, is_stuck):
    monkeypatch.setattr(remedies, "RECOVERY_TIMEOUT_S", 30)
    manual = ManualRun(2, LOCKED)
    manual.corrupt_version()
    if is_stuck:
        monkeypatch.setattr(PartitionPullTracker, "mark_complete", lambda *_: None)
    manual.take_step("empty_disk", hosts=("n2",))
    manual.scrub(60)
    problems = manual.cluster.get_json("n1", "/v1/problems")["problems"]
    (gap,) = (problem for problem in problems if problem["code"] == "redundancy_degraded")
    assert gap["subjects"] == [{"kind": "incomplete_member", "name": "n2"}]
    assert manual.await_health() != is_stuck


@pytest.mark.parametrize("report", ["", "files_lost", "fragments_missing", "repair", "partition"])
@pytest.mark.parametrize("lost_part", ["record", "chunk"])
def test_a_lost_write_excuses_no_report_about_another_file(monkeypatch, lost_part, report):
    monkeypatch.setattr(remedies, "RECOVERY_TIMEOUT_S", 10)
    manual = ManualRun(1, LOCKED)
    if lost_part == "record":
        manual.corrupt_version()
    else:
        manual.take_step("corrupt")
    manual.scrub()
    other = next(write for write in manual.list_large_writes() if not write.loss_excuse)
    get_json = manual.cluster.get_json
    monkeypatch.setattr(CorruptionRepair, "step", AsyncMock(return_value=False))

    def add_report(host, path):
        if report == "repair":
            digest = manual.checks.inspector.contents_by_write[other.number][0]
            repair = manual.world.node(host).background.corruption_repair
            repair.queue_chunk(digest, MissingChunks((digest,)))
        document = get_json(host, path)
        if path == "/v1/problems" and report == "files_lost":
            (loss,) = (problem for problem in document["problems"] if problem["code"] == report)
            loss["subjects"].append({"kind": "file", "name": other.file.key})
        elif path == "/v1/problems" and report == "fragments_missing":
            document["problems"].append(msgspec.to_builtins(make_problem(report, "other")))
        for grade in document.get("by_partition", ()) if report == "partition" else ():
            grade["state"] = "degraded"
        return document

    monkeypatch.setattr(manual.cluster, "get_json", add_report)
    assert manual.await_health() == (not report)
    assert manual.checks.excused.total() == (not report)


@pytest.mark.parametrize("fault", ["none", "earlier", "clock", "lost replica", "clone"])
def test_only_a_fault_of_its_own_replicas_excuses_a_stale_strict_read(monkeypatch, fault):
    manual = ManualRun(3, attrs.evolve(PLAIN, is_strict=True), "identities")
    if fault == "earlier":
        manual.take_step("empty_disk", hosts=("n3",))
    elif fault == "clock":
        manual.take_step("clock_jump", 5, 3600)
    manual.world.run_for(10)
    file = manual.ledger.add_file(manual.ledger.buckets[0])
    manual.start_upload("n1", file)
    manual.world.run_for(1)
    if fault == "lost replica":
        manual.take_step("empty_disk", hosts=("n3",))
    elif fault == "clone":
        manual.take_step("snapshot", hosts=("n3",))
        manual.take_step("clone", 30, hosts=("n3",))
    client = manual.runners["begin_transfers"]
    monkeypatch.setattr(client, "_pick_coordinator", lambda: "n1")
    manual.world.schedule.wait(client.check_reads(file, None))  # As if it had been deleted.
    is_excused = fault in ("lost replica", "clone")
    assert manual.list_violations() == ([] if is_excused else ["I3", "I12"])
    assert manual.checks.excused["replica lost"] == 2 * is_excused


@pytest.mark.parametrize("has_lost_replica", [False, True])
def test_only_a_lost_replica_makes_the_delete_of_a_list_uncertain(has_lost_replica):
    manual = ManualRun(3, attrs.evolve(PLAIN, is_strict=True))
    write = next(manual.ledger.writes("stored"))
    manual.take_step("empty_disk", hosts=("n3",))
    manual.world.run_for(10)
    if not has_lost_replica:
        file = manual.ledger.add_file(write.file.bucket)
        manual.world.schedule.wait(manual.client.upload("n1", file))
        (write,) = file.writes
    delete = manual.deleter.delete_list("n1", manual.cluster.layout, [write], "removed")
    assert manual.world.schedule.wait(delete)
    assert write.state == ("uncertain" if has_lost_replica else "removed")
    assert manual.checks.covered["replica lost"] == has_lost_replica


@pytest.mark.parametrize("clock_fault", ["before", "after"])
def test_only_an_earlier_clock_fault_excuses_a_copy_that_loses(monkeypatch, clock_fault):
    manual = ManualRun(1)
    mover = manual.mover
    step = PlannedFault(0, "clock_jump", ("n1",), 1, 3600)
    old_write = next(manual.ledger.writes("stored"))
    old_write.file.is_changeable = False
    response = manual.world.schedule.wait(manual.client.read("n1", old_write))
    if clock_fault == "before":
        mover.prepare_for(step)
    manual.world.schedule.wait(mover.take_name(old_write))
    mover.prepare_for(step)
    monkeypatch.setattr(mover, "_read_current", lambda _: response)
    mover.check()
    assert manual.list_violations() == ([] if clock_fault == "before" else ["I1"])
    assert manual.checks.excused["wrong clock"] == (clock_fault == "before")


def test_a_write_on_trial_may_expire():
    manual = ManualRun(1, PLAIN, "trial_machine")
    rules = {"expiry": [{"prefix": "trial/", "days": 1}]}
    manual.cluster.request("n1", "PUT", "/v1/buckets/plain/settings", rules)
    manual.upload_on_trial()
    assert manual.world.run_until(lambda: manual.checks.excused["expired on trial"], 1, 4 * DAY_S)
    assert manual.list_violations() == []


def test_a_write_on_trial_may_not_vanish():
    manual = ManualRun(1)
    snapshot = manual.drive.snapshot_live()
    assert manual.upload_on_trial().state == "uncertain"
    manual.cluster.kill("n1")
    manual.drive.roll_back(snapshot)  # The oracle knows of no fault.
    manual.checks.check_recoverable("A node has erased")
    assert manual.list_violations() == ["I26"]


def test_a_repaired_row_excuses_only_its_own_chunks_and_only_until_a_restart():
    manual = ManualRun(3)
    damaged, other, *_ = manual.list_large_writes()
    manual.delete(other)
    key = damaged.file.key.encode()
    assert manual.drive.flip_record_bit(Random(1), lambda table, row, value: row.endswith(key))
    assert manual.leak_chunk(other) is Excuse.CORRUPT_ROW
    manual.delete(damaged)
    assert manual.leak_chunk(other) is None
    assert manual.leak_chunk(damaged) is Excuse.CORRUPT_ROW
    assert (manual.awaits_freeing(other), manual.awaits_freeing(damaged)) == (True, False)
    assert manual.count_skips("I28") == {"corrupt row": 2}
    manual.cluster.kill("n1")
    manual.world.run_for(2)
    assert manual.leak_chunk(damaged) is None


@pytest.mark.parametrize("n", [1, 2])
def test_the_operator_repeats_a_delete_only_if_its_last_tombstone_is_corrupt(monkeypatch, n):
    monkeypatch.setattr(remedies, "STUCK_S", 0.0)
    manual = ManualRun(3, attrs.evolve(PLAIN, n=n))
    (drive, *_) = manual.checks.read_drives()
    write = next(w for w in manual.ledger.writes("stored") if w.number in drive.writes)
    for host in manual.world.names:
        manual.cluster.request(host, "POST", "/v1/background/tombstones/pause")
    manual.delete(write)
    key = write.file.key.encode()
    assert manual.drive.flip_record_bit(Random(1), lambda table, row, value: row.endswith(key))
    assert list_corrupt_deletes(manual.ledger, manual.checks) == [write] * (n == 1)
    manual.scrub()
    assert manual.await_health()
    assert manual.list_violations() == []


def test_each_write_and_report_that_the_check_of_redundancy_skips_is_counted():
    manual = ManualRun(3)
    manual.world.run_for(REPLICATION_S)
    manual.check_report()
    assert manual.count_skips("I27") == {}
    lost, replaced, successor, *_ = manual.ledger.writes("stored")
    lost.loss_excuse = Excuse.LAST_COPY_LOST
    replaced.successor = successor
    manual.check_report()
    assert manual.count_skips("I27") == {"last copy lost": 1, "perhaps replaced or moved": 1}
    manual.check_report("kill")
    assert manual.count_skips("I27")["report after an unannounced fault"] == 1


@pytest.mark.parametrize(
    ("event", "is_excused"),
    [
        ("departed_at", False),
        ("data_lost_at", False),  # A corrupt chunk sets nothing else.
        ("removed_at", True),
        ("wiped_at", True),
        ("damaged_starts", True),
    ],
)
def test_only_lost_rows_excuse_an_orphan_of_a_replication_run(event, is_excused):
    checker = Mock(live_checks=Mock(removed_at={}, wiped_at={}, damaged_starts={}))
    setattr(checker.live_checks, event, {"n2": 1})
    bucket_id = bytes(8)
    checker.world.running.return_value = ["n1"]
    checker.world.node().erasure_coding.freeing.orphans = [(bucket_id, b"key", b"content")]
    content = (row_keys.row_key(bucket_id, b"key"), b"content")
    assert ErasureCodingChecker.is_orphan(checker, content) is is_excused


def test_a_tolerant_status_needs_working_writes_unless_the_bucket_is_deleted(monkeypatch):
    monkeypatch.setattr(tolerance_check, "WEAKNESSES", ("none",))
    monkeypatch.setattr(tolerance_check.ToleranceCheck, "_read_tolerance", lambda *_: 1)
    manual = ManualRun(3)
    check = tolerance_check.ToleranceCheck(manual.cluster, manual.ledger, manual.checks)
    for drive in manual.cluster.drives.values():
        drive.full = True
    manual.ledger.buckets = (attrs.evolve(PLAIN, name="deleted"),)
    check.run()
    assert manual.list_violations() == []
    manual.ledger.buckets = (PLAIN,)
    check.run()
    assert manual.list_violations() == ["I33"]


@pytest.mark.parametrize("has_fault", [False, True])
def test_only_a_fault_of_the_clocks_excuses_an_early_purge(monkeypatch, has_fault):
    manual = ManualRun(1, attrs.evolve(PLAIN, name="deletable"))
    manual.take_step("delete_bucket")
    error_s = 2 * manual.world.hosts["n1"].config.limits.deleted_bucket_grace
    if has_fault:
        manual.take_step("clock_jump", 30, error_s)
    else:
        monkeypatch.setattr(AgreedClock, "__call__", lambda clock: clock.wall_clock() + error_s)
    manual.world.run_for(20)
    assert not manual.checks.read_drives()[0].writes
    assert set(manual.list_violations()) == (set() if has_fault else {"I26"})
    assert manual.checks.excused["wrong clock"] == has_fault
