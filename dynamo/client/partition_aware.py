"""Sends each request for a file to one of its owners, which saves a hop (Dynamo §6.4).

The node still coordinates the request, and any node can, so an outdated ring is harmless. An
advertised address is not: from the client's network it may lead nowhere, or to another cluster.
It therefore gets requests only after it has accepted the key and reported the same cluster id.
"""

import re
from math import inf
from urllib.parse import unquote, unquote_to_bytes, urlsplit

from ..api.partitions import partition_of
from ..api.ring import BucketRingJson, get_bucket_ring
from ..common.bounds import BoundedMap
from .balanced_client import BalancedClient
from .balanced_nodes import BalancedNodeList
from .calls import Answer, url_of
from .failure import Failure
from .login import Login
from .network_errors import ErrorAdvice, NetworkError
from .node_client import PROBE_TIMEOUT_S, Timing, read_all
from .node_list import is_loopback, node_url

REFRESH_S = 10.0
"""How long a bucket's ring, or the lack of one, is cached. The paper uses the same interval."""

SOURCES_MAX = 3
"""The number of addresses that one refresh tries."""

VERIFY_TIMEOUT_S = 1.0
"""The timeout for verifying an advertised address."""

VERIFY_PAUSE_FACTOR = 50
"""After a failed verification, the next one waits so many times its duration. A firewall that drops
packets thus takes 2 % of the client's time, however many nodes it hides."""

BUCKETS_MAX = 1000

_FILE_PATH = re.compile(r"/v1/buckets/([^/]+)/(?:objects|uploads|parts|copy)/(.+)")


def _list_owners(ring: BucketRingJson, key: bytes) -> list[str]:
    """Return the addresses of the healthy owners of a key, in order of preference."""
    if not ring.owners:
        return []
    row = ring.owners[partition_of(bytes.fromhex(ring.bucket_id), key, len(ring.owners))]
    return [address for index in row[: ring.n] if (address := ring.addresses[index])]


class PartitionAwareClient(BalancedClient):
    """Prefers the owners of a file to the given addresses, which remain the fallback."""

    def __init__(
        self,
        nodes: BalancedNodeList,
        timing: Timing,
        login: Login,
        *,
        timeout_s: float | None,
        advice: ErrorAdvice,
    ) -> None:
        self._configured_urls = nodes.failover_urls(set())
        hosts = {urlsplit(url).hostname or "" for url in self._configured_urls}
        if len(hosts) == 1:  # The nodes may have the certificate of their load balancer.
            [nodes.cluster_host] = hosts
        super().__init__(nodes, timing, login, timeout_s=timeout_s, advice=advice)
        self._scheme = (
            "https" if any(url.startswith("https:") for url in self._configured_urls) else "http"
        )
        self._is_local = any(map(is_loopback, hosts))
        self._rings = BoundedMap[str, tuple[BucketRingJson | None, float]](BUCKETS_MAX)
        """The ring and its expiry time, by the bucket's name. Its addresses are URLs."""
        self._latest_ring: BucketRingJson | None = None
        """The last ring received. All rings of one version share its table of owners."""
        self._cluster_ids: dict[str, str] = {}
        """The cluster to which each verified address leads."""
        self._verify_after = -inf

    def fail_over(
        self, node: str, reason: str = "dropped the connection", *, is_restarting: bool = False
    ) -> None:
        self._cluster_ids.pop(node, None)
        super().fail_over(node, reason, is_restarting=is_restarting)

    def _find_owners(self, path: str) -> list[str]:
        match = _FILE_PATH.fullmatch(path)
        if match is None or (ring := self._find_ring(bucket := unquote(match[1]))) is None:
            return []
        owners = _list_owners(ring, unquote_to_bytes(match[2]))
        return [url for url in owners if self._verify_address(url, bucket, ring.cluster_id)]

    def _find_ring(self, bucket: str) -> BucketRingJson | None:
        """Return a bucket's ring. While one thread refreshes it, the others use the old one."""
        now = self.timing.now()
        with self._lock:
            ring, expires_at = self._rings.touch(bucket) or (None, -inf)
            if now < expires_at:
                return ring
            if now < expires_at + REFRESH_S:  # An older ring may list addresses of former members.
                self._rings[bucket] = ring, now + REFRESH_S
        ring = self._refresh_ring(bucket)
        with self._lock:
            self._rings[bucket] = ring, self.timing.now() + REFRESH_S
        return ring

    def _refresh_ring(self, bucket: str) -> BucketRingJson | None:
        """Fetch a bucket's ring from a given address or, failing that, from a verified one."""
        cluster_ids = self._cluster_ids.copy()
        for url in sorted([*self._configured_urls, *cluster_ids], key=self.nodes.is_avoided)[
            :SOURCES_MAX
        ]:
            ring = self._fetch_ring(url, bucket, PROBE_TIMEOUT_S)
            if ring is not None and (
                url in self._configured_urls or ring.cluster_id == cluster_ids[url]
            ):
                ring.addresses = [self._make_url(address) for address in ring.addresses]
                for stale_url in cluster_ids.keys() - set(ring.addresses):
                    self._cluster_ids.pop(stale_url, None)
                    self._pools.disconnect(stale_url)
                self._latest_ring = ring
                return ring
        return None

    def _verify_address(self, url: str, bucket: str, cluster_id: str) -> bool:
        """Return True if an advertised address is known to lead to the cluster."""
        if url in self._configured_urls or self._cluster_ids.get(url) == cluster_id:
            return True
        started_at = self.timing.now()
        if started_at < self._verify_after or self.nodes.is_avoided(url):
            return False
        ring = self._fetch_ring(url, bucket, VERIFY_TIMEOUT_S)
        now = self.timing.now()
        if ring is None or ring.cluster_id != cluster_id:
            self.fail_over(url)
            pause_s = VERIFY_PAUSE_FACTOR * min(now - started_at, PROBE_TIMEOUT_S)
            self._verify_after = max(self._verify_after, now + pause_s)
            return False
        self._cluster_ids[url] = cluster_id
        self.nodes.mark_healthy(url)
        return True

    def _fetch_ring(self, url: str, bucket: str, timeout_s: float) -> BucketRingJson | None:
        """Request a ring once. Return None for any error."""
        latest_ring = self._latest_ring
        call = get_bucket_ring(bucket, {"known": latest_ring.version} if latest_ring else {})
        target = url_of(call)
        headers = self._auth_header(url, target)
        timeout_s = min(timeout_s, self._read_timeout_s)
        try:
            response = read_all(self._pools.send(url, "GET", target, headers, None, timeout_s))
            ring = Answer(call, response).value
        except NetworkError:
            self.fail_over(url)
            return None
        except Failure:
            return None
        self._responded_at[url] = self.timing.now()
        if latest_ring is not None and latest_ring.version == ring.version:
            ring.owners = latest_ring.owners
        return ring

    def _make_url(self, address: str | None) -> str | None:
        """Return the URL for an advertised address, or None if it cannot lead to the node."""
        if address is None:
            return None
        try:
            url = node_url(f"{self._scheme}://{address}")
        except Failure:
            return None
        return url if self._is_local or not is_loopback(urlsplit(url).hostname or "") else None
