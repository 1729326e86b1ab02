"""Reads the versions and content of files in a mirror's source bucket."""

from collections.abc import AsyncGenerator, Sequence
from contextlib import aclosing
from typing import Literal

import attrs
import msgspec

from dynamo.errors import NotReady
from dynamo.features.deliveries.interfaces import DeliveryFailed
from dynamo.features.deliveries.rules.delete_order import DeletePermits
from dynamo.features.feed.rules.replica_states import last_stamp
from dynamo.features.mirrors.rules.last_copies import SourceRecordSummary
from dynamo.features.mirrors.rules.null_versions import find_erased_stamp
from dynamo.features.mirrors.stored_state import MirrorStateStore
from dynamo.features.versioning.rules.file_versions import versioning_of
from dynamo.features.versioning.rules.import_order import Rank, rank_version
from dynamo.kernel.coordinator.coordinator import Coordinator
from dynamo.kernel.coordinator.merged_scan import MergedScan
from dynamo.kernel.coordinator.node_scan import FETCH_KEYS
from dynamo.kernel.coordinator.requests import STRICT, ReadResult
from dynamo.kernel.model.bucket import Bucket
from dynamo.kernel.model.formats.metadata import KEY_META
from dynamo.kernel.model.formats.versions import NULL, stamp_of, version_id_of
from dynamo.kernel.model.record import DECIDED, Record, Version

VERSIONS_MAX = 100_000
"""Maximum versions of one file that a mirror loads into memory."""

CATCH_UP_MS = 600_000
"""How long a mirror waits for hinted handoff to deliver a write to its owners."""

ABSENT = Version("", 0, 0, b"", 0, "", deleted=True)
"""Placeholder for a record without versions: a tombstone older than every write."""

NO_RECORD = SourceRecordSummary(None)

SyncTask = Literal["follow", "audit", "compare", "repair"]
"""Why a file is synchronized: a feed event (`follow`), the background `audit`, or verification
(`compare`, `repair`). Only `follow` and `repair` write to the target."""


@attrs.frozen
class FileToSync:
    """A file to replicate or compare."""

    key: str
    changed_ms: int = 0
    reported_version: Version | None = None
    """The version that the change feed reported at `changed_ms`."""

    target_versions: frozenset[str] = frozenset()
    """Version ids found in the target's listing."""

    is_missed: bool = False
    """True if an audit has found that the copy differs."""

    permits: DeletePermits | None = None

    @property
    def reported_stamp(self) -> int:
        return 0 if self.reported_version is None else self.reported_version.stamp

    def may_delete(self) -> bool:
        """Return False if a delete must wait for earlier writes. The file is then sent again."""
        return self.permits is None or self.permits.request(self.key)


@attrs.frozen
class SourceVersion:
    """A version or tombstone in the source bucket."""

    key: str
    id: str
    version: Version
    read_result: ReadResult | None = None
    """The read result needed to stream the content, or None if the version came from a scan."""

    summary: SourceRecordSummary = NO_RECORD
    """The record summary that `OverwriteGuard` compares with the target copy."""

    sender: str = ""
    """The source bucket's id in the metadata of target copies."""

    @property
    def rank(self) -> Rank:
        return rank_version(self.id, self.version)


def find_newest_live(originals: Sequence[SourceVersion]) -> SourceVersion | None:
    """Return the current version or delete marker in the result of `read_versions`."""
    return next((each for each in reversed(originals) if not each.version.deleted), None)


def summarize_source(
    originals: Sequence[SourceVersion], current: SourceVersion | None
) -> SourceRecordSummary:
    """Summarize a file's source records for comparison with the target's current version."""
    summary = max(
        (original.summary for original in originals),
        key=lambda candidate: candidate.stamp or 0,
        default=NO_RECORD,
    )
    return summary._replace(etag=None if current is None else current.version.etag)


@attrs.frozen(repr=False)
class SourceBucketReader:
    coordinator: Coordinator
    bucket: Bucket

    state_store: MirrorStateStore | None = None
    """Persists the replication watermark before versions are sent. None when only comparing."""

    sender: str = ""

    reported_after_ms: int | None = None
    """A delete without a timestamp is replicated only if the feed reported it after this time."""

    async def read_versions(self, file: FileToSync) -> list[SourceVersion]:
        """Return all versions and tombstones of a file, oldest first."""
        if not versioning_of(self.bucket.properties):
            return [await self.read_version(file, NULL)]
        quorum = self.coordinator.replicas.quorum_for(self.bucket, STRICT, "listing")

        async def collect(merge: MergedScan) -> list[SourceVersion]:
            originals: list[SourceVersion] = []
            while (row := await merge.next()) and (version_id := version_id_of(row[0].decode())):
                originals.append(self._describe_record(file, version_id, row[1]))
                if len(originals) > VERSIONS_MAX:
                    raise DeliveryFailed(f"The file has more than {VERSIONS_MAX} versions.")
            return originals

        replicas = self.coordinator.replicas
        bucket_id = self.bucket.bucket_id
        with replicas.in_flight.track():
            originals = await replicas.scan_file(bucket_id, quorum, file.key, FETCH_KEYS, collect)
        if not any(original.version.stamp >= file.reported_stamp for original in originals):
            self._defer_if_recent(file)
        if originals:
            await self.raise_watermark(max(original.summary.stamp or 0 for original in originals))
        return sorted(originals, key=lambda original: original.rank)

    async def read_version(self, file: FileToSync, version_id: str) -> SourceVersion:
        """Read one version of a file, with access to its content."""
        read_result = await self.coordinator.get(
            self.bucket.name, file.key, options=STRICT, version_id=version_id
        )
        if read_result.bucket.bucket_id != self.bucket.bucket_id:
            raise NotReady("The bucket was deleted and recreated.")
        record = read_result.record
        reported_version = file.reported_version
        is_known = (
            reported_version is None
            or record.context.get(reported_version.actor, 0) >= reported_version.counter
        )
        if not is_known and record.newest_stamp() < file.reported_stamp:
            self._defer_if_recent(file)
        original = attrs.evolve(
            self._describe_record(file, version_id, record), read_result=read_result
        )
        await self.raise_watermark(original.summary.stamp or 0)
        return original

    async def raise_watermark(self, stamp: int) -> None:
        """Durably raise the replication watermark to this timestamp."""
        if self.state_store is not None:
            await self.state_store.raise_watermark(stamp)

    def _describe_record(self, file: FileToSync, version_id: str, record: Record) -> SourceVersion:
        version = _visible_version(record)
        keeps_latest = self.bucket.properties.conflicts == "latest"
        if record.versions:
            live_dots = {(sibling.actor, sibling.counter) for sibling in record.versions}
            has_replaced = any(dot not in live_dots for dot in record.context.items())
            id_stamp = 0 if version_id == NULL else stamp_of(version_id)
            # Only the list of superseded writes has the time at which a sibling was deleted.
            changes = Record({}, record.versions) if keeps_latest else record
            summary = SourceRecordSummary(
                max(last_stamp(changes), id_stamp),
                None if version.deleted else version.etag,
                may_step_back=DECIDED in record.context if keeps_latest else has_replaced,
                erased_stamp=find_erased_stamp(version, self.bucket.properties),
            )
        elif record.context or (file.changed_ms and not keeps_latest):
            # Tombstones in sibling buckets have no timestamp, and may be purged immediately.
            after_ms = self.reported_after_ms
            is_reported = after_ms is not None and file.changed_ms >= after_ms
            summary = SourceRecordSummary(0, may_step_back=True, is_reported=is_reported)
        else:
            summary = NO_RECORD
        return SourceVersion(file.key, version_id, version, summary=summary, sender=self.sender)

    def _defer_if_recent(self, file: FileToSync) -> None:
        """Raise `NotReady` while a version from the change feed may still reach its replicas."""
        is_young = self.coordinator.wall_ms() < file.changed_ms + CATCH_UP_MS
        if file.reported_version is not None and is_young:
            raise NotReady("The owners of the file do not have its newest version yet.")

    async def load_version(self, original: SourceVersion) -> SourceVersion:
        """Reread a scanned version to get access to its content. It may have changed."""
        if original.read_result is not None:
            return original
        return await self.read_version(FileToSync(original.key), original.id)

    async def stream(
        self, original: SourceVersion, start: int, stop: int, *, as_stored: bool = False
    ) -> AsyncGenerator[bytes]:
        """Yield a byte range of a loaded version, decrypted unless `as_stored`."""
        version = original.version
        assert original.read_result is not None
        if as_stored:
            meta = {name: value for name, value in version.meta.items() if name != KEY_META}
            version = msgspec.structs.replace(version, meta=meta)
        pieces = self.coordinator.stream(original.read_result, version, start, stop)
        assert isinstance(pieces, AsyncGenerator)
        async with aclosing(pieces):
            async for piece in pieces:
                yield piece


def _visible_version(record: Record) -> Version:
    """Return the version that an S3 GET would see, or else the record's tombstone."""
    versions = record.siblings() or record.versions
    if versions and not versions[0].is_readable:
        raise DeliveryFailed(
            "Too few replicas of the file are readable. The target copy is unchanged."
        )
    return versions[0] if versions else ABSENT
