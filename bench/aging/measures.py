"""Measures the costs of a cluster, whatever its history."""

import re
import statistics
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field

from bench.aging.cluster import AgingCluster
from bench.harness.nodes import MIB, wait_for_ring

ROUNDS = 15
"""Repetitions of each request. The median counts, which excludes most background work."""

SETTLE_S = 0.02
"""Time after a response in which the other replicas finish."""

IDLE_S = 30
"""The interval of the gossip protocol's state exchanges, which are much of the idle traffic."""


def change_key(cluster: AgingCluster) -> None:
    cluster.admin("POST", "/v1/keys", {"id": (key_id := f"key-{time.monotonic_ns()}")})
    cluster.admin("DELETE", f"/v1/keys/{key_id}")


def remove_new_version(cluster: AgingCluster) -> None:
    cluster.s3("PUT", "/versioned/state", b"content")
    listing = cluster.s3("GET", "/versioned?max-keys=1&versions=").decode()
    version_id = re.findall("<VersionId>(.*?)</VersionId>", listing)[0]
    cluster.s3("DELETE", f"/versioned/state?versionId={version_id}")


def abort_upload(cluster: AgingCluster) -> None:
    cluster.s3("DELETE", f"/plain/files/0?uploadId={cluster.begin_upload('files/0')}")


REQUESTS: dict[str, Callable[[AgingCluster], object]] = {
    "GET": lambda cluster: cluster.s3("GET", "/plain/files/0"),
    "PUT": lambda cluster: cluster.s3("PUT", "/plain/files/0", b"content"),
    "list all files": lambda cluster: cluster.s3("GET", "/plain?list-type=2"),
    "versioned GET": lambda cluster: cluster.s3("GET", "/versioned/state"),
    "versioned listing": lambda cluster: cluster.s3("GET", "/versioned?list-type=2"),
    "add, list and delete a version": remove_new_version,
    "versioned PUT": lambda cluster: cluster.s3("PUT", "/versioned/state", b"content"),
    "lock and unlock": AgingCluster.take_lock,
    "list uploads": lambda cluster: cluster.s3("GET", "/plain?uploads="),
    "start and abort an upload": abort_upload,
    "list buckets": lambda cluster: cluster.s3("GET", "/"),
    "create and delete a key": change_key,
    "latest audit entries": lambda cluster: cluster.admin("GET", "/v1/audit?limit=20"),
}


@dataclass
class Survey:
    """The costs of one cluster, by name and unit."""

    cluster: AgingCluster
    costs: dict[str, float] = field(default_factory=dict)
    turns_s: dict[str, float] = field(default_factory=dict)
    """The longest turn of an event loop during each measure."""

    def measure_upgrade(self) -> None:
        """Start the stopped nodes, and let them finish what they do only once."""
        self.cluster.take_longest_turn_s()
        self.cluster.start()
        self.costs["first start, CPU ms"] = self.cluster.cpu_s() * 1000
        self._wait_until_quiet()
        self.costs["longest block in the first start, CPU ms"] = (
            self.cluster.take_longest_turn_s() * 1000
        )

    def measure_operation(self) -> None:
        """Restart the nodes, and measure everything else."""
        self.cluster.stop()
        self.cluster.take_longest_turn_s()
        for name, unit, cost in self._list_costs():
            self.costs[f"{name}, {unit}"] = cost
            self.turns_s[name] = self.cluster.take_longest_turn_s()
        self.costs["longest block, CPU ms"] = max(self.turns_s.values()) * 1000

    def _list_costs(self) -> Iterator[tuple[str, str, float]]:
        cluster = self.cluster
        cluster.start()
        yield "start", "CPU ms", cluster.cpu_s() * 1000
        self._wait_until_quiet()
        cpu_s = cluster.cpu_s()
        sent_bytes = cluster.sent_bytes()
        time.sleep(IDLE_S)
        yield "idle", "CPU ms/s", (cluster.cpu_s() - cpu_s) * 1000 / IDLE_S
        yield "idle traffic", "bytes/s", (cluster.sent_bytes() - sent_bytes) / IDLE_S
        yield "memory", "MiB", max(node.memory()["RssAnon"] for node in cluster.nodes) / MIB
        for name, request in REQUESTS.items():
            yield name, "CPU ms", statistics.median(self._time(request) for _ in range(ROUNDS))
        yield "`status`", "CPU ms", self._time_command("status")
        yield "first backup", "CPU ms", self._time_command("backup", "make", "backup")
        yield "next backup", "CPU ms", self._time_command("backup", "make", "backup")
        cpu_s = cluster.cpu_s()
        cluster.add_node()
        cluster.wait_until_ready()
        wait_for_ring(cluster.nodes)
        yield "join", "CPU ms", (cluster.cpu_s() - cpu_s) * 1000

    def _time(self, request: Callable[[AgingCluster], object]) -> float:
        """Return the CPU milliseconds that the nodes need for a request."""
        before_s = self.cluster.cpu_s()
        request(self.cluster)
        time.sleep(SETTLE_S)
        return (self.cluster.cpu_s() - before_s) * 1000

    def _time_command(self, *words: str) -> float:
        """Return the CPU milliseconds that a command and the nodes need."""
        before_s = self.cluster.cpu_s()
        return (self.cluster.run_command(*words) + self.cluster.cpu_s() - before_s) * 1000

    def _wait_until_quiet(self) -> None:
        """Wait for a second in which the nodes use under 3 % of a core each, at most a minute."""
        for _ in range(60):
            before_s = self.cluster.cpu_s()
            time.sleep(1)
            if self.cluster.cpu_s() - before_s < 0.03 * len(self.cluster.nodes):
                return
