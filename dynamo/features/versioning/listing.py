"""Listings of all versions of files, page by page."""

from __future__ import annotations

import attrs
from msgspec.structs import replace

from dynamo.features.versioning.reader import NEWEST, VersionScan
from dynamo.features.versioning.rules.file_versions import (
    SALT_MAX,
    FileVersion,
    VersionOrder,
    latest_null,
    null_position,
)
from dynamo.kernel.coordinator.coordinator import Coordinator
from dynamo.kernel.coordinator.file_scan import FileScan
from dynamo.kernel.coordinator.listing import PageQuery
from dynamo.kernel.coordinator.quorum_options import QuorumOptions
from dynamo.kernel.coordinator.replicas import Replicas
from dynamo.kernel.coordinator.requests import RequestOptions
from dynamo.kernel.coordinator.scans import MergedScan
from dynamo.kernel.coordinator.skipping_scan import TOMBSTONES, SkippingScan
from dynamo.kernel.model.folders import AFTER_COLOCATED, group_of
from dynamo.kernel.model.formats.versions import NULL, make_id, record_key, stamp_of
from dynamo.kernel.model.record import Version


@attrs.frozen(kw_only=True)
class VersionPage:
    """A page of a listing of all versions, ordered by key, and the newest first for each key."""

    versions: tuple[FileVersion, ...]
    prefixes: tuple[str, ...]
    next: tuple[str, str] | None
    """The cursor (key, version ID), or None on the last page. A common prefix has an empty ID."""


@attrs.frozen
class _Resumed:
    """The state needed to resume a version listing."""

    after: bytes
    """The last record that was listed."""

    key: str = ""
    """The partially listed file, or "" if the page starts with a new file."""

    null: Version | None = None
    is_latest: bool = True


async def list_file_versions(
    coordinator: Coordinator,
    bucket: str,
    *,
    prefix: str,
    delimiter: str,
    start_after: tuple[str, str],
    limit: int,
    options: RequestOptions,
    bounded: bool = False,
) -> VersionPage:
    """List at most `limit` versions and common prefixes. Raises `NoSuchBucket` and `QuorumNotMet`.

    `start_after` is (key, version ID). An empty ID skips all versions of that key. `bounded` is
    as in `Coordinator.list`.
    """
    replicas = coordinator.replicas
    (key, version_id) = start_after
    found = await replicas.find_bucket(bucket)
    quorum = replicas.quorum_for(found, options, "listing")
    query = PageQuery(prefix, delimiter, key, limit, bounded)
    latest = latest_null(found.properties)

    async def collect(merge: MergedScan) -> VersionPage:
        order = VersionOrder(
            resumed.key, resumed.null, is_latest=resumed.is_latest, latest_null=latest
        )
        return await _collect(SkippingScan(merge, TOMBSTONES, bounded), order, query)

    with replicas.in_flight.work():
        resumed = _Resumed(key.encode() + AFTER_COLOCATED if key else b"")
        if version_id and key.startswith(prefix):
            resumed = await _resume(replicas, found.bucket_id, quorum, key, version_id, latest)
        first = replace(query.first_scan(found.bucket_id, resumed.after, quorum), all_versions=True)
        return await replicas.scanner.scan(quorum, first, collect)


async def _resume(
    replicas: Replicas,
    bucket_id: bytes,
    quorum: QuorumOptions,
    key: str,
    version_id: str,
    latest: int,
) -> _Resumed:
    """Compute the state needed to resume a listing after the given key and version ID."""

    async def find(merge: MergedScan) -> tuple[Version | None, FileVersion | None]:
        """Return the version `null` and the newest version."""
        order = VersionOrder(latest_null=latest)
        null = None
        ready = list[FileVersion]()
        records = FileScan(merge)
        while not ready and (found := await records.next()) is not None:
            ready = order.add(found[0].decode(), found[1])
            null = null or order.null
        return null, next(iter(ready or order.finish()), None)

    null, newest = await replicas.scan_file(bucket_id, quorum, key, NEWEST, find)
    if version_id == NULL:
        if null is None:
            # The null version was deleted since the last page. Restart at the file's newest
            # version, because duplicates are safer than omissions.
            return _Resumed(key.encode())
        after = record_key(key, make_id(null_position(null, latest), SALT_MAX))
        return _Resumed(after.encode(), key, is_latest=False)
    if null is not None and null_position(null, latest) > stamp_of(version_id):
        null = None  # It was listed before.
    is_latest = null is not None
    if newest is not None and newest.id != NULL:
        is_latest = newest.id > version_id
    return _Resumed(record_key(key, version_id).encode(), key, null, is_latest)


async def _collect(scan: SkippingScan, order: VersionOrder, query: PageQuery) -> VersionPage:
    prefix, delimiter, start_key, limit, _ = query
    versions = VersionScan(scan, order)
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
        scan.note_listed()
        if group:
            prefixes.append(group)
            versions.skip(group)
            last = group, ""
        else:
            found.append(version)
            last = version.key, version.id
    return VersionPage(versions=tuple(found), prefixes=tuple(prefixes), next=None)
