"""Versions of files in buckets that keep all versions
(`dynamo.features.versioning.rules.file_versions`).

A read first looks for the newest version. For that it asks the owners of the file for its record
and its newest companions, so one exchange of messages is enough for most files. A write looks for
the newest version too, and takes a higher stamp. So a version is never older than one that was
acknowledged before.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from random import Random
from typing import TypeVar

import attrs

from dynamo.features.versioning.rules.file_versions import (
    SALT_MAX,
    FileVersion,
    Versioning,
    VersionOrder,
    latest_null,
    null_place,
)
from dynamo.features.versioning.version_scan import RecordScan, VersionScan
from dynamo.kernel.coordinator.listing import (
    AFTER_COMPANIONS,
    FETCH,
    FETCH_GROUPED,
    Lister,
    MergedScan,
    group_of,
)
from dynamo.kernel.coordinator.quorum_options import QuorumOptions
from dynamo.kernel.coordinator.requests import Attempt, VersionPage
from dynamo.kernel.coordinator.write_back import WriteBack
from dynamo.kernel.model.bucket import Bucket
from dynamo.kernel.model.formats.versions import NULL, make_id, record_key, stamp_of, version_id_of
from dynamo.kernel.model.hybrid_clock import LOGICAL_BITS, HybridClock
from dynamo.kernel.model.record import RETRIED_MS, Record, Version
from dynamo.kernel.wire.peer_messages import Scan

NEWEST = 2
"""Records that are fetched to find the newest version: the file's own, and its newest companion."""

RETRIES_MAX = 100
"""Versions among which an earlier try of a write is looked for."""

T = TypeVar("T")


@attrs.frozen
class VersionPlace:
    """The record in which a new version is stored."""

    version_id: str
    after: int
    """Stamp of the newest version so far."""

    is_new: bool
    """True if nobody else writes this record."""

    newest: FileVersion | None = None


Try = tuple[str, Record]
"""The id of a version that a try of a write has made, and its record. The version may be deleted
since."""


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


@attrs.frozen
class _Resumed:
    """The point at which a listing goes on."""

    after: bytes
    """The last record that was listed."""

    key: str = ""
    """The file whose other versions follow, "" if a new file follows."""

    null: Version | None = None
    is_latest: bool = True


@attrs.define(eq=False)
class FileVersions:
    """The part of a node that finds versions, and gives new ones their places."""

    lister: Lister
    hybrid: HybridClock
    wall_ms: Callable[[], int]
    rng: Random
    write_back: WriteBack

    async def newest(
        self,
        bucket: Bucket,
        quorum: QuorumOptions,
        key: str,
        *,
        full: bool = False,
    ) -> tuple[FileVersion | None, tuple[str, ...]]:
        """Return the newest version of a file, which may be a delete marker, or None.

        If `full` is true, the version most likely has its content. The result also names the nodes
        that answered. Raises `QuorumNotMet`, also if too few owners can read a version that may be
        the newest. Older versions need not be readable. If the `quorum` are exact, a majority has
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
                    place = (bucket.bucket_id, raw)
                    await self.write_back.confirm(place, record, copies, quorum, since)
            return newest, merge.nodes

        replication = self.write_back.replication
        is_changing, since = replication.view.second_ring is not None, replication.in_flight.enter()
        try:
            return await self.scan(bucket.bucket_id, quorum, key, NEWEST, look, full=full)
        finally:
            replication.in_flight.leave(since)

    async def place(
        self,
        bucket_id: bytes,
        quorum: QuorumOptions,
        key: str,
        versioning: Versioning,
        attempt: Attempt | None,
    ) -> VersionPlace:
        """Return the place of a new version. A repeated write gets the place that it had before.

        Earlier tries are looked for even if the client says that this is the first one. This
        request may have waited at a sleeping node while the client repeated it elsewhere.

        A version that nobody can read does not keep clients from storing a new one.
        """
        if attempt is None or versioning != "Enabled":
            newest = await self.scan(bucket_id, quorum, key, NEWEST, _first_version)
            tries = list[Try]()
        else:
            newest, tries = await self.tries(bucket_id, quorum, key, attempt.write)
        after = 0 if newest is None else max(newest.stamp, newest.version.stamp)
        if versioning != "Enabled":
            return VersionPlace(NULL, after, False, newest)
        if tries:
            return VersionPlace(tries[0][0], after, False, newest)
        stamp = self.hybrid.tick(self.wall_ms(), after=after)
        return VersionPlace(make_id(stamp, self.rng.getrandbits(32)), after, True, newest)

    async def tries(
        self, bucket_id: bytes, quorum: QuorumOptions, key: str, write: bytes
    ) -> tuple[FileVersion | None, list[Try]]:
        """Return the newest version of a file, and what the tries of a write have made.

        Tries that did not know of each other may have made several versions. The newest comes
        first. Those that are too old for another try are not looked at.
        """
        oldest = (self.wall_ms() - RETRIED_MS) << LOGICAL_BITS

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

        return await self.scan(bucket_id, quorum, key, FETCH, find)

    async def changed_by(
        self, bucket_id: bytes, quorum: QuorumOptions, key: str, write: bytes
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

        return await self.scan(bucket_id, quorum, key, FETCH, find)

    async def page(
        self,
        bucket: Bucket,
        quorum: QuorumOptions,
        *,
        prefix: str,
        delimiter: str,
        start_after: tuple[str, str],
        limit: int,
    ) -> VersionPage:
        """Return at most `limit` versions and common prefixes.

        `start_after` has a key and the id of one of its versions. With an empty id, all versions of
        the key are left out. Raises `QuorumNotMet`.
        """
        bucket_id, latest = bucket.bucket_id, latest_null(bucket.properties)
        key, version_id = start_after
        resumed = _Resumed(key.encode() + AFTER_COMPANIONS if key else b"")
        if version_id and key.startswith(prefix):
            resumed = await self._resume(bucket_id, quorum, key, version_id, latest)
        fetched = FETCH_GROUPED if delimiter else FETCH
        first = Scan(bucket_id, resumed.after, prefix.encode(), fetched, quorum.strict)

        async def collect(merge: MergedScan) -> VersionPage:
            order = VersionOrder(
                resumed.key, resumed.null, is_latest=resumed.is_latest, latest_null=latest
            )
            return await _collect(VersionScan(merge, order), prefix, delimiter, key, limit)

        return await self.lister.scan(quorum, first, collect)

    async def _resume(
        self, bucket_id: bytes, quorum: QuorumOptions, key: str, version_id: str, latest: int
    ) -> _Resumed:
        """Return where a listing goes on after a version. `latest` is the `latest_null`."""

        async def look(merge: MergedScan) -> tuple[Version | None, FileVersion | None]:
            """Return the version `null` and the newest version."""
            order, null = VersionOrder(latest_null=latest), None
            ready = list[FileVersion]()
            while not ready and (found := await merge.next()) is not None:
                ready = order.add(found[0].decode(), found[1])
                null = null or order.null
            return null, next(iter(ready or order.finish()), None)

        null, newest = await self.scan(bucket_id, quorum, key, NEWEST, look)
        if version_id == NULL:
            if null is None:
                # It was deleted since the last page. Begin again with the file's newest version,
                # because to list a version twice is better than to leave one out.
                return _Resumed(key.encode())
            after = record_key(key, make_id(null_place(null, latest), SALT_MAX))
            return _Resumed(after.encode(), key, is_latest=False)
        if null is not None and null_place(null, latest) > stamp_of(version_id):
            null = None  # It was listed before.
        is_latest = null is not None
        if newest is not None and newest.id != NULL:
            is_latest = newest.id > version_id
        return _Resumed(record_key(key, version_id).encode(), key, null, is_latest)

    async def scan(
        self,
        bucket_id: bytes,
        quorum: QuorumOptions,
        key: str,
        fetched: int,
        use: Callable[[MergedScan], Awaitable[T]],
        *,
        full: bool = False,
    ) -> T:
        """Return the result of `use`, which reads the records of one file."""
        first = Scan(bucket_id, b"", key.encode(), fetched, quorum.strict, file=True, full=full)
        return await self.lister.scan(quorum, first, use)


def _are_equal(record: Record, copies: dict[str, Record], quorum: QuorumOptions) -> bool:
    """Return True if all nodes that a read asks have this record."""
    return len(copies) == quorum.r and all(map(record.has_same_versions, copies.values()))


async def _first_version(merge: MergedScan) -> FileVersion | None:
    return await VersionScan(merge).next()


async def _collect(
    versions: VersionScan, prefix: str, delimiter: str, start_key: str, limit: int
) -> VersionPage:
    found: list[FileVersion] = []
    prefixes: list[str] = []
    last = "", ""
    while (version := await versions.next()) is not None:
        group = group_of(version.key, prefix, delimiter)
        if group and group == start_key:
            versions.skip(group)
            continue
        if len(found) + len(prefixes) >= limit:
            return VersionPage(versions=tuple(found), prefixes=tuple(prefixes), next=last)
        if group:
            prefixes.append(group)
            versions.skip(group)
            last = group, ""
        else:
            found.append(version)
            last = version.key, version.id
    return VersionPage(versions=tuple(found), prefixes=tuple(prefixes), next=None)
