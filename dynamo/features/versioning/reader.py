"""Finds versions of a file in a bucket that keeps all of them.

To find the newest version, a node asks the owners of the file for its record and its newest
companions. So one exchange of messages is enough for most files.
"""

from __future__ import annotations

from collections import deque

import attrs

from dynamo.features.versioning.rules.file_versions import FileVersion, VersionOrder, latest_null
from dynamo.kernel.coordinator.listing import RecordScan
from dynamo.kernel.coordinator.quorum_options import QuorumOptions
from dynamo.kernel.coordinator.replicas import Replicas
from dynamo.kernel.coordinator.scans import FETCH, MergedScan
from dynamo.kernel.model.bucket import Bucket
from dynamo.kernel.model.formats.versions import NULL, VERSION_MARK, record_key, version_id_of
from dynamo.kernel.model.hybrid_clock import LOGICAL_BITS
from dynamo.kernel.model.record import RETRIED_MS, Record

NEWEST = 2
"""Records that are fetched to find the newest version: the file's own, and its newest companion."""

RETRIES_MAX = 100
"""Versions among which an earlier try of a write is looked for."""


Try = tuple[str, Record]
"""The id of a version that a try of a write has made, and its record. The version may be deleted
since."""


class VersionScan:
    """The versions of files in order: by name, and the newest first in each file."""

    def __init__(self, records: RecordScan, order: VersionOrder | None = None) -> None:
        self._records = records
        self._order = order or VersionOrder()
        self._ready: deque[FileVersion] = deque()
        self._ended = False

    async def next(self) -> FileVersion | None:
        """Return the next version, None at the end."""
        while not self._ready and not self._ended:
            found = await self._records.next()
            if found is None:
                self._ended = True
                self._ready.extend(self._order.finish())
            else:
                self._ready.extend(self._order.add(found[0].decode(), found[1]))
                file, _, companion = found[0].partition(b"\0")
                if companion[:1] > VERSION_MARK:  # No version follows, but maybe many parts.
                    self._records.skip(file + b"\0")
        return self._ready.popleft() if self._ready else None

    def skip(self, group: str) -> None:
        """Skip all versions of the files whose names begin with `group`.

        If `group` ends in a NUL, skip the older versions of one file.
        """
        self._ready = deque(v for v in self._ready if not f"{v.key}\0".startswith(group))
        self._order.skip(group)
        self._records.skip(group.encode())


@attrs.define(eq=False)
class _TriesScan:
    """The records of a file, of which those that the tries of a write have made are noted."""

    records: RecordScan
    write: bytes
    tries: list[Try] = attrs.field(factory=list)

    async def next(self) -> tuple[bytes, Record] | None:
        found = await self.records.next()
        version_id = found and version_id_of(found[0].decode())
        if found and version_id and found[1].has_write(self.write):
            self.tries.append((version_id, found[1]))
        return found

    def skip(self, group: bytes) -> None:
        self.records.skip(group)


async def find_newest(
    replicas: Replicas,
    bucket: Bucket,
    quorum: QuorumOptions,
    key: str,
    *,
    full: bool = False,
) -> tuple[FileVersion | None, tuple[str, ...]]:
    """Return the newest version of a file, which may be a delete marker, or None.

    If `full` is true, the version most likely has its content. The result also names the nodes
    that answered. Raises `QuorumNotMet`, also if too few owners can read a version that may be
    the newest. Older versions need not be readable. If the `quorum` is exact, a majority has
    all records on which the result rests.
    """
    latest = latest_null(bucket.properties)

    async def look(merge: MergedScan) -> tuple[FileVersion | None, tuple[str, ...]]:
        merge.copies = [] if quorum.is_exact else None
        newest = await VersionScan(merge, VersionOrder(latest_null=latest)).next()
        if newest is not None and not newest.version.is_readable:
            merge.require_readable(record_key(key, newest.id).encode())
        for raw, record, copies in merge.copies or ():
            if is_changing or not _are_equal(record, copies, quorum):
                record_id = (bucket.bucket_id, raw)
                await replicas.write_back.confirm(record_id, record, copies, quorum, since)
        return newest, merge.nodes

    is_changing = replicas.view.second_ring is not None
    with replicas.in_flight.work() as since:
        return await replicas.scan_file(bucket.bucket_id, quorum, key, NEWEST, look, full=full)


async def find_tries(
    replicas: Replicas, bucket_id: bytes, quorum: QuorumOptions, key: str, write: bytes
) -> tuple[FileVersion | None, list[Try]]:
    """Return the newest version of a file, and what the tries of a write have made.

    Tries that did not know of each other may have made several versions. The newest comes
    first. Those that are too old for another try are not looked at.
    """
    oldest = (replicas.wall_ms() - RETRIED_MS) << LOGICAL_BITS

    async def find(merge: MergedScan) -> tuple[FileVersion | None, list[Try]]:
        scan = _TriesScan(merge, write)
        versions, newest = VersionScan(scan), None
        for _ in range(RETRIES_MAX):
            version = await versions.next()
            newest = newest or version
            if version is None or max(version.stamp, version.version.stamp) < oldest:
                break
        # The version `null` is read first, and is the oldest.
        return newest, sorted(scan.tries, key=lambda made: made[0] == NULL)

    return await replicas.scan_file(bucket_id, quorum, key, FETCH, find)


async def changed_by(
    replicas: Replicas, bucket_id: bytes, quorum: QuorumOptions, key: str, write: bytes
) -> str:
    """Return the id of the version whose notes a write has changed, "" if there is none.

    The change counts even if a later one has replaced it.
    """

    async def find(merge: MergedScan) -> str:
        for _ in range(RETRIES_MAX):
            found = await merge.next()
            if found is None:
                break
            if found[1].has_write(write):
                return version_id_of(found[0].decode())
        return ""

    return await replicas.scan_file(bucket_id, quorum, key, FETCH, find)


def _are_equal(record: Record, copies: dict[str, Record], quorum: QuorumOptions) -> bool:
    """Return True if all nodes that a read asks have this record."""
    return len(copies) == quorum.r and all(map(record.has_same_versions, copies.values()))
