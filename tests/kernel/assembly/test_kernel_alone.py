"""The kernel and the REST API are a complete store, without any feature.

The story runs in a process of its own, which loads nothing else. Its nodes gossip and speak HTTP
over the simulator's network.
"""

import json
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path
from random import Random
from typing import Any

import pytest

from dynamo.kernel.assembly.environment import Environment
from dynamo.kernel.assembly.kernel import Kernel
from sim.clients.http_client import HttpClient, Response, request_bytes
from sim.clients.requests import post_fields, post_multipart
from sim.world.disk import SimulatedDrive
from sim.world.network import Network
from sim.world.reactor import Reactor, ThreadScheduler
from sim.world.schedule import VirtualTimeScheduler, WallClock
from sim.world.trace import TraceRecorder
from tests.kernel.assembly.small_store import API_PORT, start_node

IPS = {f"n{number}": f"10.0.0.{number}" for number in range(1, 5)}
ABOVE_REST = ("features", "node", "ops", "config", "client", "process", "cli")
LARGE = Random(0).randbytes(200_000)
"""A body that is stored in chunks."""


class SmallCluster:
    """Four nodes, so that a fallback can keep the copies of one that is dead."""

    def __init__(self) -> None:
        self.schedule = VirtualTimeScheduler()
        self._network = Network(
            self.schedule, Random(1), TraceRecorder(self.schedule.seconds, None, on=False)
        )
        self._machines = {name: self._network.add_machine(name, ip) for name, ip in IPS.items()}
        self._drives = {
            n: SimulatedDrive(ThreadScheduler(m), Random(n)) for n, m in self._machines.items()
        }
        self._client = Reactor(self._network.add_machine("client", "10.0.1.1"))
        self.kernels: dict[str, Kernel] = {}

    def start(self, name: str) -> None:
        self._network.power_on(self._machines[name])
        rng = Random(f"{name} {self.schedule.now}")
        env = Environment(
            reactor=Reactor(self._machines[name]),
            rng=rng,
            random_bytes=rng.randbytes,
            wall_clock=WallClock(self.schedule),
            open_disk=self._drives[name].open,
        )
        self.kernels[name] = start_node(name, IPS[name], IPS["n1"], env)
        # Only hinted handoff shall bring a node what it has missed.
        self.kernels[name].background.runner.pause("antientropy")

    def cut_power(self, name: str) -> None:
        machine = self._machines[name]
        machine.up = False
        self._drives[name].crash()
        self.kernels.pop(name).env.reactor.end()
        machine.end_process()

    def until(self, is_done: Callable[[], bool], what: str) -> None:
        end = self.schedule.now + 120
        while not is_done():
            assert self.schedule.now < end, f"not in time: {what}"
            self.schedule.run_until(self.schedule.now + 0.05)

    def ask(self, at: str, request: bytes, status: int = 200) -> bytes:
        got: list[Response] = []
        HttpClient(self._client).send((IPS[at], API_PORT), request, timeout_s=30).addCallback(
            got.append
        )
        self.until(lambda: bool(got), "an answer")
        assert got[0].status == status, got[0]
        return got[0].body

    def statuses(self, at: str) -> Any:
        return json.loads(self.ask(at, request_bytes(b"GET", b"/status/", [])))

    def read(self, at: str, name: str) -> bytes:
        found = json.loads(self.ask(at, post_fields(b"/read/file/", bucket="b", name=name)))
        return self.ask(at, request_bytes(b"GET", found["url"].encode(), []))

    def sizes_on(self, node: str, name: str) -> list[int]:
        """Return the sizes of a file's versions on the disk of one node."""
        storage = self.kernels[node].storage
        record = storage.records.read(storage.buckets.get("b").bucket_id, name.encode())
        return [version.size for version in record.siblings()]

    def hints_for(self, name: str) -> int:
        return sum(k.storage.records.hints.counts.get(name, 0) for k in self.kernels.values())

    def is_steady(self) -> bool:
        views = [kernel.cluster.view for kernel in self.kernels.values()]
        return all(
            view.joined and view.layout.stage == "steady" and len(view.ring.members) == len(IPS)
            for view in views
        )


def live_through_a_death_and_a_return() -> None:
    cluster = SmallCluster()
    for name in IPS:
        cluster.start(name)
    cluster.until(cluster.is_steady, "the cluster has formed")
    cluster.ask("n1", post_fields(b"/create/bucket/", name="b"))
    view, bucket = (
        cluster.kernels["n1"].cluster.view,
        cluster.kernels["n1"].storage.buckets.get("b"),
    )
    changed, deleted, new, *_ = (
        name
        for name in map(str, range(20))
        if "n4" in view.ring.ranking(view.ring.partition(bucket.bucket_id, name.encode()))[:3]
    )
    for name in (changed, deleted):
        cluster.ask("n4", post_multipart(b"/create/file/", b"old", bucket="b", name=name))
    assert cluster.read("n2", changed) == b"old"
    assert cluster.sizes_on("n4", changed) == cluster.sizes_on("n4", deleted) == [3]

    cluster.cut_power("n4")
    down = {"n1": "Live", "n2": "Live", "n3": "Live", "n4": "Down"}
    cluster.until(lambda: all(cluster.statuses(n) == down for n in cluster.kernels), "n4 is dead")
    cluster.ask("n1", post_multipart(b"/update/file/", b"newer", bucket="b", name=changed))
    cluster.ask("n2", post_fields(b"/delete/file/", bucket="b", name=deleted))
    cluster.ask("n3", post_multipart(b"/create/file/", LARGE, bucket="b", name=new))
    assert (cluster.read("n3", changed), cluster.read("n1", new)) == (b"newer", LARGE)
    cluster.ask("n1", post_fields(b"/read/file/", bucket="b", name=deleted), 404)
    assert cluster.hints_for("n4") == 3

    cluster.start("n4")
    assert cluster.sizes_on("n4", changed) == [3]
    cluster.until(lambda: cluster.hints_for("n4") == 0, "the hints are delivered")
    held = [cluster.sizes_on("n4", name) for name in (changed, deleted, new)]
    assert held == [[5], [], [len(LARGE)]]
    cluster.until(cluster.is_steady, "n4 serves")
    assert set(cluster.statuses("n1").values()) == {"Live"}
    assert cluster.read("n4", new) == LARGE
    cluster.ask("n4", post_fields(b"/delete/bucket/", name="b"))


@pytest.mark.long
def test_form_api_survives_node_failure_and_recovery_without_features() -> None:
    root = Path(__file__).parents[3]
    done = subprocess.run(
        [sys.executable, "-m", __name__], cwd=root, capture_output=True, text=True, check=False
    )
    assert (done.returncode, done.stderr) == (0, "")
    loaded = done.stdout.split()
    assert "dynamo.kernel.repair.hinted_handoff" in loaded
    assert [name for name in loaded if name.split(".")[1] in ABOVE_REST] == []


if __name__ == "__main__":
    live_through_a_death_and_a_return()
    print(*(name for name in sys.modules if name.startswith("dynamo.")))
