"""Checks that incidents with data directories and addresses lose and resurrect no file.

During each incident, files are written, deleted and purged, and every running machine is read at
random times. A deleted file must never be served, unless the node is cut off from all others. After
the incident, the expected machines must form a healthy cluster without an operator.
"""

from __future__ import annotations

from collections.abc import Callable
from random import Random

from dynamo.sim.clients.erasure_coding import CHUNK_BYTES
from dynamo.sim.identity.machines import MachineFleet
from dynamo.sim.scenario_runner import ScenarioFailure

MACHINES = 12
FOREIGN_MACHINES = (11, 12)
"""The machines of a second cluster, which has the same node names."""

BUCKETS = {"siblings": {}, "latest": {"conflicts": "latest", "quorum": "strict"}}
INCIDENTS_PER_RUN = 2
WATCHED_READS = 8


class NodeIdentityScenario:
    def __init__(self, seed: int) -> None:
        self.rng = Random(f"{seed}:identity")
        self.events: list[str] = []
        self.machines = MachineFleet(seed, MACHINES)
        self._members = list(range(1, self.rng.choice((3, 3, 4, 5)) + 1))
        """The machine of each node: n1, n2 and so on."""
        self._files: dict[str, bytes] = {}
        self._deleted: list[str] = []

    def run(self) -> None:
        """Run the scenario. Raise `ScenarioFailure` on a violation."""
        self.machines.form_cluster(self._members)
        for bucket, properties in BUCKETS.items():
            self.machines.create_bucket(1, bucket, **properties)
        self._write_files()
        incidents: dict[str, Callable[[int], None]] = {
            "replaced node returns": self._return_replaced,
            "clone": self._start_clone,
            "rollback": self._roll_back,
            "unmounted volume": self._unmount,
            "reused address": self._reuse_address,
            "new addresses": self._move_all,
            "whole cluster restored": self._restore_all,
        }
        for event in self.rng.sample(list(incidents), INCIDENTS_PER_RUN):
            self.events.append(event)
            incidents[event](self.rng.choice(self._members))
            self.machines.await_health(self._members)
            self._check_files()

    # Incidents. Each gets the machine of one member.

    def _return_replaced(self, old_machine: int) -> None:
        machines = self.machines
        machines.kill(old_machine)
        new_machine = self._move_node(old_machine, self._find_spare())
        machines.restore(new_machine, None)
        self._start_node(new_machine)
        self._change_files()
        stopped_machines = self.rng.choice(([], [new_machine], [new_machine], self._members))
        machines.kill(*stopped_machines)
        for machine in self._shuffle([old_machine, *stopped_machines]):
            machines.start(machine)
            # Alone, the old directory cannot know that it was replaced.
            if any(map(machines.is_running, self._members)):
                self._pause()
        machines.await_health(self._members)
        self._probe_deleted_files()
        machines.wait_until(
            lambda: not machines.is_serving(old_machine), "The replaced node did not stop"
        )
        machines.kill(old_machine)
        if machines.start(old_machine):
            raise ScenarioFailure("The replaced node has started again.")

    def _start_clone(self, original: int) -> None:
        machines = self.machines
        snapshot = machines.snapshot(original)
        machines.start(original)
        self._change_files()
        if self._draw_event("the original is down"):
            machines.kill(original)
        clone = self._find_spare()
        machines.restore(clone, snapshot)
        machines.start(clone, self._node_name(original), self._members)
        self._probe_deleted_files()
        if not machines.is_running(original):
            machines.start(original)
        machines.wait_until(
            lambda: machines.view(clone).readiness.stop_reason, "The clone did not yield"
        )
        machines.kill(clone)

    def _roll_back(self, machine: int) -> None:
        machines = self.machines
        snapshot = machines.snapshot(machine)
        machines.start(machine)
        self._change_files()
        machines.restore(machine, snapshot)
        if self._draw_event("restored in isolation"):
            machines.isolate(machine, 15.0)
            machines.start(machine)
            machines.world.run_for(15.0)
            machines.wait_until(
                lambda: machines.view(machine).admission.generation, "No peer answered"
            )
        else:
            machines.start(machine)
        if self._draw_event("crash during the review"):
            self._pause()
            machines.world.cut_power(f"n{machine}")
            machines.start(machine)
        self._probe_deleted_files()

    def _unmount(self, machine: int) -> None:
        machines = self.machines
        volume = machines.snapshot(machine)
        machines.restore(machine, None)
        self._start_node(machine)
        self._change_files()
        machines.restore(machine, volume)
        machines.start(machine)
        self._probe_deleted_files()

    def _reuse_address(self, machine: int) -> None:
        machines = self.machines
        machines.form_cluster(FOREIGN_MACHINES)
        machines.create_bucket(FOREIGN_MACHINES[0], "foreign")
        machines.world.run_for(3.0)
        reused_machine = self.rng.choice(FOREIGN_MACHINES)
        (foreign_machine,) = set(FOREIGN_MACHINES) - {reused_machine}
        snapshot = machines.snapshot(machine)
        self._move_node(machine, reused_machine)
        machines.restore(reused_machine, snapshot)
        self._start_node(reused_machine)
        machines.world.run_for(self.rng.uniform(5, 25))
        self._probe_deleted_files()
        if (
            machines.view(foreign_machine).layout.lineage
            == machines.view(reused_machine).layout.lineage
        ):
            raise ScenarioFailure("The two clusters have merged.")
        if any("foreign" in machines.world.node(f"n{m}").buckets.states for m in self._members):
            raise ScenarioFailure("A bucket of the other cluster has arrived.")
        machines.kill(foreign_machine)

    def _move_all(self, _: int) -> None:
        machines = self.machines
        snapshots = [machines.snapshot(machine) for machine in self._members]
        self._members = self.rng.sample(range(1, FOREIGN_MACHINES[0]), len(self._members))
        for machine, snapshot in zip(self._members, snapshots, strict=True):
            machines.restore(machine, snapshot)
        for machine in self._shuffle(self._members):
            self._start_node(machine)
            self._pause()

    def _restore_all(self, _: int) -> None:
        """Restore snapshots of different times. Files that changed in between are not checked."""
        machines = self.machines
        files = self._files
        self._files = {}
        deleted_paths = list(self._deleted)
        snapshots = {}
        for machine in self._shuffle(self._members):
            self._change_files()
            snapshots[machine] = machines.snapshot(machine)
            machines.start(machine)
        machines.await_health(self._members)
        for machine, snapshot in snapshots.items():
            machines.restore(machine, snapshot)
        for machine in self._shuffle(self._members):
            machines.start(machine)
            self._pause()
        self._files = files
        self._deleted = deleted_paths

    # Steps.

    def _node_name(self, machine: int) -> str:
        return f"n{self._members.index(machine) + 1}"

    def _start_node(self, machine: int) -> None:
        self.machines.start(machine, self._node_name(machine), self._members)

    def _move_node(self, old_machine: int, new_machine: int) -> int:
        self._members[self._members.index(old_machine)] = new_machine
        return new_machine

    def _find_spare(self) -> int:
        return self.rng.choice([m for m in range(1, FOREIGN_MACHINES[0]) if m not in self._members])

    def _write_files(self) -> None:
        for bucket in list(BUCKETS) * 3:
            path = f"{bucket}/{self.rng.getrandbits(32):x}"
            self._files[path] = self.rng.randbytes(self.rng.choice((10, 2 * CHUNK_BYTES)))
            self.machines.put(self.rng.choice(self._members), path, self._files[path], w="3")

    def _change_files(self) -> None:
        """Delete half of the files, wait until their tombstones are purged, and write others."""
        self.machines.await_health(self._members)
        for path in self.rng.sample(sorted(self._files), len(self._files) // 2):
            self.machines.delete(self.rng.choice(self._members), path)
            del self._files[path]
            self._deleted.append(path)
        self.machines.await_tombstone_purge(self._members)
        self._write_files()

    def _probe_deleted_files(self) -> None:
        """Read deleted files through all running machines while the incident unfolds."""
        for _ in range(WATCHED_READS):
            running_machines = [m for m in range(1, MACHINES + 1) if self.machines.is_running(m)]
            self._check_deleted(
                self.rng.choice(running_machines), self.rng.choice(self._deleted or [""])
            )
            self.machines.world.run_for(self.rng.expovariate(2.0))

    def _check_deleted(self, machine: int, path: str) -> None:
        if path and self.machines.get(machine, path, r="1").status in (200, 300):
            raise ScenarioFailure(f"Machine {machine} serves the deleted file {path}.")

    def _check_files(self) -> None:
        for path, body in self._files.items():
            response = self.machines.get(self.rng.choice(self._members), path)
            if response.body != body:
                raise ScenarioFailure(f"{path} reads as {response.status} {response.body[:200]!r}.")
        for path in self._deleted:
            response = self.machines.get(self.rng.choice(self._members), path, r="3")
            if response.status != 404:
                raise ScenarioFailure(f"The deleted file {path} reads as {response.body[:200]!r}.")

    def _pause(self) -> None:
        self.machines.world.run_for(self.rng.choice((0.0, 0.01, 0.5, 4.0)) * self.rng.random())

    def _shuffle(self, machines: list[int]) -> list[int]:
        return self.rng.sample(machines, len(machines))

    def _draw_event(self, event: str) -> bool:
        if is_happening := self.rng.random() < 0.5:
            self.events.append(event)
        return is_happening
