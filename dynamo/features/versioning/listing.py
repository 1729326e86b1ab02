"""Listings of all versions of files, page by page."""

import attrs
from msgspec.structs import replace

from dynamo.features.versioning.reader import NEWEST_FETCH, VersionScan
from dynamo.features.versioning.rules.file_versions import (
    SALT_MAX,
    FileVersion,
    VersionSorter,
    max_null_stamp,
    null_order_stamp,
)
from dynamo.kernel.coordinator.coordinator import Coordinator
from dynamo.kernel.coordinator.file_scan import FileScan
from dynamo.kernel.coordinator.listing import PageQuery
from dynamo.kernel.coordinator.merged_scan import MergedScan
from dynamo.kernel.coordinator.quorum_options import QuorumOptions
from dynamo.kernel.coordinator.replicas import Replicas
from dynamo.kernel.coordinator.requests import RequestOptions
from dynamo.kernel.coordinator.skipping_scan import TOMBSTONES, DeadKeySkippingScan
from dynamo.kernel.model.folders import AFTER_COLOCATED, common_prefix_of
from dynamo.kernel.model.formats.versions import (
    FOLLOWING_ID_LENGTH,
    NULL,
    make_version_id,
    record_key,
    stamp_of,
)
from dynamo.kernel.model.record import Version


@attrs.frozen
class VersionPage:
    """A page of a listing of all versions, ordered by key, and the newest first for each key."""

    versions: tuple[FileVersion, ...]
    prefixes: tuple[str, ...]
    next: tuple[str, str] | None
    """The cursor (key, version ID), or None on the last page. A common prefix has an empty ID."""

    lookahead: tuple[FileVersion, ...] = ()
    """The version after the cursor, if there is a cursor."""


@attrs.frozen
class _ResumePoint:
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
    delimiter: str = "",
    start_after: tuple[str, str] = ("", ""),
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
    bucket_info = await replicas.find_bucket(bucket)
    quorum = replicas.quorum_for(bucket_info, options, "listing")
    query = PageQuery(prefix, delimiter, key, limit, bounded)
    null_stamp_max = max_null_stamp(bucket_info.properties)

    async def collect_page(merge: MergedScan) -> VersionPage:
        order = VersionSorter(
            resume_point.key,
            resume_point.null,
            is_latest=resume_point.is_latest,
            latest_null=null_stamp_max,
        )
        return await _collect_versions(
            DeadKeySkippingScan(merge, TOMBSTONES, bounded), order, query
        )

    with replicas.in_flight.track():
        resume_point = _ResumePoint(key.encode() + AFTER_COLOCATED if key else b"")
        if version_id and key.startswith(prefix):
            resume_point = await _find_resume_point(
                replicas, bucket_info.bucket_id, quorum, key, version_id, null_stamp_max
            )
        first_scan = replace(
            query.first_scan(bucket_info.bucket_id, resume_point.after, quorum), all_versions=True
        )
        return await replicas.scanner.scan(quorum, first_scan, collect_page)


async def _find_resume_point(
    replicas: Replicas,
    bucket_id: bytes,
    quorum: QuorumOptions,
    key: str,
    version_id: str,
    null_stamp_max: int,
) -> _ResumePoint:
    """Compute the state needed to resume a listing after the given key and version ID."""

    async def find_null_and_newest(merge: MergedScan) -> tuple[Version | None, FileVersion | None]:
        """Return the version `null` and the newest version."""
        order = VersionSorter(latest_null=null_stamp_max)
        null_version = None
        versions = list[FileVersion]()
        records = FileScan(merge)
        while not versions and (entry := await records.next()) is not None:
            versions = order.add(entry[0].decode(), entry[1])
            null_version = null_version or order.null
        return null_version, next(iter(versions or order.finish()), None)

    null_version, newest_version = await replicas.scan_file(
        bucket_id, quorum, key, NEWEST_FETCH, find_null_and_newest
    )
    if version_id == NULL:
        if null_version is None:
            # The null version was deleted since the last page. Restart at the file's newest
            # version, because duplicates are safer than omissions.
            return _ResumePoint(key.encode())
        last_id = make_version_id(null_order_stamp(null_version, null_stamp_max), SALT_MAX)
        after = record_key(key, last_id.ljust(FOLLOWING_ID_LENGTH, "f"))
        return _ResumePoint(after.encode(), key, is_latest=False)
    if null_version is not None and null_order_stamp(null_version, null_stamp_max) > stamp_of(
        version_id
    ):
        null_version = None  # It was listed before.
    is_latest = null_version is not None
    if newest_version is not None and newest_version.id != NULL:
        is_latest = newest_version.id > version_id
    return _ResumePoint(record_key(key, version_id).encode(), key, null_version, is_latest)


async def _collect_versions(
    scan: DeadKeySkippingScan, order: VersionSorter, query: PageQuery
) -> VersionPage:
    prefix, delimiter, start_key, limit, _ = query
    version_scan = VersionScan(scan, order)
    versions: list[FileVersion] = []
    prefixes: list[str] = []
    cursor = "", ""
    while (version := await version_scan.next()) is not None:
        common_prefix = common_prefix_of(version.key, prefix, delimiter)
        if common_prefix and common_prefix == start_key:
            version_scan.skip(common_prefix)
            continue
        if len(versions) + len(prefixes) >= limit:
            return VersionPage(tuple(versions), tuple(prefixes), cursor, lookahead=(version,))
        scan.note_listed()
        if common_prefix:
            prefixes.append(common_prefix)
            version_scan.skip(common_prefix)
            cursor = common_prefix, ""
        else:
            versions.append(version)
            cursor = version.key, version.id
    return VersionPage(versions=tuple(versions), prefixes=tuple(prefixes), next=None)
