"""Enumerates the recoveries of three simulated nodes. Run all with `python -m` and this module."""

import gc
import sys
from contextlib import suppress
from itertools import permutations, product
from typing import NamedTuple
from unittest import mock

from dynamo.kernel.storage.records import purge_journal, record_rows, row_keys
from sim.clients.erasure_coding import CHUNK_BYTES
from tests.support.machine_fleet import MachineFleet, ScenarioFailure

ALL = (1, 2, 3)
STATES = ("current", "lagging", "restored", "empty")
BUCKETS = {"strict": {"conflicts": "latest", "quorum": "strict"}, "two": {"n": 2}}


class Recovery(NamedTuple):
    states: tuple[str, ...]
    """The state of each node, in the order of their starts."""

    snapshot_order: tuple[int, ...]
    """The positions in `states` of the restored nodes, from the oldest snapshot on."""

    purges: str
    """What follows each snapshot: "none", a "journaled" purge, or an "expired" one."""

    has_restart: bool
    has_writes: bool

    def __str__(self):
        options = ["restart"] * self.has_restart + ["writes"] * self.has_writes
        return "-".join([*self.states, *map(str, self.snapshot_order), self.purges, *options])


RECOVERIES = [
    Recovery(states, order, *options)
    for states in product(STATES, repeat=3)
    for order in permutations(index for index in range(3) if states[index] == "restored")
    for options in product(("none", "journaled", "expired"), (False, True), (False, True))
]


class RecoveryRun:
    """Plays one recovery. The volumes of the empty nodes turn up at its end."""

    def __init__(self, recovery):
        self.recovery = recovery
        seed = RECOVERIES.index(recovery)
        self.machines = MachineFleet(seed, 3)
        # Names break ties, so the recoveries take turns with their six orders.
        self.order = list(permutations(ALL))[(seed + seed // 12) % 6]
        self.files = {}
        self.deleted = []
        self.write_count = 0

    def find_faults(self):
        """Return the files that are missing although a disk had them, or are wrongly back."""
        limit = 0 if self.recovery.purges == "expired" else purge_journal.JOURNAL_BYTES_MAX
        with mock.patch.object(purge_journal, "JOURNAL_BYTES_MAX", limit):
            volumes = self._prepare_disks()
            faults = self._check(self._start_nodes())
            for machine, volume in volumes.items():
                self.machines.restore(machine, volume)
                paths = self._list_stored_files()
                self.machines.start(machine)
                faults += self._check(paths)
        return faults

    def _machines_in(self, state):
        return [m for m, own in zip(self.order, self.recovery.states, strict=True) if own == state]

    def _prepare_disks(self):
        machines = self.machines
        machines.form_cluster(ALL)
        for bucket, properties in BUCKETS.items():
            machines.create_bucket(1, bucket, **properties)
        self._write(1)
        machines.world.run_for(3)
        snapshots = {}
        for machine in (self.order[index] for index in self.recovery.snapshot_order):
            snapshots[machine] = machines.snapshot(machine)
            machines.start(machine)
            machines.await_health(ALL)
            self._write(machine)
            self._purge()
        if not snapshots:
            self._purge()
        machines.kill(*self._machines_in("lagging"))
        for machine in filter(machines.is_running, ALL):
            self._write(machine)
        machines.kill(*ALL)
        volumes = {machine: machines.snapshot(machine) for machine in self._machines_in("empty")}
        for machine in (*snapshots, *volumes):
            machines.restore(machine, snapshots.get(machine))
        return volumes

    def _start_nodes(self):
        """Return the files that the disks had, and those acknowledged since."""
        machines = self.machines
        paths = self._list_stored_files()
        for count, machine in enumerate(self.order, 1):
            machines.start(machine)
            machines.world.run_for(8)
            if self.recovery.has_writes:
                paths += self._write(machine)
            if self.recovery.has_restart and count == 2:
                for running_machine in self.order[:2]:
                    machines.kill(running_machine)
                    machines.start(running_machine)
                    machines.world.run_for(3)
                    paths += self._write(running_machine) if self.recovery.has_writes else []
        return paths

    def _write(self, machine):
        """Write new files, with w=1 on a lone node. Return those that were acknowledged."""
        is_alone = sum(map(self.machines.is_running, ALL)) == 1
        options = {"w": "1", "quorum": "sloppy"} if is_alone else {}
        paths = []
        for bucket, size in product(BUCKETS, (10, 20, CHUNK_BYTES + 1)):
            self.write_count += 1
            path = f"{bucket}/k{self.write_count}"
            body = path.encode().ljust(size)
            with suppress(ScenarioFailure):
                self.machines.put(machine, path, body, **options)
                self.files[path] = body
                paths.append(path)
        return paths

    def _purge(self, paths=None):
        if self.recovery.purges == "none":
            return
        for path in list(self.files if paths is None else paths)[:4:3]:
            self.machines.delete(1, path)
            del self.files[path]
            self.deleted.append(path)
        self.machines.await_tombstone_purge(ALL)

    def _list_stored_files(self):
        keys = {
            row[row_keys.BASE_BYTES :].decode()
            for host in self.machines.world.hosts.values()
            for table in record_rows.TABLES
            for row in host.drive.view().keys(table, b"")
        }
        return [path for path in self.files if path.partition("/")[2] in keys]

    def _check(self, paths):
        machines = self.machines
        machines.await_health(ALL)
        stores = [machines.world.node(f"n{machine}").records for machine in ALL]
        machines.wait_until(
            lambda: not any(store.hints.counts for store in stores), "A hint stayed"
        )
        # A read of all replicas gets 503 until its node has acknowledged a renewed layout.
        machines.wait_until(self._has_one_layout, "A layout was not acknowledged")
        machines.await_health(ALL)
        faults = [
            f"{path} is missing" for path in paths if self._read(path).body != self.files[path]
        ]
        if self._has_evidence():
            faults += [f"{path} is back" for path in self.deleted if self._read(path).status != 404]
        if "empty" in self.recovery.states:
            self._purge(paths)
        return faults

    def _has_one_layout(self):
        services = [self.machines.view(machine).layouts for machine in ALL]
        newest_version = max(service.layout.version for service in services)
        return all(service.acked_version == newest_version for service in services)

    def _read(self, path):
        return self.machines.get(1, path, r=str(BUCKETS[path.partition("/")[0]].get("n", 3)))

    def _has_evidence(self):
        """Return True if a journal has all purges, or only one node has lost data."""
        intact_count = sum(state in ("current", "lagging") for state in self.recovery.states)
        return intact_count >= (2 if self.recovery.purges == "expired" else 1)


def main(start=0, step=1):
    recoveries = RECOVERIES[start::step]
    failure_count = 0
    gc.freeze()
    gc.set_threshold(100_000)
    for recovery in recoveries:
        try:
            faults = RecoveryRun(recovery).find_faults()
        except ScenarioFailure as error:
            faults = [str(error)]
        if faults:
            failure_count += 1
            print(recovery, faults, flush=True)
    print(f"{len(recoveries) - failure_count} passed, {failure_count} failed")
    return bool(failure_count)


if __name__ == "__main__":
    sys.exit(main(*map(int, sys.argv[1:])))
