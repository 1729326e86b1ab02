"""Divides the used space of this member's disk among its holders."""

from __future__ import annotations

from collections.abc import Iterator
from heapq import nlargest

import attrs

from dynamo.features.space_usage.bucket_scans import RECORD_BYTES, BucketScanner
from dynamo.kernel.assembly.kernel import Kernel
from dynamo.kernel.model.formats.versions import has_versions
from dynamo.kernel.storage.disk.disk import PREALLOCATED_BYTES
from dynamo.kernel.storage.records import set_aside
from dynamo.kernel.storage.records.bucket_sizes import BucketSize
from dynamo.ops.problems.rules.snapshot import SpaceHolder

BUCKETS_MAX = 5
"""Only this many of the largest live buckets are examined, and as many deleted ones."""

FILE_SYSTEM_SHARE = 0.1
"""A file system may need this fraction of its size for metadata and for the reserve of root."""

DIRECTORY_INODES = 300
"""The approximate number of inodes in a data directory without chunks."""


class SpaceUsageMeter:
    """Implements `SpaceMeter`. Sizes are estimates, since compression and erasure coding vary."""

    def __init__(self, kernel: Kernel) -> None:
        self._kernel = kernel
        self._records = kernel.storage.records
        self._health = kernel.storage.disk.health
        self._scanner = BucketScanner(self._records, kernel.env.reactor, kernel.coordinator.wall_ms)

    def list_holders(self) -> tuple[SpaceHolder, ...]:
        counters = self._records.bucket_sizes()
        aside_bytes = set_aside.read_totals(self._records.engine.view()).size
        counted_bytes = aside_bytes + sum(map(_estimate_bytes, counters.values()))
        disk = self._kernel.storage.disk
        own_bytes = counted_bytes
        if disk.chunks.next_count() is not None:
            own_bytes = disk.engine.bytes_used() + disk.chunks.bytes_used()
        holders = [
            *self._list_live_buckets(counters),
            *self._list_deleted_buckets(counters),
            SpaceHolder("set_aside", aside_bytes),
            SpaceHolder("unowned", own_bytes - counted_bytes),
        ]
        scale = self._count_sharers() * min(own_bytes / max(counted_bytes, 1), 1)
        holders = [attrs.evolve(holder, size=round(holder.size * scale)) for holder in holders]
        holders.append(SpaceHolder("foreign", self._measure_foreign_bytes()))
        return tuple(sorted((h for h in holders if h.size > 0), key=lambda holder: -holder.size))

    def count_foreign_inodes(self) -> int:
        space = self._health.space
        own_inodes = self._count_sharers() * (self._records.engine.count("refs") + DIRECTORY_INODES)
        return max(space.inodes - space.inodes_free - own_inodes, 0) if space else 0

    def stop(self) -> None:
        self._scanner.stop()

    def _list_live_buckets(self, counters: dict[bytes, BucketSize]) -> Iterator[SpaceHolder]:
        table = self._records.buckets
        largest = _select_largest({i: size for i, size in counters.items() if i in table.live})
        mixed = {
            bucket_id: size
            for bucket_id, size in largest.items()
            if size.companions or has_versions(table.live[bucket_id].properties)
        }
        results = self._scanner.request_sizes(mixed)
        for bucket_id, size in largest.items():
            bucket = table.live[bucket_id]
            holder = SpaceHolder(
                "bucket" if bucket_id in mixed else "files",
                _estimate_bytes(size),
                bucket.name,
                is_versioned=has_versions(bucket.properties),
                copies=bucket.properties.n or table.default_copies,
            )
            if (parts := results.get(bucket_id)) is None:
                yield holder
                continue
            for kind, part in parts.items():
                yield attrs.evolve(holder, kind=kind, size=holder.size * part // parts.total())

    def _list_deleted_buckets(self, counters: dict[bytes, BucketSize]) -> Iterator[SpaceHolder]:
        retained = self._records.buckets.retained
        largest = _select_largest({i: size for i, size in counters.items() if i in retained})
        for bucket_id, size in largest.items():
            bucket = retained[bucket_id].bucket
            yield SpaceHolder(
                "deleted_bucket", _estimate_bytes(size), bucket.name, bucket.generation
            )

    def _measure_foreign_bytes(self) -> int:
        space = self._health.space
        if space is None or self._health.own_bytes is None:
            return 0
        own_bytes = self._count_sharers() * (self._health.own_bytes + PREALLOCATED_BYTES)
        foreign_bytes = space.size - space.free - own_bytes
        return foreign_bytes if foreign_bytes > FILE_SYSTEM_SHARE * space.size else 0

    def _count_sharers(self) -> int:
        """Return how many of this node's processes use this file system. They hold equal shares."""
        view = self._kernel.cluster.view
        space = self._health.space
        if space is None or self._kernel.env.disks.entries:
            return 1
        peers = filter(None, map(view.peers.by_name.get, view.layout.members_of(view.name)))
        disks = (peer.info.disk if peer.info else None for peer in peers)
        return 1 + sum(disk is None or disk.id == space.id for disk in disks)


def _estimate_bytes(size: BucketSize) -> int:
    return size.size + RECORD_BYTES * (size.files + size.companions)


def _select_largest(counters: dict[bytes, BucketSize]) -> dict[bytes, BucketSize]:
    return dict(nlargest(BUCKETS_MAX, counters.items(), key=lambda item: _estimate_bytes(item[1])))
