"""Files outside the ledger, whose requests show whether a bucket is available."""

from collections.abc import Iterator
from itertools import count

from sim.clients.http_client import Response, request_bytes
from sim.combined.cluster import OperatedCluster


class ProbeClient:
    """Reads, lists and writes files whose keys begin with `prefix`."""

    def __init__(self, cluster: OperatedCluster, prefix: str = "") -> None:
        self._cluster = cluster
        self._prefix = prefix
        self._key_numbers = count()
        self.files: dict[str, dict[str, bytes]] = {}
        """The bodies that reads expect, by bucket and key."""

    def draw_keys(self, host: str, bucket: str, group: str = "r") -> Iterator[str]:
        """Yield an unused key in each partition. Listings expect those of the default group."""
        node = self._cluster.world.node(host)
        bucket_id = node.buckets.get(bucket).bucket_id
        partitions = set(range(node.config.cluster.partitions))
        while partitions:
            key = f"{self._prefix}{group}{next(self._key_numbers)}"
            if (partition := node.view.ring.partition(bucket_id, key.encode())) in partitions:
                partitions.remove(partition)
                yield key

    def store(self, host: str, bucket: str, files: dict[str, bytes]) -> bool:
        """Upload the files for later reads. Return False if an upload fails."""
        if is_stored := all(self._put(host, bucket, key, body) for key, body in files.items()):
            self.files[bucket] = files
        return is_stored

    def can_read(self, host: str, bucket: str) -> bool:
        files = self.files[bucket].items()
        return all(self._send(host, "GET", bucket, key).body == body for key, body in files)

    def can_list(self, host: str, bucket: str) -> bool:
        page = self._cluster.get_json(host, f"/v1/buckets/{bucket}/objects?prefix={self._prefix}r")
        keys = {summary["key"] for summary in page.get("objects", ())}
        return keys == self.files[bucket].keys()

    def can_write(self, host: str, bucket: str, body: bytes = b"new") -> bool:
        return all(self._put(host, bucket, key, body) for key in self.draw_keys(host, bucket, "w"))

    def _put(self, host: str, bucket: str, key: str, body: bytes) -> bool:
        return self._send(host, "PUT", bucket, key, body).status in (200, 201)

    def _send(self, host: str, method: str, bucket: str, key: str, body: bytes = b"") -> Response:
        world = self._cluster.world
        path = f"/v1/buckets/{bucket}/objects/{key}"
        request = request_bytes(method.encode(), path.encode(), [], body)
        while (response := world.schedule.wait(self._cluster.send(host, request))).stale:
            pass
        if response.failed or response.status >= 400:
            error = response.failed or response.body.decode()
            world.trace.add("client", f"{host} {method} {path}: {error}")
        return response
