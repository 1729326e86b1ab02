"""A store that a rebuild has left with its records, but without the node's metadata."""

from random import Random

import pytest

from dynamo.kernel.storage.records import purge_journal, set_aside
from sim.faults import disks
from tests.support.machine_fleet import MachineFleet

pytestmark = pytest.mark.long

MEMBERS = (1, 2, 3)


@pytest.fixture(autouse=True)
def damage_only_the_metadata(monkeypatch):
    finish_store = disks.finish_store

    def finish_without_metadata(rebuilder, inputs):
        rebuilder.gaps["meta"].append(disks.UnreadableRange(b"a", b"b", "its pages are lost"))
        finish_store(rebuilder, inputs)

    monkeypatch.setattr(disks, "DAMAGED_TABLE_SHARE", 0)
    monkeypatch.setattr(disks, "finish_store", finish_without_metadata)


@pytest.mark.parametrize(
    ("is_restored", "has_journal", "peers"),
    [(True, True, (1, 2)), (False, True, (1, 2)), (False, False, (1, 2)), (False, False, (1,))],
)
def test_it_rejoins_with_its_files_and_revives_none(is_restored, has_journal, peers, monkeypatch):
    if not has_journal:
        monkeypatch.setattr(purge_journal, "JOURNAL_BYTES_MAX", 1)
    fleet = MachineFleet(1, 3)
    fleet.form_cluster(MEMBERS)
    paths = [f"copies{n}/f{number}" for n in (1, 2, 3) for number in range(6)]
    for n in (1, 2, 3):
        fleet.create_bucket(1, f"copies{n}", n=n)
    for path in (*paths, "copies3/deleted"):
        fleet.put(1, path, b"text")
    fleet.world.run_for(1)
    snapshot = fleet.world.hosts["n3"].drive.snapshot_live()
    fleet.delete(1, "copies3/deleted")
    fleet.await_tombstone_purge(MEMBERS)
    snapshot = snapshot if is_restored else fleet.snapshot(3)
    fleet.kill(*{1, 2}.difference(peers))
    fleet.restore(3, disks.damage_and_rebuild(snapshot, Random(1), 3, []))
    fleet.start(3)
    fleet.wait_until(lambda: fleet.is_serving(3), "It does not serve")
    for machine in {1, 2}.difference(peers):
        fleet.start(machine)
    fleet.await_health(MEMBERS)
    assert fleet.get(3, "copies3/deleted", r="3").status == 404
    assert {fleet.get(3, path).body for path in paths} == {b"text"}
    assert set_aside.has_rows(fleet.world.hosts["n3"].drive.view()) == is_restored
