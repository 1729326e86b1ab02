"""Writes, reads and lists files in versioned buckets.

A write reads the newest version and picks a higher timestamp, so it follows every acknowledged
write.

Each version is a separate record, so merging cannot deduplicate retries. Instead, a retry finds and
completes the earlier attempt's version. Attempts that miss each other each create a version.
"""

import attrs
from msgspec.structs import replace

from dynamo.errors import QuorumNotMet
from dynamo.features.versioning.current_versions import CurrentVersionScan
from dynamo.features.versioning.reader import (
    AttemptRecord,
    VersionScan,
    find_attempts,
    find_newest,
    peek_newest,
)
from dynamo.features.versioning.rules.file_versions import (
    VersionSorter,
    make_delete_marker,
    max_null_stamp,
    versioning_of,
)
from dynamo.features.versioning.rules.history import with_history
from dynamo.kernel.coordinator.default_lock import extend_default_lock
from dynamo.kernel.coordinator.listing import PageQuery, collect_page
from dynamo.kernel.coordinator.merged_scan import MergedScan
from dynamo.kernel.coordinator.quorum_options import QuorumOptions
from dynamo.kernel.coordinator.replicas import Replicas
from dynamo.kernel.coordinator.requests import Page, ReadResult, RequestOptions, WriteResult
from dynamo.kernel.coordinator.write_request import WriteRequest
from dynamo.kernel.model.bucket import Bucket
from dynamo.kernel.model.dates import NEW_FILE, latest_dating
from dynamo.kernel.model.folders import AFTER_COLOCATED
from dynamo.kernel.model.formats.authors import with_author
from dynamo.kernel.model.formats.versions import (
    NULL,
    PRIVATE_DOT,
    is_delete_marker,
    make_version_id,
    record_key,
)
from dynamo.kernel.model.record import EMPTY, Record, Version


@attrs.frozen
class VersionedFiles:
    """Implements the coordinator's `Files` extension point for versioned buckets."""

    replicas: Replicas

    async def write(self, bucket: Bucket, key: str, request: WriteRequest) -> WriteResult:
        """Store a new version or delete marker. A retry reuses the earlier attempt's version ID.

        Even a first attempt searches for others, because it may have stalled while the client
        retried on another node. An unreadable version does not block the write.
        """
        replicas = self.replicas
        quorum = request.quorum
        attempt = request.attempt
        draft = request.draft or with_author(
            make_delete_marker(replicas.write_id(attempt)), request.author
        )
        is_enabled = versioning_of(bucket.properties) == "Enabled"
        if is_enabled:
            draft = replace(draft, meta={**draft.meta, PRIVATE_DOT: ""})
        attempts = list[AttemptRecord]()
        if attempt is not None and is_enabled:
            newest, attempts = await find_attempts(
                replicas, bucket.bucket_id, quorum, key, attempt.write
            )
        else:
            newest = await peek_newest(replicas, bucket.bucket_id, quorum, key)
        newest_stamp = 0 if newest is None else max(newest.stamp, newest.version.stamp)
        if is_enabled and not attempts:
            version_id = make_version_id(replicas.stamp(newest_stamp), replicas.rng.getrandbits(32))
            request = replace(request, context={}, attempt=None, is_new_key=True)
        else:
            version_id = attempts[0][0] if attempts else NULL
            request = replace(request, attempt=attempt and replace(attempt, first=False))
        raw_key = record_key(key, version_id).encode()
        replaced = NEW_FILE if newest is None else latest_dating([newest.version])
        draft = extend_default_lock(draft, request.default_lock, replaced)
        request = replace(
            request,
            key=raw_key,
            draft=with_history(draft, newest),
            after=newest_stamp,
            replaced=replaced,
        )
        return replace(await replicas.write(request), version_id=version_id)

    async def read(self, bucket: Bucket, key: str, options: RequestOptions) -> ReadResult:
        """Return the newest version. If that is a delete marker, it is shown as deleted."""
        replicas = self.replicas
        quorum = replicas.quorum_for(bucket, options, "read")
        # A scan yields no vector clocks, and repairs replicas only if it is linearizable.
        with_body = options.brief and quorum.is_exact
        keeps_siblings = bucket.properties.conflicts == "siblings"  # After a merge of clusters.
        while True:
            newest, nodes = await find_newest(
                replicas, bucket, quorum, key, full=True, with_body=with_body
            )
            if (
                newest is not None
                and not keeps_siblings
                and _has_needed_data(version := _marker_to_tombstone(newest.version), options)
            ):
                return ReadResult(
                    bucket=bucket,
                    key=key,
                    coordinator=replicas.view.name,
                    replicas=nodes,
                    record=Record({}, (version,)),
                    clocks={},
                    version_id=newest.id,
                )
            current_bucket = await replicas.find_bucket(bucket.name)
            read_result = await replicas.read(
                current_bucket, key, options, newest.id if newest else NULL
            )
            if newest is None or read_result.record.siblings():
                # The version `null` may have become a delete marker.
                versions = tuple(map(_marker_to_tombstone, read_result.record.versions))
                return replace(read_result, record=replace(read_result.record, versions=versions))
            # The version was deleted concurrently. Find the next one.

    async def read_metadata(
        self, bucket: Bucket, key: str, quorum: QuorumOptions, write: bytes
    ) -> Record:
        if write:
            _, attempts = await find_attempts(self.replicas, bucket.bucket_id, quorum, key, write)
            if attempts:
                return attempts[0][1]
        newest, _ = await find_newest(self.replicas, bucket, quorum, key)
        return EMPTY if newest is None or newest.is_delete_marker else Record({}, (newest.version,))

    async def locate(self, bucket: Bucket, key: str, quorum: QuorumOptions) -> str:
        try:
            newest, _ = await find_newest(self.replicas, bucket, quorum, key)
        except QuorumNotMet:
            # Fall back to R=1: operators need to locate replicas most when nodes are down.
            single_replica = self.replicas.quorum_for(bucket, RequestOptions(r=1), "look-up")
            newest, _ = await find_newest(self.replicas, bucket, single_replica, key)
        return record_key(key, newest.id if newest else NULL)

    async def list(self, bucket: Bucket, query: PageQuery, quorum: QuorumOptions) -> Page:
        async def collect_current(merge: MergedScan) -> Page:
            order = VersionSorter(latest_null=max_null_stamp(bucket.properties))
            return await collect_page(
                merge, query, lambda scan: CurrentVersionScan(VersionScan(scan, order))
            )

        after = query.start_after.encode() + AFTER_COLOCATED if query.start_after else b""
        first_scan = query.first_scan(bucket.bucket_id, after, quorum)
        return await self.replicas.scanner.scan(quorum, first_scan, collect_current)


def _has_needed_data(version: Version, options: RequestOptions) -> bool:
    """Return True if a scanned version has all the data that the read needs."""
    return not version.stripped or (options.brief and version.chunk_size > 0)


def _marker_to_tombstone(version: Version) -> Version:
    """Present a delete marker as a tombstone. Return other versions unchanged."""
    return replace(version, deleted=True, stripped=False) if is_delete_marker(version) else version
