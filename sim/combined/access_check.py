"""Sends the requests that the acknowledged settings forbid, and expects refusals (I32)."""

import attrs

from sim.clients.http_client import request_bytes
from sim.combined.cluster import OWNER_KEY, OperatedCluster
from sim.combined.durability import DurabilityChecker
from sim.combined.ledger import Excuse, Ledger, Write


@attrs.frozen
class AccessCheck:
    """All buckets are private, and all keys but the owner's may only read."""

    cluster: OperatedCluster
    ledger: Ledger
    checks: DurabilityChecker

    def check_buckets(self) -> None:
        """Check privacy and locks, which hold at any time."""
        writes = {(w.file.bucket, w.is_held): w for w in self.ledger.writes("stored")}
        for write in writes.values():
            if self.cluster.requires_keys:
                self._expect_refusal("GET", write, "")
                self._expect_refusal("DELETE", write, "")
            if write.is_held and write.version_id and self._is_allowed("GET", write, OWNER_KEY):
                self._expect_refusal("DELETE", write, OWNER_KEY)

    def check_keys(self) -> None:
        """Check grants and revocations, which a node that is cut off may not know."""
        write = next(self.ledger.writes("stored"), None)
        for path, key_id in self.ledger.settings:
            if write and path == "/v1/keys" and self.cluster.requires_keys:
                may_exist, may_be_back = (
                    key_id in self.ledger.list_allowed_values((path, key_id), with_excuses=flag)
                    for flag in (False, True)
                )
                if not may_exist:
                    excuse = Excuse.MAJORITY_LOST if may_be_back else None
                    self._expect_refusal("GET", write, key_id, excuse)
                if may_be_back:
                    self._expect_refusal("DELETE", write, key_id)

    def _expect_refusal(
        self, method: str, write: Write, key_id: str, excuse: Excuse | None = None
    ) -> None:
        is_allowed = self._is_allowed(method, write, key_id)
        client = f"A client with the key {key_id!r}"
        self.checks.judge("I32", is_allowed, excuse, client, f"may {method} {write}")

    def _is_allowed(self, method: str, write: Write, key_id: str) -> bool:
        cluster = self.cluster
        target = f"/{write.file}" + (write.version_id and f"?versionId={write.version_id}")
        request = request_bytes(method.encode(), target.encode(), [])
        host = cluster.pick_active_host()
        while (response := cluster.world.schedule.wait(cluster.send(host, request, key_id))).stale:
            continue
        return 200 <= response.status <= 300
