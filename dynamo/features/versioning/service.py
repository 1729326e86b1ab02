"""The files of a bucket that keeps all versions, as the coordinator writes, reads and lists them.

A write looks for the newest version, and takes a higher stamp. So a version is never older than one
that was acknowledged before.

Each version has a record of its own, so merging never joins the tries of a request that a client
repeats. A retry looks for the version of an earlier try, and completes that. Tries that do not find
each other make a version each.
"""

from __future__ import annotations

import attrs
from msgspec.structs import replace

from dynamo.errors import QuorumNotMet
from dynamo.features.versioning.reader import NEWEST, Try, VersionScan, find_newest, find_tries
from dynamo.features.versioning.rules.file_versions import (
    FileVersion,
    VersionOrder,
    latest_null,
    make_delete_marker,
    versioning_of,
)
from dynamo.features.versioning.rules.history import with_history
from dynamo.kernel.coordinator.listing import AFTER_COMPANIONS, PageQuery, collect_page
from dynamo.kernel.coordinator.quorum_options import QuorumOptions
from dynamo.kernel.coordinator.replicas import Replicas
from dynamo.kernel.coordinator.requests import Page, ReadResult, RequestOptions, WriteResult
from dynamo.kernel.coordinator.scans import MergedScan
from dynamo.kernel.coordinator.write_order import WriteOrder
from dynamo.kernel.model.bucket import Bucket
from dynamo.kernel.model.formats.authors import with_author
from dynamo.kernel.model.formats.versions import NULL, is_delete_marker, make_id, record_key
from dynamo.kernel.model.record import EMPTY, Record, Version


@attrs.frozen
class VersionedFiles:
    """The coordinator's `Files` for buckets with versioning."""

    replicas: Replicas

    async def write(self, bucket: Bucket, key: str, order: WriteOrder) -> WriteResult:
        """Store a new version, or a delete marker. A repeated write gets the id that it had before.

        Earlier tries are looked for even if the client says that this is the first one. This
        request may have waited at a sleeping node while the client repeated it elsewhere.

        A version that nobody can read does not keep clients from storing a new one.
        """
        replicas, quorum, attempt = self.replicas, order.quorum, order.attempt
        draft = order.draft or with_author(
            make_delete_marker(replicas.write_id(attempt)), order.author
        )
        is_enabled, tries = versioning_of(bucket.properties) == "Enabled", list[Try]()
        if attempt is not None and is_enabled:
            newest, tries = await find_tries(replicas, bucket.bucket_id, quorum, key, attempt.write)
        else:
            newest = await replicas.scan_file(bucket.bucket_id, quorum, key, NEWEST, _first_version)
        after = 0 if newest is None else max(newest.stamp, newest.version.stamp)
        if is_enabled and not tries:
            version_id = make_id(replicas.stamp(after), replicas.rng.getrandbits(32))
            order = replace(order, context={}, attempt=None, is_new_key=True)
        else:
            version_id = tries[0][0] if tries else NULL
            order = replace(order, attempt=attempt and replace(attempt, first=False))
        raw = record_key(key, version_id).encode()
        order = replace(order, key=raw, draft=with_history(draft, newest), after=after)
        return replace(await replicas.write(order), version_id=version_id)

    async def read(self, bucket: Bucket, key: str, options: RequestOptions) -> ReadResult:
        """Return the newest version. If that is a delete marker, it is shown as deleted."""
        replicas = self.replicas
        quorum = replicas.quorum_for(bucket, options, "read")
        while True:
            newest, nodes = await find_newest(replicas, bucket, quorum, key, full=True)
            if newest is not None and _is_enough(version := _as_shown(newest.version), options):
                return ReadResult(
                    bucket=bucket,
                    key=key,
                    coordinator=replicas.view.name,
                    replicas=nodes,
                    record=Record({}, (version,)),
                    clocks={},
                    version_id=newest.id,
                )
            present = await replicas.find_bucket(bucket.name)
            found = await replicas.read(present, key, options, newest.id if newest else NULL)
            if newest is None or found.record.siblings():
                # The version `null` may have become a delete marker.
                shown = tuple(map(_as_shown, found.record.versions))
                return replace(found, record=replace(found.record, versions=shown))
            # Somebody has deleted this version in the meantime, so look for the next one.

    async def look(self, bucket: Bucket, key: str, quorum: QuorumOptions) -> Record:
        newest, _ = await find_newest(self.replicas, bucket, quorum, key)
        return EMPTY if newest is None or newest.is_delete_marker else Record({}, (newest.version,))

    async def locate(self, bucket: Bucket, key: str, quorum: QuorumOptions) -> str:
        try:
            newest, _ = await find_newest(self.replicas, bucket, quorum, key)
        except QuorumNotMet:
            # Operators look for copies above all when nodes are away.
            alone = self.replicas.quorum_for(bucket, RequestOptions(r=1), "look-up")
            newest, _ = await find_newest(self.replicas, bucket, alone, key)
        return record_key(key, newest.id if newest else NULL)

    async def list(self, bucket: Bucket, query: PageQuery, quorum: QuorumOptions) -> Page:
        async def collect(merge: MergedScan) -> Page:
            order = VersionOrder(latest_null=latest_null(bucket.properties))
            return await collect_page(
                merge, query, lambda scan: _CurrentFiles(VersionScan(scan, order))
            )

        after = query.start_after.encode() + AFTER_COMPANIONS if query.start_after else b""
        first = query.first_scan(bucket.bucket_id, after, quorum)
        return await self.replicas.scanner.scan(quorum, first, collect)


@attrs.define(eq=False)
class _CurrentFiles:
    """The files of a bucket with versioning, each with its current version."""

    versions: VersionScan

    async def next(self) -> tuple[bytes, Record] | None:
        """Return the next file that is not deleted, None at the end."""
        while (found := await self.versions.next()) is not None:
            self.versions.skip(f"{found.key}\0")
            if not found.is_delete_marker:
                return found.key.encode(), Record({}, (found.version,))
        return None

    def skip(self, group: bytes) -> None:
        """Skip all files whose names begin with `group`."""
        self.versions.skip(group.decode())


async def _first_version(merge: MergedScan) -> FileVersion | None:
    return await VersionScan(merge).next()


def _is_enough(version: Version, options: RequestOptions) -> bool:
    """Return True if a version has as much of its content as a read wants."""
    return not version.stripped or (options.brief and version.chunk_size > 0)


def _as_shown(version: Version) -> Version:
    """Return the current version of a file as a read shows it. A delete marker is deleted."""
    return replace(version, deleted=True, stripped=False) if is_delete_marker(version) else version
