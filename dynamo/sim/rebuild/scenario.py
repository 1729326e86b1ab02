"""Checks that automatic rebuilds and returns lose and resurrect no file.

A node or disk fails, while clocks jump, disks fill up or the whole cluster restarts. It returns
before, during or after its rebuild. The cluster must then become whole without an operator.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import suppress
from random import Random

from dynamo.kernel.hosts import host_of, is_first
from dynamo.sim.clients import requests
from dynamo.sim.clients.erasure_coding import CHUNK_BYTES
from dynamo.sim.rebuild.cluster import REBUILD_AFTER_S, RebuildScenarioCluster
from dynamo.sim.scenario_runner import ScenarioFailure

BUCKETS = {"siblings": {}, "latest": {"conflicts": "latest", "quorum": "strict"}, "coded": {}}
WATCHED_READS = 6


class RebuildScenario:
    def __init__(self, seed: int) -> None:
        self.rng = Random(f"{seed}:rebuild")
        self.events: list[str] = []
        size = self.rng.choice((4, 4, 4, 5, 5, 6))
        self.cluster = RebuildScenarioCluster(seed, size, with_disks=self.rng.choice((0, 0, 1)))
        self._hosts = [f"n{number}" for number in range(1, size + 1)]
        self._files: dict[str, bytes] = {}
        self._deleted: list[str] = []
        self._isolated_writes: dict[str, bytes] = {}
        """Writes with w=1 on a node that was cut off. Each must be served after its return."""

    def run(self) -> None:
        """Run the scenario. Raise `ScenarioFailure` on a violation."""
        cluster = self.cluster
        for bucket, properties in BUCKETS.items():
            cluster.create_bucket(1, bucket, **properties)
        if self._draw_event("erasure coding", 0.4):
            cluster.send(1, requests.put_erasure_code("coded", {"code": "2+1", "after_s": "0"}))
        self._write_files(self._hosts)
        outages: dict[str, Callable[[], None]] = {
            "a node fails": lambda: self._fail(self.rng.choice(self._hosts)),
            "a node is cut off": self._cut_off_one,
            "two nodes are cut off": self._cut_off_two,
        }
        if disks := [name for name in cluster.world.names if not is_first(name)]:
            outages["a disk fails"] = lambda: self._fail(self.rng.choice(disks))
        event = self.rng.choice(list(outages))
        self.events.append(event)
        outages[event]()
        self._probe_deleted_files()
        cluster.await_ring(cluster.world.names)
        self._check_files()

    # Outages.

    def _fail(self, unit: str) -> None:
        self.cluster.fail(unit, has_power=not self._draw_event("power cut"))
        self._keep_down(unit)
        self.cluster.revive(unit)

    def _cut_off_one(self) -> None:
        cluster = self.cluster
        host = self.rng.choice(self._hosts)
        links = cluster.cut_off([host])
        cluster.world.run_for(self.rng.uniform(0, 10))
        self._write_files([host], self._isolated_writes, ["siblings"], w="1")
        self._keep_down(host)
        cluster.reconnect(links)

    def _cut_off_two(self) -> None:
        """Both sides acknowledge writes, and all of them must be served afterwards."""
        cluster = self.cluster
        minority = self.rng.sample(self._hosts, 2)
        links = cluster.cut_off(minority)
        cluster.world.run_for(self.rng.uniform(10, 20))
        self._write_files(self._hosts, buckets=["siblings"] * 3)
        self._inject_extra_fault(minority)
        cluster.world.run_for(2.5 * REBUILD_AFTER_S)
        if cluster.layout.evicted:
            raise ScenarioFailure("A side of a network partition was evicted.")
        cluster.reconnect(links)
        cluster.await_ring(cluster.world.names)
        nodes = [cluster.world.node(name) for name in cluster.world.names]
        cluster.wait_until(
            lambda: not any(node.records.hints.counts for node in nodes), "Hints stayed"
        )

    def _keep_down(self, unit: str) -> None:
        """Keep a unit down until a random stage of its rebuild."""
        cluster = self.cluster
        other_hosts = [host for host in self._hosts if host != unit]
        cluster.world.run_for(self.rng.uniform(0, REBUILD_AFTER_S))
        self._change_files(other_hosts)
        stage = self.rng.choice(("early", "meanwhile", "meanwhile", "late", "late", "late"))
        self.events.append(f"returns {stage}")
        if stage != "early":
            schedule = cluster.world.schedule
            deadline = schedule.now + 8 * REBUILD_AFTER_S
            while not cluster.layout.evicted and schedule.now < deadline:
                cluster.world.run_for(0.1)
            if not cluster.layout.evicted:
                raise ScenarioFailure(
                    f"{unit} was not evicted: {self._describe_problems(other_hosts[0])}"
                )
            cluster.world.run_for(self.rng.expovariate(1.0))
        self._inject_extra_fault([unit])
        if stage == "late":
            cluster.await_ring(cluster.members_except(unit))
            self._change_files(other_hosts)
            # A node that starts with a wrong clock may date a tombstone ahead, which then stays.
            if not {"a clock jumps", "the cluster restarts"}.issubset(self.events):
                cluster.await_members_purged(cluster.members_except(unit))
            self._check_files(other_hosts)

    def _inject_extra_fault(self, absent_units: Sequence[str]) -> None:
        """Add a fault that ends by itself."""
        world = self.cluster.world
        members = self.cluster.members_except(*absent_units)
        name = self.rng.choice(members)
        if self._draw_event("a clock jumps", 0.3):
            clocks = [
                world.hosts[member].wall_clock for member in world.processes_of(host_of(name))
            ]
            seconds = self.rng.choice((-86400, -600, 600, 86400))
            for clock in clocks:
                clock.jump(seconds)
                world.schedule.callLater(20.0, clock.synchronize)
        if self._draw_event("a disk is full", 0.3):
            drive = world.hosts[name].drive
            drive.full = True
            world.run_for(self.rng.uniform(0, 15))
            drive.full = False
        if self._draw_event("the cluster restarts", 0.3):
            for member in members:
                world.cut_power(member)
            for member in self.rng.sample(members, len(members)):
                world.start(member)
                world.run_for(self.rng.choice((0.0, 0.5, 4.0)) * self.rng.random())

    # Requests. One that fails leaves its file in an unknown state, which is not checked.

    def _write_files(
        self,
        hosts: Sequence[str],
        files: dict[str, bytes] | None = None,
        buckets: Sequence[str] = tuple(BUCKETS),
        **options: str,
    ) -> None:
        for bucket in [*buckets] * 2:
            path = f"{bucket}/{self.rng.getrandbits(32):x}"
            body = self.rng.randbytes(self.rng.choice((10, 4 * CHUNK_BYTES)))
            with suppress(ScenarioFailure):
                self.cluster.put(self._pick_machine(hosts), path, body, **options)
                (self._files if files is None else files)[path] = body

    def _change_files(self, hosts: Sequence[str]) -> None:
        for path in self.rng.sample(sorted(self._files), len(self._files) // 3):
            del self._files[path]
            with suppress(ScenarioFailure):
                self.cluster.delete(self._pick_machine(hosts), path)
                self._deleted.append(path)
        self._write_files(hosts)

    def _probe_deleted_files(self) -> None:
        """Read deleted files through all nodes while a unit returns."""
        for path in self.rng.choices(self._deleted, k=WATCHED_READS) if self._deleted else ():
            self.cluster.world.run_for(self.rng.expovariate(0.7))
            if self.cluster.get(self._pick_machine(self._hosts), path, r="3").status in (200, 300):
                raise ScenarioFailure(f"The deleted file {path} is served.")

    def _check_files(self, hosts: Sequence[str] = ()) -> None:
        cluster = self.cluster
        expected_bodies = {**self._files, **dict.fromkeys(self._deleted)}
        if not hosts:
            expected_bodies |= self._isolated_writes
        for path, body in expected_bodies.items():
            response = cluster.get(self._pick_machine(hosts or self._hosts), path, r="3")
            if response.status != 404 if body is None else response.body != body:
                state = "deleted file" if body is None else "file"
                summary = f"{response.status} {response.body[:200]!r}"
                raise ScenarioFailure(f"The {state} {path} reads as {summary}.")

    def _describe_problems(self, host: str) -> str:
        problems = self.cluster.read_problems(self._pick_machine([host]))
        return " ".join(problem["says"] for problem in problems.values())

    def _pick_machine(self, hosts: Sequence[str]) -> int:
        return int(self.rng.choice(hosts).removeprefix("n"))

    def _draw_event(self, event: str, odds: float = 0.5) -> bool:
        if is_happening := self.rng.random() < odds:
            self.events.append(event)
        return is_happening
