"""Reads a bucket's records and content for a backup."""

from __future__ import annotations

from collections.abc import AsyncIterator

import attrs
from msgspec.structs import replace

from dynamo.errors import DynamoError, MissingChunks, Refused
from dynamo.features.backup.rules.manifest import (
    SavedRecord,
    SavedVersion,
    StoredPiece,
    describe_version,
)
from dynamo.features.backup.rules.protocol import ContentWanted, ListedRecords
from dynamo.kernel.coordinator.bodies.uploads import CHUNK_BYTES
from dynamo.kernel.coordinator.coordinator import Coordinator
from dynamo.kernel.coordinator.requests import STRICT, ReadResult, RequestOptions
from dynamo.kernel.coordinator.scans import MergedScan
from dynamo.kernel.coordinator.skipping_scan import TOMBSTONES, SkippingScan
from dynamo.kernel.model.bucket import Bucket
from dynamo.kernel.model.formats.metadata import KEY_META
from dynamo.kernel.model.formats.parts import PARTS_META, encode_parts
from dynamo.kernel.model.formats.versions import version_id_of
from dynamo.kernel.model.record import UNREADABLE, Version
from dynamo.kernel.quorum.counting import majority
from dynamo.kernel.wire.peer_messages import Scan
from dynamo.runtime.outcomes import results_in_batches

LISTED_MAX = 1000
"""Maximum versions and tombstones scanned per listing request."""

VERIFIED_AT_ONCE = 4

CONTENT_MISSING = "Some of the file's content is not on any reachable node."


def safe_options(coordinator: Coordinator, bucket: Bucket) -> RequestOptions:
    """Return strict quorum options with the bucket's R and W, raised to at least a majority."""
    quorum = coordinator.replicas.quorum_for(bucket, STRICT, "read")
    needed = majority(quorum.n)
    return RequestOptions(
        quorum="strict",
        r=None if quorum.r >= needed else "quorum",
        w=None if quorum.w >= needed else "quorum",
    )


@attrs.frozen
class BackupSource:
    coordinator: Coordinator
    bucket: Bucket

    async def list_records(self, after: str, until: str | None) -> ListedRecords:
        """List the next records, excluding incomplete multipart uploads. Raises `QuorumNotMet`."""

        async def collect(merge: MergedScan) -> ListedRecords:
            records = list[SavedRecord]()
            seen = 0
            scan = SkippingScan(merge, TOMBSTONES, True)
            while (found := await scan.next()) is not None:
                name = found[0].decode()
                record = found[1]
                if until is not None and name > until:
                    break
                key = name.partition("\0")[0]
                version_id = version_id_of(name)
                if key and version_id:
                    if record is UNREADABLE:
                        why = "Too few replicas of the file are readable."
                        records.append(SavedRecord(key, version_id, problem=why))
                    elif live := record.siblings():
                        described = tuple([describe_version(version) for version in live])
                        records.append(SavedRecord(key, version_id, described))
                if record.siblings():
                    scan.note_listed()
                seen += len(record.versions) or 1
                if seen >= LISTED_MAX:
                    return ListedRecords(records, name)
            return ListedRecords(records, None)

        replicas = self.coordinator.replicas
        options = safe_options(self.coordinator, self.bucket)
        quorum = replicas.quorum_for(self.bucket, options, "listing")
        first = Scan(self.bucket.bucket_id, after.encode(), b"", LISTED_MAX, quorum.strict)
        with replicas.in_flight.work():
            return await replicas.scanner.scan(quorum, first, collect)

    async def read_records(self, names: list[tuple[str, str]]) -> list[SavedRecord]:
        """Read records with their inline content or chunk digests."""
        options = safe_options(self.coordinator, self.bucket)
        return await results_in_batches(self._read(*name, options) for name in names)

    async def _read(self, key: str, version_id: str, options: RequestOptions) -> SavedRecord:
        try:
            found = await self.coordinator.replicas.read(self.bucket, key, options, version_id)
            versions = [await self._with_content(found, v) for v in found.record.siblings()]
        except DynamoError as error:
            why = CONTENT_MISSING if isinstance(error, MissingChunks) else str(error)
            return SavedRecord(key, version_id, problem=why)
        return SavedRecord(key, version_id, tuple(versions))

    async def _with_content(self, found: ReadResult, version: Version) -> SavedVersion:
        saved = describe_version(version)
        if not version.chunks:
            return replace(saved, body=version.body)
        spans = version.spans(0, version.size)
        saved = replace(saved, chunks=tuple(StoredPiece(version.chunks[n], s) for n, _, s in spans))
        if PARTS_META not in version.meta:
            return saved
        parts = await self.coordinator.contents.parts(found, version)
        return replace(saved, body=encode_parts(parts)[0])

    async def stream(self, wanted: ContentWanted) -> AsyncIterator[bytes]:
        """Stream a version's stored bytes. Raise `Refused` if it no longer exists."""
        found, stored = await self._find_stored(wanted)
        return self.coordinator.contents.stream(found, stored, wanted.start, wanted.stop)

    async def is_readable(self, wanted: ContentWanted) -> bool:
        """Return True if a byte range is readable. Raise `Refused` if the version no longer exists.

        Reading continues after an error, so that every damaged chunk is queued for repair.
        """
        found, stored = await self._find_stored(wanted)

        async def read(start: int) -> bool:
            stop = min(start + CHUNK_BYTES, wanted.stop)
            try:
                async for _ in self.coordinator.contents.stream(found, stored, start, stop):
                    pass
            except MissingChunks:
                return False
            return True

        starts = range(wanted.start, wanted.stop, CHUNK_BYTES)
        return all(await results_in_batches(map(read, starts), VERIFIED_AT_ONCE))

    async def _find_stored(self, wanted: ContentWanted) -> tuple[ReadResult, Version]:
        """Return a version without its encryption key, so that it is read as ciphertext."""
        options = safe_options(self.coordinator, self.bucket)
        read = self.coordinator.replicas.read
        found = await read(self.bucket, wanted.key, options, wanted.version_id)
        for version in found.record.siblings():
            is_wanted = (version.stamp, version.etag) == (wanted.stamp, wanted.etag)
            if is_wanted and wanted.start < wanted.stop <= version.size:
                meta = {name: text for name, text in version.meta.items() if name != KEY_META}
                return found, replace(version, meta=meta)
        raise Refused("replaced", "The file was overwritten during every attempt to read it.")
