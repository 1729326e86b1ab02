"""Divides the used space of a disk among its holders."""

from collections import Counter
from collections.abc import Iterator
from heapq import nlargest
from math import inf

import attrs
import msgspec
from twisted.internet.defer import Deferred

from dynamo.api.model import DiskSpace
from dynamo.features.space_usage.bucket_scans import RECORD_BYTES, BucketScanner
from dynamo.kernel.assembly.kernel import Kernel
from dynamo.kernel.hosts import host_of
from dynamo.kernel.model.formats.versions import has_versions
from dynamo.kernel.storage.disk.disk import PREALLOCATED_BYTES
from dynamo.kernel.storage.records import set_aside
from dynamo.kernel.storage.records.bucket_sizes import BucketSize
from dynamo.ops.problems.rules.snapshot import SpaceHolder, SpaceUsage
from dynamo.ops.processes import HostProcesses

BUCKETS_MAX = 5
"""Only this many of the largest live buckets are examined, and as many deleted ones."""

FILE_SYSTEM_SHARE = 0.1
"""A file system may need this fraction of its size for metadata and for the reserve of root."""

DIRECTORY_INODES = 300
"""The approximate number of inodes in a data directory without chunks."""

AGREEMENT_SHARE = 0.05
"""A report holds while the free space has changed by at most this share of the disk."""


class _Report(msgspec.Struct, frozen=True):
    """What one process has on its file system."""

    space: DiskSpace
    own_bytes: int
    """Its usage when `space` was measured, or an estimate until its chunks are counted."""

    chunk_count: int
    holders: list[SpaceHolder]


class SpaceUsageMeter:
    """Implements `SpaceMeter` for all of the node's processes on this process's file system.

    Sizes are estimates, because the counters ignore compression and erasure coding.
    """

    def __init__(self, kernel: Kernel, processes: HostProcesses) -> None:
        self._kernel = kernel
        self._records = kernel.storage.records
        self._health = kernel.storage.disk.health
        self._scanner = BucketScanner(self._records, kernel.env.reactor, kernel.coordinator.wall_ms)
        self._processes = processes
        self._other_reports: dict[str, _Report] = {}
        self._is_fetching = False
        processes.topics["space"] = self._encode_report

    def measure(self) -> SpaceUsage:
        if (space := self._health.space) is None:
            return SpaceUsage()
        if not self._is_fetching:
            self._is_fetching = True
            checks = self._kernel.env.metrics.checks
            Deferred.fromCoroutine(checks.run_async("space usage", self._fetch_other_reports))
        other_reports = self._list_other_reports(space)
        reports = [self._make_report(space), *filter(None, other_reports)]
        sizes = Counter[SpaceHolder]()
        for report in reports:
            for holder in report.holders:
                sizes[attrs.evolve(holder, size=0)] += holder.size
        foreign_inodes = 0
        if all(other_reports):
            sizes[SpaceHolder("foreign", 0)] = _measure_foreign_bytes(space, reports)
            own_inodes = sum(report.chunk_count + DIRECTORY_INODES for report in reports)
            foreign_inodes = max(space.inodes - space.inodes_free - own_inodes, 0)
        holders = (attrs.evolve(holder, size=size) for holder, size in (+sizes).most_common())
        return SpaceUsage(tuple(holders), foreign_inodes)

    def stop(self) -> None:
        self._scanner.stop()

    def _list_other_reports(self, space: DiskSpace) -> list[_Report | None]:
        """Return the reports of the processes that may share the disk, or None if one is stale."""
        view = self._kernel.cluster.view
        reports: list[_Report | None] = []
        for name in view.layout.members_of(host_of(view.name)):
            report = self._other_reports.get(name)
            is_shared = (
                report.space.id == space.id if report else not self._kernel.env.disks.entries
            )
            if name == view.name or not is_shared:
                continue
            change = inf if report is None else abs(report.space.free - space.free)
            reports.append(report if change <= AGREEMENT_SHARE * space.size else None)
        return reports

    async def _fetch_other_reports(self) -> None:
        try:
            for name, body in (await self._processes.query_others("space")).items():
                if body:
                    self._other_reports[name] = msgspec.json.decode(body, type=_Report)
        finally:
            self._is_fetching = False

    async def _encode_report(self, _: str) -> bytes:
        space = self._health.space
        return b"" if space is None else msgspec.json.encode(self._make_report(space))

    def _make_report(self, space: DiskSpace) -> _Report:
        counters = self._records.bucket_sizes()
        disk = self._kernel.storage.disk
        store_bytes = 0 if space.metadata_size else disk.engine.bytes_used()
        aside_bytes = set_aside.read_totals(disk.engine.view()).size
        own_bytes = counted_bytes = aside_bytes + sum(map(_estimate_bytes, counters.values()))
        if disk.chunks.next_count() is not None:
            own_bytes = store_bytes + disk.chunks.bytes_used()
        holders = [
            *self._list_live_buckets(counters),
            *self._list_deleted_buckets(counters),
            SpaceHolder("set_aside", aside_bytes),
            SpaceHolder("unowned", max(own_bytes - counted_bytes, 0)),
        ]
        scale = min(own_bytes / max(counted_bytes, 1), 1)
        holders = [attrs.evolve(holder, size=round(holder.size * scale)) for holder in holders]
        if (measured_bytes := self._health.own_bytes) is None:
            measured_bytes = counted_bytes + store_bytes
        return _Report(space, measured_bytes, disk.engine.count("refs"), holders)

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


def _measure_foreign_bytes(space: DiskSpace, reports: list[_Report]) -> int:
    """Return the used bytes that no report explains, or 0 if they are few."""
    own_bytes = sum(report.own_bytes + PREALLOCATED_BYTES for report in reports)
    foreign_bytes = space.size - space.free - own_bytes
    return foreign_bytes if foreign_bytes > FILE_SYSTEM_SHARE * space.size else 0


def _estimate_bytes(size: BucketSize) -> int:
    return size.size + RECORD_BYTES * (size.files + size.companions)


def _select_largest(counters: dict[bytes, BucketSize]) -> dict[bytes, BucketSize]:
    return dict(nlargest(BUCKETS_MAX, counters.items(), key=lambda item: _estimate_bytes(item[1])))
