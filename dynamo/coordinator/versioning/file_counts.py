"""The number of files in buckets with versioning, as people count them.

The counters of the nodes take each version and each delete marker for a file. No record says which
version is the current one, so only a listing can count the files. A small bucket is listed whole.
Of a large one, the first versions are a sample.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterable, Mapping
from contextlib import suppress

import attrs
from twisted.internet.interfaces import IReactorTime

from dynamo.coordinator.buckets.bucket_totals import BucketTotal
from dynamo.coordinator.requests import RequestOptions, VersionPage
from dynamo.core.versions.bucket import Bucket
from dynamo.core.versions.file_versions import versioning_of
from dynamo.errors import DynamoError

LISTED_MAX = 2000
"""Versions of one bucket that are listed."""

PATIENCE_S = 1.0
"""Seconds after which a request begins no further listing."""

REST = 20
"""A bucket is listed again only after so many times as long as its last listing took."""

FRESH_S = 60.0
"""Seconds for which a count is used if the bucket has kept its number of versions and its size."""

REMEMBERED_MAX = 10_000


@attrs.frozen
class VersionedTotal(BucketTotal):
    """The files of a bucket with versioning. Deleted files are not among its `objects`."""

    versions: int
    """The number of all versions and delete markers."""


@attrs.frozen
class _Count:
    """The result of one listing."""

    total: BucketTotal
    """The counters of the nodes at the time of the listing."""

    files: int
    versions: int
    is_complete: bool
    ended: float
    took_s: float


@attrs.define(eq=False)
class FileCounts:
    """Counts files. `list_versions` is `dynamo.coordinator.coordinator.Coordinator`'s."""

    list_versions: Callable[..., Awaitable[VersionPage]]
    clock: IReactorTime
    _counts: dict[bytes, _Count] = attrs.field(factory=dict)
    """The last count by bucket id, the oldest first."""

    _is_listing: bool = False

    async def correct(
        self, buckets: Iterable[Bucket], totals: Mapping[str, BucketTotal]
    ) -> dict[str, BucketTotal]:
        """Return the totals by name, with files in place of versions where they differ."""
        corrected, until = dict(totals), self.clock.seconds() + PATIENCE_S
        for bucket in buckets:
            total = totals.get(bucket.name)
            if total is None or not versioning_of(bucket.properties):
                continue
            if self._is_due(bucket, total) and self.clock.seconds() < until:
                with suppress(DynamoError):  # The last count then serves as a sample.
                    await self._count(bucket, total)
            corrected[bucket.name] = _estimate(total, self._counts.get(bucket.bucket_id))
        return corrected

    def _is_due(self, bucket: Bucket, total: BucketTotal) -> bool:
        last = self._counts.get(bucket.bucket_id)
        if last is None:
            return True
        # Many clients that ask at once cost no more than one.
        if self._is_listing:
            return False
        rest_s = FRESH_S if last.total == total else REST * last.took_s
        return self.clock.seconds() >= last.ended + rest_s

    async def _count(self, bucket: Bucket, total: BucketTotal) -> None:
        began, self._is_listing = self.clock.seconds(), True
        try:
            page = await self.list_versions(
                bucket.name,
                prefix="",
                delimiter="",
                start_after=("", ""),
                limit=LISTED_MAX,
                options=RequestOptions(timeout=PATIENCE_S),
            )
        finally:
            self._is_listing = False
        files = sum(each.is_latest and not each.is_delete_marker for each in page.versions)
        now = self.clock.seconds()
        self._counts.pop(bucket.bucket_id, None)
        if len(self._counts) >= REMEMBERED_MAX:
            del self._counts[next(iter(self._counts))]
        count = _Count(total, files, len(page.versions), page.next is None, now, now - began)
        self._counts[bucket.bucket_id] = count


def _estimate(total: BucketTotal, count: _Count | None) -> VersionedTotal:
    if count is not None and count.is_complete and count.total == total:
        return VersionedTotal(count.files, total.bytes, total.exact, count.versions)
    share = count.files / count.versions if count is not None and count.versions else 1.0
    return VersionedTotal(round(total.objects * share), total.bytes, False, total.objects)
