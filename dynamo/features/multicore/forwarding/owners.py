"""Finds the local process that owns a request's file."""

from urllib.parse import unquote_to_bytes

import attrs

from dynamo.http.request_head import RequestHead
from dynamo.kernel.hosts import host_of
from dynamo.kernel.interfaces import ClusterView
from dynamo.kernel.model.bucket import Bucket
from dynamo.kernel.storage.bucket_table import BucketTable

METHODS = frozenset((b"GET", b"HEAD", b"PUT", b"DELETE"))
_BUCKETS_PREFIX = b"/v1/buckets/"


@attrs.define(eq=False)
class OwnerFinder:
    """Extracts the bucket and key from a request on a best-effort basis, before routing."""

    view: ClusterView
    buckets: BucketTable
    default_copies: int

    def find(self, head: RequestHead, is_s3: bool) -> tuple[str, tuple[str, ...]] | None:
        """Return the process of this host that owns the file, and all owners of the file.

        Return None if there is no such process, or if the request is not about one file.
        """
        if head.method not in METHODS:
            return None
        bucket, key = self._parse_s3_path(head) if is_s3 else self._parse_api_path(head)
        ring = self.view.ring
        local_name = self.view.name
        if bucket is None or not key or not ring.members:
            return None
        partition = ring.partition(bucket.bucket_id, unquote_to_bytes(key) if b"%" in key else key)
        owners = ring.owners(partition, bucket.properties.n or self.default_copies)
        if local_name in owners:
            return local_name, owners
        host = host_of(local_name)
        for owner in owners:
            if host_of(owner) == host:
                return owner, owners
        return None

    def needs_all_processes(self, head: RequestHead, is_s3: bool) -> bool:
        """Return True for bucket and listing requests on a single host, which need every
        process."""
        return len(self.view.ring.hosts) == 1 and (
            is_s3 or head.path.startswith(_BUCKETS_PREFIX[:-1])
        )

    def _parse_api_path(self, head: RequestHead) -> tuple[Bucket | None, bytes]:
        if not head.path.startswith(_BUCKETS_PREFIX):
            return None, b""
        name, _, key = head.path[len(_BUCKETS_PREFIX) :].partition(b"/objects/")
        return self._find_bucket(name), key

    def _parse_s3_path(self, head: RequestHead) -> tuple[Bucket | None, bytes]:
        name, _, key = head.path[1:].partition(b"/")
        bucket = self._find_bucket(name)
        if bucket is None:
            subdomain = head.fields.get(b"host", b"").partition(b".")[0]
            return self._find_bucket(subdomain), head.path[1:]
        return bucket, key

    def _find_bucket(self, name: bytes) -> Bucket | None:
        unquoted_name = unquote_to_bytes(name) if b"%" in name else name
        return self.buckets.states.get(unquoted_name.decode(errors="replace"))
