"""Selects the deleted buckets whose early purge would end a shortage of this member's disk space.

A purge destroys a bucket on all members, so the shortage must last, and the purge must relieve it.
"""

from collections import Counter
from collections.abc import Mapping, Sequence
from functools import partial
from itertools import islice
from typing import NamedTuple

import attrs
from twisted.internet.interfaces import IReactorTime

from dynamo.api.model import DiskSpace
from dynamo.kernel.coordinator.bodies.uploads import CHUNK_BYTES
from dynamo.kernel.model.bucket import RetainedBucket
from dynamo.kernel.storage.disk.disk import RESERVE_BYTES
from dynamo.kernel.storage.disk.engine import View
from dynamo.kernel.storage.disk.health import DiskHealthTracker
from dynamo.kernel.storage.records import fragment_rows, record_rows, row_keys
from dynamo.kernel.storage.records.bucket_sizes import read_sizes
from dynamo.kernel.storage.records.chunk_references import count_references
from dynamo.kernel.storage.records.record_store import RecordStore

LOW_SHARE = 0.1
LOW_BYTES = 1024**3
"""A disk is low on space if its usable space is below both `LOW_SHARE` and this size."""

CRITICAL_SHARE = 0.1
"""Below this fraction of the threshold, it is enough if a purge restores that fraction."""

SHORTAGE_MIN_S = 60.0
"""Seconds for which a shortage must last, without any bucket being freed meanwhile."""

BUCKETS_MAX = 64
"""Only this many of the largest retained buckets are considered at a time."""

SAMPLE_MAX = 8192
"""Maximum number of rows and chunks that are examined per bucket and table."""

MEASURED_CHUNKS_MAX = 256
"""Maximum number of chunk files that are opened per bucket."""


@attrs.define(eq=False, repr=False)
class SpaceShortageDetector:
    records: RecordStore
    health: DiskHealthTracker
    clock: IReactorTime
    _short_since: float | None = None

    def reset(self) -> None:
        """Restart the timer of the shortage, for example because records were just deleted."""
        self._short_since = None

    async def select_buckets_to_purge(self) -> list[RetainedBucket]:
        """Return the retained buckets to purge now. Call this every few seconds."""
        retained_buckets = dict(self.records.buckets.retained)
        usable_bytes, threshold, is_metadata = self._measure_space()
        # A compaction takes space only for a time, and then frees more.
        if usable_bytes >= threshold or self.health.compaction or self.records.keeps_chunks():
            self.reset()
            return []
        if self._short_since is None:
            self._short_since = self.clock.seconds()
        if not retained_buckets or self.clock.seconds() < self._short_since + SHORTAGE_MIN_S:
            return []
        self.reset()
        oldest_first = sorted(
            retained_buckets, key=lambda bucket_id: retained_buckets[bucket_id].stamp
        )
        is_shared = not (self.health.space and self.health.space.metadata_size)
        estimate = partial(
            _estimate_freed_bytes,
            counts_chunks=not is_metadata,
            counts_inline=usable_bytes <= 0 and (is_metadata or is_shared),
        )
        gains = await self.records.preloader.call(partial(estimate, self.records, oldest_first))
        # An unfinished upload may turn out too large, and then frees at most this much.
        upload_bytes = 0 if is_metadata else CHUNK_BYTES * self.records.pins.count_upload_chunks()
        for target_bytes in (threshold, CRITICAL_SHARE * threshold):
            if usable_bytes + upload_bytes < target_bytes and (
                victims := select_victims(gains, target_bytes - usable_bytes)
            ):
                return [retained_buckets[bucket_id] for bucket_id in victims]
        return []

    def _measure_space(self) -> tuple[float, float, bool]:
        """Return the usable bytes, which are negative within the reserve, and their threshold.

        They are those of a full disk that has only the store, if the third value is True.
        """
        space = self.health.space
        is_metadata = self.health.is_metadata_full
        if space is not None and is_metadata:
            space = DiskSpace(space.metadata_size, space.metadata_free)
        threshold = LOW_BYTES if space is None else min(space.size * LOW_SHARE, LOW_BYTES)
        usable_bytes = threshold if space is None else space.free - RESERVE_BYTES
        # A quota or a lack of inodes rejects writes despite free bytes.
        return min(usable_bytes, 0) if self.health.is_full else usable_bytes, threshold, is_metadata


def select_victims(gains: Mapping[bytes, float], missing_bytes: float) -> list[bytes]:
    """Return buckets that together free `missing_bytes`, or none if that is impossible.

    Those that come last in `gains` are spared first, and none is returned needlessly.
    """
    surplus = sum(gains.values()) - missing_bytes
    if surplus < 0 or missing_bytes <= 0:
        return []
    victims: list[bytes] = []
    for bucket_id, gain in reversed(list(gains.items())):
        if gain <= surplus:
            surplus -= gain
        else:
            victims.insert(0, bucket_id)
    return victims


def _estimate_freed_bytes(
    records: RecordStore, bucket_ids: Sequence[bytes], *, counts_chunks: bool, counts_inline: bool
) -> dict[bytes, float]:
    """Estimate the bytes that purging each bucket frees here.

    Chunks that other buckets share do not count. Inline bodies should count only on a full disk,
    because the store reuses their pages, while its compaction may not fit.
    """
    view = records.engine.view()
    sizes = {bucket_id: size for bucket_id, (_, _, size) in read_sizes(view).items()}
    largest_ids = sorted(bucket_ids, key=lambda bucket_id: -sizes.get(bucket_id, 0))[:BUCKETS_MAX]
    samples = {
        bucket_id: _sample_bucket(view, bucket_id, sizes.get(bucket_id, 0))
        for bucket_id in bucket_ids
        if bucket_id in largest_ids
    }
    counts = Counter(digest for sample in samples.values() for digest, _ in sample.chunks)

    def estimate_gain(sample: _BucketSample) -> float:
        freed_chunks = [
            (d, n / counts[d]) for d, n in sample.chunks if counts[d] >= count_references(view, d)
        ]
        measured_chunks = freed_chunks[:: 1 + len(freed_chunks) // MEASURED_CHUNKS_MAX]
        stored_bytes = sum(
            records.chunks.measure(digest).stored * n for digest, n in measured_chunks
        )
        mean_size = stored_bytes / sum(n for _, n in measured_chunks) if measured_chunks else 0
        chunk_bytes = mean_size * sum(n for _, n in freed_chunks) if counts_chunks else 0
        return chunk_bytes + (sample.inline_bytes if counts_inline else 0)

    return {bucket_id: estimate_gain(sample) for bucket_id, sample in samples.items()}


class _BucketSample(NamedTuple):
    chunks: list[tuple[bytes, float]]
    """Chunk digests, each with the number of the bucket's chunks that it represents."""
    inline_bytes: float


def _sample_bucket(view: View, bucket_id: bytes, total_bytes: int) -> _BucketSample:
    """Read a bucket's first fragments, and extrapolate its first records to `total_bytes`."""
    digests: list[bytes] = []
    inline_bytes = sampled_bytes = 0
    for key, data in islice(row_keys.walk_keys(view, record_rows.RECORDS, bucket_id), SAMPLE_MAX):
        record = record_rows.decode_owned(row_keys.row_key(bucket_id, key), data)
        sampled_bytes += sum(version.size for version in record.versions)
        inline_bytes += sum(version.size for version in record.versions if not version.chunks)
        digests += sorted(record.chunk_digests())[:SAMPLE_MAX]
        if len(digests) >= SAMPLE_MAX:
            break
    scale = max(total_bytes / max(sampled_bytes, 1), 1)
    rows = islice(fragment_rows.scan_row_keys(view, bucket_id), SAMPLE_MAX)
    fragments = filter(None, (fragment_rows.read_intact_row(view, row) for row in rows))
    coded_chunks = (
        (digest, 1.0) for fragment in fragments for digest in dict.fromkeys(fragment.own_chunks)
    )
    chunks = [*((digest, scale) for digest in digests), *islice(coded_chunks, SAMPLE_MAX)]
    return _BucketSample(chunks, inline_bytes * scale)
