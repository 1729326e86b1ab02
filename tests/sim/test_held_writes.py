"""The snapshots of a hold must have every write that nobody had deleted when they were taken."""

import attrs
import pytest

from sim.combined.ledger import SettingChange
from tests.mutants.operator_scripts import PLAIN
from tests.sim.manual_run import ManualRun
from tests.support.random_seeds import self_test

pytestmark = [pytest.mark.long, self_test]

DELETABLE = attrs.evolve(PLAIN, name="deletable")


def request_purge(manual):
    """Record a purge as the plan's step does, but let no undelete race with it."""
    purge = SettingChange(None, 1)
    manual.ledger.purges.append(purge)
    if manual.cluster.request("n1", "POST", "/v1/deleted-buckets/deletable/purge").status == 204:
        purge.acknowledged_at = manual.world.elapsed()
    manual.world.run_for(10)
    return purge.is_acknowledged


def test_a_hold_does_not_keep_a_purged_bucket():
    manual = ManualRun(1, DELETABLE)
    manual.take_step("snapshot_hold")
    manual.take_step("delete_bucket")
    assert request_purge(manual)
    assert not manual.checks.read_drives()[0].writes
    manual.take_step("snapshot")
    manual.take_step("restore")
    assert manual.list_violations() == []
    assert manual.checks.excused["purged in hold"] == len(manual.ledger.files)


@pytest.mark.parametrize("purge", ["refused", "later", "of another bucket"])
def test_no_other_purge_explains_a_write_that_the_snapshots_lack(monkeypatch, purge):
    bucket = PLAIN if purge == "of another bucket" else DELETABLE
    manual = ManualRun(1, bucket)
    old_contents = manual.drive.snapshot_live()
    manual.start_upload("n1", manual.ledger.add_file(bucket))
    manual.world.run_for(2)
    manual.take_step("snapshot_hold")
    if purge == "refused":
        assert not request_purge(manual)
    elif purge == "of another bucket":
        manual.ledger.purges.append(SettingChange(None, 1, manual.world.elapsed()))
    with monkeypatch.context() as patch:
        patch.setattr(type(manual.drive), "snapshot_live", lambda _: old_contents)
        manual.take_step("snapshot")
    if purge == "later":
        manual.take_step("delete_bucket")
        assert request_purge(manual)
    manual.take_step("restore")
    assert manual.list_violations() == ["I1"]


@pytest.mark.parametrize("fault", ["of another file", "small clock error", "large clock error"])
def test_only_a_clock_that_may_end_the_hold_explains_such_a_write(monkeypatch, fault):
    manual = ManualRun(1)
    if fault == "of another file":
        manual.take_step("corrupt")
    old_contents = manual.drive.snapshot_live()
    manual.start_upload("n1", manual.ledger.add_file(PLAIN))
    manual.world.run_for(2)
    manual.take_step("snapshot_hold")
    if fault != "of another file":
        manual.take_step("clock_jump", 5, 3600 if fault == "large clock error" else 90)
    monkeypatch.setattr(type(manual.drive), "snapshot_live", lambda _: old_contents)
    manual.take_step("snapshot")
    manual.take_step("restore")
    is_excused = fault == "large clock error"
    assert manual.list_violations() == ([] if is_excused else ["I1"])
    assert manual.checks.excused["wrong clock"] == is_excused
