"""Reads a bucket's records and content for a backup."""

from bisect import bisect_left
from collections.abc import AsyncIterator
from itertools import accumulate

import attrs
from msgspec.structs import replace

from dynamo.errors import DynamoError, MissingChunks, OperationRefused
from dynamo.features.record_transfer.rules.protocol import ContentWanted, ListedRecords
from dynamo.features.record_transfer.rules.records import (
    SavedRecord,
    SavedVersion,
    StoredPiece,
    to_saved_version,
)
from dynamo.kernel.coordinator.bodies.uploads import CHUNK_BYTES
from dynamo.kernel.coordinator.coordinator import Coordinator
from dynamo.kernel.coordinator.merged_scan import MergedScan
from dynamo.kernel.coordinator.requests import STRICT, ReadResult, RequestOptions
from dynamo.kernel.coordinator.skipping_scan import TOMBSTONES, DeadKeySkippingScan
from dynamo.kernel.model.bucket import Bucket
from dynamo.kernel.model.formats.metadata import KEY_META
from dynamo.kernel.model.formats.parts import PARTS_META, encode_parts
from dynamo.kernel.model.formats.versions import version_id_of
from dynamo.kernel.model.record import UNREADABLE, Version
from dynamo.kernel.quorum.counting import majority
from dynamo.kernel.wire.peer_messages import Scan
from dynamo.runtime.outcomes import gather_in_batches

LISTED_MAX = 1000
"""Maximum versions and tombstones scanned per listing request."""

VERIFY_CONCURRENCY = 4

CONTENT_MISSING = "Some of the file's content is not on any reachable node."


def majority_quorum_options(coordinator: Coordinator, bucket: Bucket) -> RequestOptions:
    """Return strict quorum options with the bucket's R and W, raised to at least a majority."""
    quorum = coordinator.replicas.quorum_for(bucket, STRICT, "read")
    min_replicas = majority(quorum.n)
    return RequestOptions(
        quorum="strict",
        r=None if quorum.r >= min_replicas else "quorum",
        w=None if quorum.w >= min_replicas else "quorum",
    )


def _list_pieces(version: Version) -> tuple[StoredPiece, ...]:
    """Return the chunks of a version's content. A loop over a huge one would stall the reactor."""
    if version.sizes:
        sizes = version.sizes[: bisect_left([*accumulate(version.sizes)], version.size) + 1]
    else:
        full_chunks, remainder = divmod(version.size, version.chunk_size)
        sizes = (version.chunk_size,) * full_chunks + ((remainder,) if remainder else ())
    return tuple(map(StoredPiece, version.chunks, sizes, strict=False)) if version.size else ()


@attrs.frozen
class BucketExporter:
    coordinator: Coordinator
    bucket: Bucket

    async def list_records(self, after: str, until: str | None) -> ListedRecords:
        """List the next records, excluding incomplete multipart uploads. Raises `QuorumNotMet`."""

        async def collect_records(merge: MergedScan) -> ListedRecords:
            records = list[SavedRecord]()
            scanned_count = 0
            scan = DeadKeySkippingScan(merge, TOMBSTONES, True)
            while (row := await scan.next()) is not None:
                name = row[0].decode()
                record = row[1]
                if until is not None and name > until:
                    break
                key = name.partition("\0")[0]
                version_id = version_id_of(name)
                if key and version_id:
                    if record is UNREADABLE:
                        problem = "Too few replicas of the file are readable."
                        records.append(SavedRecord(key, version_id, problem=problem))
                    elif siblings := record.siblings():
                        versions = tuple([to_saved_version(version) for version in siblings])
                        records.append(SavedRecord(key, version_id, versions))
                if record.siblings():
                    scan.note_listed()
                scanned_count += len(record.versions) or 1
                if scanned_count >= LISTED_MAX:
                    return ListedRecords(records, name)
            return ListedRecords(records, None)

        replicas = self.coordinator.replicas
        options = majority_quorum_options(self.coordinator, self.bucket)
        quorum = replicas.quorum_for(self.bucket, options, "listing")
        first_scan = Scan(self.bucket.bucket_id, after.encode(), b"", LISTED_MAX, quorum.strict)
        with replicas.in_flight.track():
            return await replicas.scanner.scan(quorum, first_scan, collect_records)

    async def read_records(self, names: list[tuple[str, str]]) -> list[SavedRecord]:
        """Read records with their inline content or chunk digests."""
        options = majority_quorum_options(self.coordinator, self.bucket)
        return await gather_in_batches(self._read_record(*name, options) for name in names)

    async def _read_record(self, key: str, version_id: str, options: RequestOptions) -> SavedRecord:
        try:
            lookup = await self.coordinator.replicas.read(self.bucket, key, options, version_id)
            versions = [await self._export_version(lookup, v) for v in lookup.record.siblings()]
        except DynamoError as error:
            problem = CONTENT_MISSING if isinstance(error, MissingChunks) else str(error)
            return SavedRecord(key, version_id, problem=problem)
        return SavedRecord(key, version_id, tuple(versions))

    async def _export_version(self, lookup: ReadResult, version: Version) -> SavedVersion:
        saved = to_saved_version(version)
        if not version.chunks:
            return replace(saved, body=version.body)
        saved = replace(saved, chunks=_list_pieces(version))
        if PARTS_META not in version.meta:
            return saved
        parts = await self.coordinator.contents.parts(lookup, version)
        return replace(saved, body=encode_parts(parts)[0])

    async def stream(self, request: ContentWanted) -> AsyncIterator[bytes]:
        """Stream a version's stored bytes. Raise `OperationRefused` if it no longer exists."""
        lookup, stored_version = await self._find_ciphertext_version(request)
        return self.coordinator.contents.stream(lookup, stored_version, request.start, request.stop)

    async def is_readable(self, request: ContentWanted) -> bool:
        """Return True if a range is readable. Raise `OperationRefused` if the version is gone.

        Reading continues after an error, so that every damaged chunk is queued for repair.
        """
        lookup, stored_version = await self._find_ciphertext_version(request)

        async def verify_chunk(start: int) -> bool:
            stop = min(start + CHUNK_BYTES, request.stop)
            try:
                async for _ in self.coordinator.contents.stream(
                    lookup, stored_version, start, stop
                ):
                    pass
            except MissingChunks:
                return False
            return True

        starts = range(request.start, request.stop, CHUNK_BYTES)
        return all(await gather_in_batches(map(verify_chunk, starts), VERIFY_CONCURRENCY))

    async def _find_ciphertext_version(self, request: ContentWanted) -> tuple[ReadResult, Version]:
        """Return a version without its encryption key, so that it is read as ciphertext."""
        options = replace(majority_quorum_options(self.coordinator, self.bucket), brief=True)
        read = self.coordinator.replicas.read
        lookup = await read(self.bucket, request.key, options, request.version_id)
        for version in lookup.record.siblings():
            is_match = (version.stamp, version.etag) == (request.stamp, request.etag)
            if is_match and request.start < request.stop <= version.size:
                meta = {name: text for name, text in version.meta.items() if name != KEY_META}
                return lookup, replace(version, meta=meta)
        raise OperationRefused(
            "replaced", "The file was overwritten during every attempt to read it."
        )
