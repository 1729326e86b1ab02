"""A write that may have replaced another counts as its copy, unless it has lost to that write."""

from collections.abc import Collection

import pytest

from sim.combined.client import INLINE_BYTES
from sim.combined.durability import CONFIRMATION_S
from sim.combined.ledger import Excuse, Write
from sim.combined.plan import CHUNK_BYTES
from tests.mutants.of_mistakes import CODED
from tests.sim.manual_run import ManualRun
from tests.support.random_seeds import self_test

pytestmark = [pytest.mark.long, self_test]


class OverwriteRun(ManualRun):
    """Three stopped nodes, whose snapshots have a small file that a 2+1 file has since replaced."""

    def __init__(self) -> None:
        super().__init__(3, CODED)
        file = self.ledger.add_file(CODED)
        self.old = self.ledger.add_write(file, bytes(INLINE_BYTES))
        self.new = self.ledger.add_write(file, b"a" * CHUNK_BYTES + b"b" * CHUNK_BYTES)
        self.world.schedule.wait(self._client.store("n1", self.old, ""))
        self.world.run_for(2)
        self.snapshots = {host: d.snapshot_live() for host, d in self.cluster.drives.items()}
        self.old.state = "uncertain"
        self.world.schedule.wait(self._client.store("n1", self.new, ""))
        self.world.run_for(10)
        self.cluster.powered_off.update(self.snapshots)
        for host in self.snapshots:
            self.cluster.kill(host)
        drives = self.checks.read_drives()
        self.owners = [drive.member for drive in drives if self.new.number in drive.coded_writes]

    def restore(self, hosts: Collection[str]) -> None:
        with self.cluster.destroying(hosts):
            for host in hosts:
                self.cluster.drives[host].roll_back(self.snapshots[host])

    def erase_without_fault(self) -> None:
        self.world.run_for(CONFIRMATION_S + 1)
        for drive in self.cluster.drives.values():
            drive.wipe()
        self.checks.check_recoverable("A node has erased")

    def is_reported_lost(self, write: Write) -> bool:
        return any(f"last copy of {write}." in str(each) for each in self._tally.violations)


def test_a_replaced_write_on_a_restored_drive_is_no_copy_of_the_write_that_replaced_it():
    run = OverwriteRun()
    run.new.successor = run.old
    run.restore(run.snapshots.keys() - {run.owners[0]})
    assert run.checks.inspector.is_self_sufficient(run.old.number, run.checks.read_drives())
    assert run.new.loss_excuse is Excuse.LAST_COPY_LOST


def test_a_replaced_successor_excuses_no_write_that_has_survived_the_fault():
    run = OverwriteRun()
    run.new.successor = run.old
    run.restore(run.owners[:1])
    run.erase_without_fault()
    assert run.is_reported_lost(run.new)


def test_a_successor_that_has_replaced_a_write_may_not_vanish_after_a_fault():
    run = OverwriteRun()
    run.old.state, run.new.state = "stored", "uncertain"
    run.old.successor = run.new
    run.restore(run.snapshots.keys() - set(run.owners))
    run.erase_without_fault()
    assert run.is_reported_lost(run.old)


def test_a_replaced_successor_does_not_hide_that_a_node_has_erased_a_write():
    run = OverwriteRun()
    run.new.successor = run.old
    run.restore(run.owners[:1])
    run.world.run_for(CONFIRMATION_S + 1)
    for host in run.snapshots.keys() - set(run.owners):
        run.cluster.drives[host].wipe()  # The record stays, with one of its three fragments.
    run.checks.check_recoverable("A node has erased")
    assert run.is_reported_lost(run.new)
