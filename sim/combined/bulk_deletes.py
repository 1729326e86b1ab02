"""Deletes lists of files, and resends each list after a later write, as a load balancer may.

A list carries no contexts. So its effect is only certain with a strict quorum whose replicas have
not changed. In all other cases its files become uncertain.
"""

from typing import Literal

import msgspec
from twisted.internet.defer import Deferred, gatherResults

from dynamo.kernel.ring.layout.layout import Layout
from sim.clients.http_client import request_bytes
from sim.combined.client import FileClient
from sim.combined.cluster import OperatedCluster
from sim.combined.durability import DurabilityChecker
from sim.combined.ledger import ClientFile, Ledger, Write
from sim.world.plan import Plan

LISTS_PER_S = 0.15
LISTED_FILES = 3


class BulkDeleteClient(FileClient):
    def __init__(
        self, cluster: OperatedCluster, ledger: Ledger, checks: DurabilityChecker, plan: Plan
    ) -> None:
        super().__init__(cluster, ledger, plan, stream="listed files")
        self._checks = checks
        self.is_active = "bulk_delete" in plan.features

    def start(self) -> None:
        """Delete lists as long as `is_active`."""
        if self.is_active:
            schedule = self._cluster.world.schedule
            schedule.callLater(self._rng.expovariate(LISTS_PER_S), self.start)
            schedule.spawn(self._delete_and_resend())

    async def _delete_and_resend(self) -> None:
        self.pending_count += 1
        layout = self._cluster.layout
        host = self._cluster.pick_host()
        is_member = host in self._cluster.active_hosts()
        bucket = self._rng.choice(self._ledger.list_open_buckets())
        files = [self._ledger.add_file(bucket) for _ in range(LISTED_FILES)]
        writes = await gatherResults([Deferred.fromCoroutine(self._write(host, f)) for f in files])
        is_stored = is_member and all(write.state == "stored" for write in writes)
        if is_stored and await self.delete_list(host, layout, writes, "removed"):
            later_write = await self._write(host, files[0])
            await self.delete_list(host, layout, [later_write, *writes[1:]], "stored")
        self.pending_count -= 1

    async def _write(self, host: str, file: ClientFile) -> Write:
        await self.upload(host, file)
        file.is_changeable = False
        file.has_marker = file.bucket.is_versioned
        return file.writes[-1]

    async def delete_list(
        self, host: str, layout: Layout, writes: list[Write], outcome: Literal["stored", "removed"]
    ) -> bool:
        """Return True if all files are deleted. `outcome` is what becomes of a stored write."""
        bucket = writes[0].file.bucket
        keys = [write.file.key for write in writes]
        affected = [write for write in writes if write.state == "stored" and not write.version_id]
        for write in affected:
            write.state = "uncertain"
        path = f"/v1/buckets/{bucket.name}/objects"
        headers = [(b"Idempotency-Key", f"balancer-{keys[0]}".encode())]
        body = msgspec.json.encode({"keys": keys})
        request = request_bytes(b"DELETE", path.encode(), headers, body)
        response = await self._cluster.send(host, request)
        status = response.failed or response.status
        self.response_counts[f"bulk delete {status}"] += 1
        self._cluster.world.trace.add("client", f"{host} DELETE {path} {keys}: {status}")
        deleted_keys = msgspec.json.decode(response.body)["deleted"] if status == 200 else []
        is_certain = bucket.is_strict and not bucket.is_versioned and self._cluster.layout == layout
        for write in affected if is_certain else ():
            if write.file.key not in deleted_keys:
                continue
            if excuse := self._checks.find_replica_excuse(write.file):
                self._checks.judge("I3", False, excuse, write, "has an unknown outcome")
            else:
                write.state = outcome
        return deleted_keys == keys
