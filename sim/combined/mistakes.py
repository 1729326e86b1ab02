"""The steps of the operator's mistakes, and of the attempts to undo them."""

from collections.abc import Coroutine, Iterable
from typing import Any

import attrs
from twisted.internet.defer import Deferred, gatherResults

from sim.combined.client import FileClient, list_served
from sim.combined.durability import DurabilityChecker
from sim.combined.faults import StepRunner
from sim.combined.ledger import Ledger
from sim.world.plan import PlannedFault

KINDS = (
    *("mass_delete", "upload_again", "read_restored", "renew_disk"),
    *("upload_everywhere", "delete_used_bucket"),
)

FILE_COUNT = 4
RENEWAL_TIMEOUT_S = 15.0


@attrs.define(eq=False)
class MistakeRunner(StepRunner):
    ledger: Ledger
    client: FileClient
    checks: DurabilityChecker

    def _mass_delete(self, host: str, step: PlannedFault) -> bool:
        """Delete the oldest files."""
        return self._send_all(map(self.client.delete, self.ledger.list_changeable()[:FILE_COUNT]))

    def _upload_again(self, host: str, step: PlannedFault) -> bool:
        """Write the keys of deleted files, unless a wrong clock could let the deletes win."""
        files = [
            file
            for file in self.ledger.files
            if file.bucket.name == "plain" and file.writes[-1].state == "removed"
        ]
        return not self.checks.has_wrong_clocks and self._send_all(
            self.client.upload(host, file) for file in files[:FILE_COUNT]
        )

    def _read_restored(self, host: str, step: PlannedFault) -> bool:
        """Read the files that a restore has brought back. The operator then relies on them."""
        checks = self.checks
        for write in list(checks.purged_writes) if host in self.cluster.active_hosts() else ():
            response = self.cluster.world.schedule.wait(self.client.read(host, write))
            if write in list_served(write.file, response):
                checks.record_revival(write)
            elif response.status != 404:
                break
        return bool(checks.revived_writes)

    def _renew_disk(self, host: str, step: PlannedFault) -> bool:
        """Give a host of a healthy cluster an empty disk, and wait for its recovery."""
        cluster = self.cluster

        def is_healthy() -> bool:
            return set(cluster.world.running()) == set(cluster.layout.names()) and (
                host in cluster.active_hosts()
                and cluster.get_json(host, "/v1/redundancy").get("state") == "healthy"
            )

        if len(cluster.active_hosts()) < 3 or host in cluster.folders or not is_healthy():
            return False
        cluster.erase(host, "fault")
        if cluster.world.run_until(is_healthy, 1.5, RENEWAL_TIMEOUT_S):
            self.checks.record_recovery(host)
        return True

    def _upload_everywhere(self, host: str, step: PlannedFault) -> bool:
        """Ask for more replicas than a bucket with erasure coding has, which leaves full copies."""
        query = f"n={len(self.cluster.active_hosts())}"
        return self._send_all(
            self.client.upload(host, self.ledger.add_file(bucket), query)
            for bucket in self.ledger.buckets * 2 * FILE_COUNT
            if bucket.name == "coded"
        )

    def _delete_used_bucket(self, host: str, step: PlannedFault) -> bool:
        """Delete an empty bucket, to which a host that is cut off then writes."""
        cluster = self.cluster
        other_hosts = [name for name in cluster.active_hosts() if name != host]
        if not other_hosts or self.checks.has_wrong_clocks:
            return False
        cluster.request(other_hosts[0], "DELETE", "/v1/buckets/branch?recursive=true")
        cluster.world.run_for(step.seconds)
        node = cluster.world.hosts[host].node
        return self._send_all(
            self.client.upload(host, self.ledger.add_file(bucket))
            for bucket in self.ledger.buckets * 2
            if bucket.name == "branch" and node and not any(map(node.view.is_healthy, other_hosts))
        )

    def _send_all(self, requests: Iterable[Coroutine[Any, Any, None]]) -> bool:
        outcomes = gatherResults(list(map(Deferred.fromCoroutine, requests)))
        return bool(self.cluster.world.schedule.wait(outcomes))
