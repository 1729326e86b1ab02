"""Finds what a bucket's replicas on this member consist of, with a paced background scan."""

from collections import Counter
from collections.abc import Callable, Iterable, Mapping
from itertools import islice
from math import isclose
from typing import NamedTuple

import attrs
from twisted.internet.interfaces import IReactorTime

from dynamo.errors import StorageFault
from dynamo.features.object_lock.rules import lock_reason
from dynamo.features.versioning.rules.file_versions import FileVersion, VersionSorter
from dynamo.kernel.model.formats.upload_names import parse_upload_key
from dynamo.kernel.storage.records.bucket_sizes import BucketSize
from dynamo.kernel.storage.records.record_store import RecordStore
from dynamo.ops.problems.rules.snapshot import HolderKind
from dynamo.runtime.repeater import Repeater

STEP_RECORDS = 1000
STEP_PAUSE_S = 0.05

TOLERANCE = 0.1
"""A result holds while the bucket's counters differ by at most this fraction."""

REST_FACTOR = 20
"""The pause before a result that still holds is renewed, as a multiple of its scan's duration."""

RECORD_BYTES = 400
"""The approximate space of a record and its index entries, without the content."""


class _Result(NamedTuple):
    counters: BucketSize
    """The bucket's counters when the scan began."""

    sizes: Counter[HolderKind]
    renew_at: float

    def holds_for(self, counters: BucketSize) -> bool:
        pairs = zip(self.counters, counters, strict=True)
        return all(isclose(old, new, rel_tol=TOLERANCE) for old, new in pairs)


@attrs.define(eq=False, repr=False)
class _Scan:
    bucket_id: bytes
    counters: BucketSize
    started_at: float
    sizes: Counter[HolderKind] = attrs.field(factory=Counter)
    _after: bytes = b""
    _order: VersionSorter = attrs.field(factory=VersionSorter)

    def step(self, records: RecordStore, now_ms: int) -> bool:
        """Count the next records, in a reader thread. Return True at the end of the bucket."""
        page = list(islice(records.scan(self.bucket_id, self._after, b"", set()), STEP_RECORDS))
        for key, record in page:
            self._after = key
            name = key.decode()
            if "\0" in name and parse_upload_key(name):
                self.sizes["uploads"] += sum(v.size + RECORD_BYTES for v in record.siblings())
            else:
                self.sizes["files"] += sum(v.size for v in record.siblings()[1:])
                self._count(self._order.add(name, record), now_ms)
        if is_complete := len(page) < STEP_RECORDS:
            self._count(self._order.finish(), now_ms)
        return is_complete

    def _count(self, versions: Iterable[FileVersion], now_ms: int) -> None:
        for file in versions:
            kind: HolderKind = "files" if file.is_latest else "old_versions"
            if lock_reason(file.version, now_ms, bypass=False):
                kind = "locked"
            if not (file.is_latest and file.is_delete_marker):
                self.sizes[kind] += file.version.size + RECORD_BYTES


@attrs.define(eq=False, repr=False)
class BucketScanner:
    """Scans one bucket at a time, and only those about which it was last asked."""

    records: RecordStore
    clock: IReactorTime
    wall_ms: Callable[[], int]
    _results: dict[bytes, _Result] = attrs.field(factory=dict)
    _due: dict[bytes, BucketSize] = attrs.field(factory=dict)
    _scan: _Scan | None = None
    _timer: Repeater = attrs.field(init=False)

    def __attrs_post_init__(self) -> None:
        self._timer = Repeater(self.clock, self._step)

    def request_sizes(
        self, buckets: Mapping[bytes, BucketSize]
    ) -> dict[bytes, Counter[HolderKind]]:
        """Return the results that hold for these counters, and have the other buckets scanned."""
        self._results = {
            bucket_id: result
            for bucket_id, result in self._results.items()
            if bucket_id in buckets and result.holds_for(buckets[bucket_id])
        }
        now = self.clock.seconds()
        self._due = {
            bucket_id: counters
            for bucket_id, counters in buckets.items()
            if bucket_id not in self._results or self._results[bucket_id].renew_at <= now
        }
        if self._due and self._scan is None:
            self._timer.wake()
        return {bucket_id: result.sizes for bucket_id, result in self._results.items()}

    def stop(self) -> None:
        self._timer.stop()

    async def _step(self) -> float | None:
        if not self._due:
            self._scan = None
            return None
        if self._scan is None or self._scan.bucket_id not in self._due:
            self._scan = _Scan(*next(iter(self._due.items())), self.clock.seconds())
        scan = self._scan
        now_ms = self.wall_ms()
        try:
            is_complete = await self.records.preloader.call(lambda: scan.step(self.records, now_ms))
        except StorageFault:  # It is reported as a problem of its own.
            self._scan = None
            return None
        if is_complete:
            now = self.clock.seconds()
            renew_at = now + REST_FACTOR * (now - scan.started_at)
            self._results[scan.bucket_id] = _Result(scan.counters, +scan.sizes, renew_at)
            self._due.pop(scan.bucket_id, None)
            self._scan = None
        return STEP_PAUSE_S
