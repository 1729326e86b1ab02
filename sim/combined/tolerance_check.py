"""Injects as many failures as the status tolerates, and expects requests to succeed (I33).

It is the last check of a run, and has its own random numbers, so it affects no other.
"""

from collections.abc import Collection
from random import Random

from dynamo.kernel.hosts import host_of
from dynamo.ops.problems.examiner import CHECK_INTERVAL_S
from sim.combined.cluster import OperatedCluster
from sim.combined.durability import DurabilityChecker
from sim.combined.ledger import Ledger
from sim.combined.plan import CHUNK_BYTES
from sim.combined.probes import ProbeClient

WEAKNESSES = ("none", "full_disk", "shared_device")
"""What may be wrong with members that are up when the status is read."""

REPLICATION_S = 1.0
DETECTION_S = 30.0


class ToleranceCheck:
    def __init__(self, cluster: OperatedCluster, ledger: Ledger, checks: DurabilityChecker) -> None:
        self._cluster = cluster
        self._world = cluster.world
        self._ledger = ledger
        self._checks = checks
        self._rng = Random(f"{cluster.world.seed}:tolerance")
        self._probes = ProbeClient(cluster, "probes/")

    def run(self) -> None:
        hosts = self._cluster.active_hosts()
        if len(hosts) < 3:
            return
        coordinator, *victims = self._rng.sample(hosts, len(hosts))
        bucket = self._rng.choice(self._ledger.buckets).name
        if self._read_tolerance(coordinator) < 1:
            return
        weakness = self._rng.choice(WEAKNESSES)
        domains = self._add_weakness(weakness, victims)
        tolerance = self._read_tolerance(coordinator)
        if tolerance < 1:
            return
        status = self._cluster.request(coordinator, "GET", f"/v1/buckets/{bucket}").status
        if status == 404:
            return  # The bucket was deleted.
        claim = f"{coordinator} tolerates {tolerance} failures (weakness: {weakness})"
        if status != 200 or not self._store_probes(coordinator, bucket):
            self._checks.record_check("I33", f"{claim}, but {bucket!r} already takes no files.")
            return
        failed_hosts = [host for domain in domains[:tolerance] for host in domain]
        self._fail_hosts(failed_hosts)
        successes = {
            "reads": self._probes.can_read(coordinator, bucket),
            "listings": self._probes.can_list(coordinator, bucket),
            "writes": self._probes.can_write(coordinator, bucket, self._draw_body()),
        }
        failures = " and ".join(kind for kind, is_success in successes.items() if not is_success)
        violation = f"{claim}, but {failures} fail in {bucket!r} without {failed_hosts}."
        self._checks.record_check("I33", violation if failures else "")

    def _read_tolerance(self, host: str) -> int:
        tolerance = self._cluster.get_json(host, "/v1/problems").get("tolerance")
        return int(tolerance["availability"]) if tolerance else -1

    def _store_probes(self, host: str, bucket: str) -> bool:
        files = {key: self._draw_body() for key in self._probes.draw_keys(host, bucket)}
        is_stored = self._probes.store(host, bucket, files)
        self._world.run_for(REPLICATION_S)
        return is_stored

    def _draw_body(self) -> bytes:
        return self._rng.randbytes(CHUNK_BYTES + 1)

    def _add_weakness(self, weakness: str, hosts: list[str]) -> list[list[str]]:
        """Return the hosts in groups that fail together, the most harmful first."""
        drives = self._cluster.drives
        domains = [[host] for host in hosts]
        self._world.trace.add("fault", f"the weakness {weakness} among {', '.join(hosts)}")
        if weakness == "none":
            return domains
        if weakness == "full_disk":
            drives[hosts[-1]].full = True
        else:
            drives[hosts[1]].device = drives[hosts[0]].device
            domains[:2] = [hosts[:2]]
        self._world.run_for(CHECK_INTERVAL_S)
        return domains

    def _fail_hosts(self, hosts: Collection[str]) -> None:
        """Kill the hosts, and wait until no other member relies on them."""
        world = self._world
        names = [name for name in world.running() if host_of(name) in hosts]
        self._cluster.powered_off.update(hosts)
        for name in names:
            self._cluster.kill(name)

        def is_noticed() -> bool:
            views = (world.node(name).view for name in world.running())
            return not any(view.is_healthy(name) for view in views for name in names)

        world.run_until(is_noticed, 0.5, DETECTION_S)
