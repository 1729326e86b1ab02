"""A simulated cluster with `repair.rebuild_after`, whose nodes and disks fail and return."""

import json
from collections.abc import Iterable, Sequence
from random import Random
from typing import Any

from msgspec.structs import replace

from dynamo.kernel.hosts import host_of, is_first, process_index_of
from dynamo.kernel.ring.layout.layout import Layout
from dynamo.kernel.storage.records import set_aside
from sim.clients.erasure_coding import CHUNK_BYTES
from sim.clients.http_client import request_bytes
from sim.world.monitored_disk import MonitoredDrive
from sim.world.reactor import ThreadScheduler
from sim.world.world import World
from tests.support.machine_fleet import MachineFleet

CLUSTER = {"partitions": 8, "secret": "a secret that is long enough for all simulated nodes"}
REBUILD_AFTER_S = 15.0
DISK_SIZES = (0, 2**30, 2**30)
"""A host whose primary process stores nothing, with two disks."""


class RebuildScenarioCluster(MachineFleet):
    """`size` hosts, all running. The last `with_disks` have two disks each. `spares` can join."""

    def __init__(
        self,
        seed: int,
        size: int,
        *,
        with_disks: int = 0,
        spares: int = 0,
        rebuild_after: float | None = REBUILD_AFTER_S,
    ) -> None:
        disks = {f"n{size - number}": DISK_SIZES for number in range(with_disks)}
        world = World(
            seed,
            size + spares,
            founders=size if spares else 0,
            settings={"cluster": CLUSTER, "repair": {"rebuild_after": rebuild_after}},
            processes=dict.fromkeys(disks, len(DISK_SIZES)),
            disks=disks,
            chunk_bytes=CHUNK_BYTES,
        )
        super().__init__(seed, size, world)
        for name, host in world.hosts.items():
            rng = Random(f"{seed}:disk:{name}")
            host.drive = MonitoredDrive(ThreadScheduler(host.machine), rng, name, CHUNK_BYTES)
        for name in world.members:
            world.start(name)
        self.await_ring(world.members)

    def members_of(self, unit: str) -> Sequence[str]:
        """Return the members of a host, or the member of a disk."""
        return self.world.processes_of(unit) if is_first(unit) else (unit,)

    def fail(self, unit: str, *, has_power: bool = True) -> None:
        """Kill a host's processes, or fail a disk."""
        for name in self.members_of(unit):
            if self.world.hosts[name].node is not None:
                (self.world.kill if has_power else self.world.cut_power)(name)
        self.set_fault(unit, "is gone")

    def revive(self, unit: str) -> None:
        self.set_fault(unit, "")
        for name in self.members_of(unit):
            self.world.start(name)

    def cut_off(self, hosts: Iterable[str]) -> list[Any]:
        """Partition these hosts from the others, and return the links for `reconnect`."""
        isolated_members = {name for host in hosts for name in self.members_of(host)}
        sides = (sorted(isolated_members), sorted(set(self.world.names) - isolated_members))
        isolated_ips, other_ips = (
            [self.world.hosts[name].machine.ip for name in side] for side in sides
        )
        links = list(self.world.network.links_both_ways(isolated_ips, other_ips))
        for link in links:
            link.cut = True
        return links

    def reconnect(self, links: Iterable[Any]) -> None:
        for link in links:
            self.world.network.open(link)

    @property
    def layout(self) -> Layout:
        """The latest layout of any running node."""
        layouts = (self.world.node(name).view.layout for name in self.world.running())
        return max(layouts, key=lambda layout: layout.order)

    def members_except(self, *units: str) -> list[str]:
        """Return all members but those of these hosts or disks."""
        absent_members = {name for unit in units for name in self.members_of(unit)}
        return [name for name in self.world.names if name not in absent_members]

    def await_ring(self, names: Sequence[str]) -> None:
        """Wait until exactly these members form a steady ring, and have all their data."""

        def is_converged(name: str) -> bool:
            node = self.world.node(name)
            view = node.view
            is_steady = view.joined and view.second_ring is None and node.node_state.has_all_data
            return is_steady and {*view.layout.names()} == {*names} == {
                *filter(view.is_healthy, names)
            }

        self.wait_until(lambda: all(map(is_converged, names)), f"The ring did not become {names}")

    def await_members_purged(self, names: Sequence[str]) -> None:
        """Wait until these members have purged all tombstones."""
        tasks = [self.world.node(name).background.tombstone_collector for name in names]
        self.wait_until(
            lambda: not any(task.pending() for task in tasks), "Tombstones were not purged"
        )

    def list_set_aside_keys(self) -> set[bytes]:
        """Return the keys that any member has set aside."""
        views = (host.drive.view() for host in self.world.hosts.values())
        return {file.key for view in views for _, file in set_aside.walk_files(view)}

    def read_problems(self, machine: int) -> dict[str, Any]:
        """Return a node's problems by code."""
        response = self.send(machine, request_bytes(b"GET", b"/v1/problems", []))
        return {problem["code"]: problem for problem in json.loads(response.body)["problems"]}

    def set_fault(self, unit: str, fault: str) -> None:
        """Let a host report a fault of a disk, or none. A host itself has no such state."""
        if not is_first(unit):
            disks = self.world.disks[host_of(unit)]
            disks.entries = tuple(
                replace(disk, fault=fault) if disk.index == process_index_of(unit) else disk
                for disk in disks.entries
            )
