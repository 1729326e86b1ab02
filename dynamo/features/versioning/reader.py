"""Finds versions of a file in a versioned bucket.

A file's version records are co-located, so finding the newest usually takes one round trip.
"""

from collections import deque
from collections.abc import Iterable

import attrs

from dynamo.features.versioning.rules.file_versions import (
    SALT_MAX,
    FileVersion,
    VersionSorter,
    max_null_stamp,
)
from dynamo.kernel.coordinator.file_scan import FileScan
from dynamo.kernel.coordinator.listing import RecordScan
from dynamo.kernel.coordinator.merged_scan import MergedScan
from dynamo.kernel.coordinator.node_scan import FETCH_KEYS
from dynamo.kernel.coordinator.quorum_options import QuorumOptions
from dynamo.kernel.coordinator.replicas import Replicas
from dynamo.kernel.model.bucket import Bucket
from dynamo.kernel.model.folders import position_before
from dynamo.kernel.model.formats.versions import (
    NULL,
    VERSION_PREFIX,
    make_version_id,
    record_key,
    version_id_of,
)
from dynamo.kernel.model.hybrid_clock import LOGICAL_BITS
from dynamo.kernel.model.record import RETRIED_MS, Record
from dynamo.kernel.wire.peer_messages import Scan

NEWEST_FETCH = 2
"""Records fetched to find the current version: the null version and the newest other one."""

RETRIES_MAX = 100
"""Maximum versions searched for an earlier attempt of a write."""


AttemptRecord = tuple[str, Record]
"""The ID and record of a version written by an earlier attempt. It may since have been deleted."""


class VersionScan:
    """Iterates over versions by file name, newest first within each file."""

    def __init__(self, records: RecordScan, order: VersionSorter | None = None) -> None:
        self._records = records
        self._order = order or VersionSorter()
        self._ready: deque[FileVersion] = deque()
        self._ended = False

    @property
    def has_read_ahead(self) -> bool:
        """True if a version was taken from the records, but not yet returned or skipped."""
        return bool(self._ready) or self._order.null is not None

    async def next(self) -> FileVersion | None:
        while not self._ready and not self._ended:
            entry = await self._records.next()
            if entry is None:
                self._ended = True
                self._ready.extend(self._order.finish())
            else:
                self._ready.extend(self._order.add(entry[0].decode(), entry[1]))
                file_key, _, companion = entry[0].partition(b"\0")
                if companion[:1] > VERSION_PREFIX:  # Past the versions: skip multipart records.
                    self._records.skip(file_key + b"\0")
        return self._ready.popleft() if self._ready else None

    def skip(self, group: str) -> None:
        """Skip all versions of the files whose names begin with `group`.

        If `group` ends in a NUL, skip the older versions of one file.
        """
        if self._ready:
            self._ready = deque(v for v in self._ready if not f"{v.key}\0".startswith(group))
        self._order.skip(group)
        self._records.skip(group.encode())


@attrs.define(eq=False)
class _AttemptScan:
    """Wraps a record scan, and collects the versions written by attempts of `write_id`."""

    records: RecordScan
    write_id: bytes
    attempts: list[AttemptRecord] = attrs.field(factory=list)

    async def next(self) -> tuple[bytes, Record] | None:
        entry = await self.records.next()
        version_id = entry and version_id_of(entry[0].decode())
        if entry and version_id and entry[1].has_write(self.write_id):
            self.attempts.append((version_id, entry[1]))
        return entry

    def skip(self, group: bytes) -> None:
        self.records.skip(group)


async def find_newest(
    replicas: Replicas,
    bucket: Bucket,
    quorum: QuorumOptions,
    key: str,
    *,
    full: bool = False,
    with_body: bool = False,
) -> tuple[FileVersion | None, tuple[str, ...]]:
    """Return a file's newest version or delete marker (or None), and the nodes that replied.

    `full` and `with_body` fetch the content, as in `Scan`. For a linearizable read
    (`quorum.is_exact`), the records used are first confirmed on a majority. Raises `QuorumNotMet`,
    also if too few owners can read a version that may be the newest. Older ones may be unreadable.
    """
    null_stamp_max = max_null_stamp(bucket.properties)

    async def scan_newest(merge: MergedScan) -> tuple[FileVersion | None, tuple[str, ...]]:
        merge.copies = [] if quorum.is_exact else None
        newest = await VersionScan(
            FileScan(merge), VersionSorter(latest_null=null_stamp_max)
        ).next()
        if newest is not None and not newest.version.is_readable:
            merge.require_readable(record_key(key, newest.id).encode())
        for raw_key, record, copies in merge.copies or ():
            if is_ring_changing or not _replicas_agree(record, copies, quorum):
                record_id = (bucket.bucket_id, raw_key)
                await replicas.write_back.ensure_majority(record_id, record, copies, quorum, since)
        return newest, merge.nodes

    is_ring_changing = replicas.view.second_ring is not None
    with replicas.in_flight.track() as since:
        return await replicas.scan_file(
            bucket.bucket_id, quorum, key, NEWEST_FETCH, scan_newest, full=full, with_body=with_body
        )


async def peek_newest(
    replicas: Replicas, bucket_id: bytes, quorum: QuorumOptions, key: str
) -> FileVersion | None:
    """Return the version that a write follows. It may be unreadable, and is not written back."""

    async def scan_first(merge: MergedScan) -> FileVersion | None:
        return await VersionScan(FileScan(merge)).next()

    return await replicas.scan_file(bucket_id, quorum, key, NEWEST_FETCH, scan_first)


async def find_newest_readable(
    replicas: Replicas, bucket: Bucket, quorum: QuorumOptions, key: str
) -> FileVersion | None:
    """Return the newest version or delete marker with a readable record. Raises `QuorumNotMet`."""

    async def scan_readable(merge: MergedScan) -> FileVersion | None:
        order = VersionSorter(latest_null=max_null_stamp(bucket.properties))
        versions = VersionScan(FileScan(merge), order)
        while (file := await versions.next()) is not None:
            if file.version.is_readable:
                return file
        return None

    return await replicas.scan_file(bucket.bucket_id, quorum, key, NEWEST_FETCH, scan_readable)


async def read_version_records(
    replicas: Replicas, bucket_id: bytes, quorum: QuorumOptions, key: str, ids: Iterable[str]
) -> dict[str, Record]:
    """Read some versions of a file without content, and return their records by record key.

    Adjacent versions take one round trip, and those between the others are skipped. Raises
    `QuorumNotMet`.
    """
    record_keys = sorted(record_key(key, version_id).encode() for version_id in ids)

    async def collect_records(merge: MergedScan) -> dict[str, Record]:
        records = {}
        entry = await merge.next()
        for raw_key in record_keys:
            if entry is not None and entry[0] < raw_key:
                merge.skip_dead(position_before(raw_key))
                entry = await merge.next()
            if entry is not None and entry[0] == raw_key:
                records[raw_key.decode()] = entry[1]
        return records

    after = position_before(record_keys[0])
    first_scan = Scan(bucket_id, after, key.encode(), len(record_keys), quorum.strict, file=True)
    return await replicas.scanner.scan(quorum, first_scan, collect_records)


async def find_attempts(
    replicas: Replicas, bucket_id: bytes, quorum: QuorumOptions, key: str, write_id: bytes
) -> tuple[FileVersion | None, list[AttemptRecord]]:
    """Return a file's newest version, and the versions from attempts of `write_id`, newest first.

    Concurrent attempts may each have created one. The search stops at the idempotency window.
    """
    oldest_stamp = (replicas.wall_ms() - RETRIED_MS) << LOGICAL_BITS

    async def scan_attempts(merge: MergedScan) -> tuple[FileVersion | None, list[AttemptRecord]]:
        # The tombstone of an earlier attempt must be found, or the retry would revive it.
        window_end = record_key(key, make_version_id(max(oldest_stamp, 0), SALT_MAX)).encode()
        scan = _AttemptScan(FileScan(merge, window_end), write_id)
        versions = VersionScan(scan)
        newest = None
        for _ in range(RETRIES_MAX):
            version = await versions.next()
            newest = newest or version
            if version is None or max(version.stamp, version.version.stamp) < oldest_stamp:
                break
        # The version `null` is read first, and is the oldest.
        return newest, sorted(scan.attempts, key=lambda attempt: attempt[0] == NULL)

    return await replicas.scan_file(bucket_id, quorum, key, FETCH_KEYS, scan_attempts)


async def find_changed_version(
    replicas: Replicas, bucket_id: bytes, quorum: QuorumOptions, key: str, write_id: bytes
) -> str:
    """Return the ID of the version whose metadata was changed under this write ID, or ""."""

    async def scan_for_write(merge: MergedScan) -> str:
        for _ in range(RETRIES_MAX):
            entry = await merge.next()
            if entry is None:
                break
            if entry[1].has_write(write_id):
                return version_id_of(entry[0].decode())
        return ""

    return await replicas.scan_file(bucket_id, quorum, key, FETCH_KEYS, scan_for_write)


def _replicas_agree(record: Record, copies: dict[str, Record], quorum: QuorumOptions) -> bool:
    """Return True if all R replicas returned the same versions of a record."""
    return len(copies) == quorum.r and all(map(record.has_same_versions, copies.values()))
