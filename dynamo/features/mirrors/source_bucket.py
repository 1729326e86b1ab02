"""The files that a mirror copies, as this cluster has them."""

from __future__ import annotations

from collections.abc import AsyncGenerator
from typing import Literal

import attrs
import msgspec

from dynamo.errors import NotReady
from dynamo.features.deliveries.interfaces import DeliveryFailed
from dynamo.features.feed.rules.replica_states import last_stamp
from dynamo.features.mirrors.rules.last_copies import KnownState
from dynamo.features.mirrors.stored_state import StoredState
from dynamo.features.versioning.rules.file_versions import versioning_of
from dynamo.kernel.coordinator.coordinator import Coordinator
from dynamo.kernel.coordinator.requests import STRICT, ReadResult
from dynamo.kernel.coordinator.scans import FETCH, MergedScan
from dynamo.kernel.model.bucket import Bucket
from dynamo.kernel.model.formats.metadata import KEY_META
from dynamo.kernel.model.formats.versions import NULL, stamp_of, version_id_of
from dynamo.kernel.model.record import DECIDED, Record, Version

VERSIONS_MAX = 100_000
"""Versions of one file that a mirror holds in memory."""

CATCH_UP_MS = 600_000
"""Time for which a mirror waits until the owners have a write that only fallbacks have taken."""

ABSENT = Version("", 0, 0, b"", 0, "", deleted=True)
"""The state of a record that has no version. Its delete has no time, so it is older than all."""

NO_RECORD = KnownState(None)

SyncTask = Literal["follow", "audit", "compare", "repair"]
"""The reason to look at a file: it has changed, the mirror's audit doubts its copy, or somebody
verifies the mirror. Only the first and the last change anything."""


@attrs.frozen
class WantedFile:
    """A file to look at."""

    key: str
    changed_ms: int = 0
    reported: Version | None = None
    """The version that the feed has reported for that time."""

    ids_there: frozenset[str] = frozenset()
    """The ids of versions that a listing of the other bucket has shown."""

    is_missed: bool = False
    """True if an audit has found that the copy differs."""


@attrs.frozen
class Original:
    """A version of a file, or the fact that it is deleted."""

    key: str
    id: str
    version: Version
    found: ReadResult | None = None
    """The read that has shown the version with its content, None after a scan."""

    known: KnownState = NO_RECORD
    """The state of the record, against which a copy is judged."""

    sender: str = ""
    """Names the bucket in the labels of copies."""


@attrs.frozen
class SourceBucket:
    """Reads the files of one bucket."""

    coordinator: Coordinator
    bucket: Bucket

    stored: StoredState | None = None
    """Learns the stamp of each state that is read, before it can be sent. None if none is sent."""

    sender: str = ""

    reported_after_ms: int | None = None
    """A delete without a stamp counts if the feed has reported it after this time."""

    async def read(self, wanted: WantedFile) -> list[Original]:
        """Return the state of each record of a file, the oldest version first."""
        if not versioning_of(self.bucket.properties):
            return [await self.read_one(wanted, NULL)]
        quorum = self.coordinator.replicas.quorum_for(self.bucket, STRICT, "listing")

        async def collect(merge: MergedScan) -> list[Original]:
            found: list[Original] = []
            while (row := await merge.next()) and (version_id := version_id_of(row[0].decode())):
                found.append(self._describe(wanted, version_id, row[1]))
                if len(found) > VERSIONS_MAX:
                    raise DeliveryFailed(f"The file has more than {VERSIONS_MAX} versions.")
            return found

        in_flight, bucket_id = self.coordinator.replicas.in_flight, self.bucket.bucket_id
        since = in_flight.enter()
        try:
            found = await self.coordinator.replicas.scan_file(
                bucket_id, quorum, wanted.key, FETCH, collect
            )
        finally:
            in_flight.leave(since)
        if not any(each.version.stamp >= _stamp(wanted.reported) for each in found):
            self._wait_for_owners(wanted)
        if found:
            await self.announce(max(each.known.stamp or 0 for each in found))
        found.reverse()  # Ids sort newest first, and several may have the same stamp.
        return sorted(found, key=_place)

    async def read_one(self, wanted: WantedFile, version_id: str) -> Original:
        """Return the state of one record, with the content."""
        found = await self.coordinator.get(
            self.bucket.name, wanted.key, options=STRICT, version_id=version_id
        )
        if found.bucket.bucket_id != self.bucket.bucket_id:
            raise NotReady("The bucket was deleted and recreated.")
        record, told = found.record, wanted.reported
        is_known = told is None or record.context.get(told.actor, 0) >= told.counter
        if not is_known and record.newest_stamp() < _stamp(told):
            self._wait_for_owners(wanted)
        original = attrs.evolve(self._describe(wanted, version_id, record), found=found)
        await self.announce(original.known.stamp or 0)
        return original

    async def announce(self, stamp: int) -> None:
        """Return when it is stored that states up to this stamp may have been sent."""
        if self.stored is not None:
            await self.stored.announce(stamp)

    def _describe(self, wanted: WantedFile, version_id: str, record: Record) -> Original:
        version, keeps_latest = _state_of(record), self.bucket.properties.conflicts == "latest"
        if record.versions:
            live = {(each.actor, each.counter) for each in record.versions}
            has_replaced = any(dot not in live for dot in record.context.items())
            named = 0 if version_id == NULL else stamp_of(version_id)
            known = KnownState(
                max(last_stamp(Record({}, record.versions)), named),
                None if version.deleted else version.etag,
                may_step_back=DECIDED in record.context if keeps_latest else has_replaced,
            )
        elif record.context or (wanted.changed_ms and not keeps_latest):
            # Such a tombstone has no stamp, and may be purged at once.
            after_ms = self.reported_after_ms
            is_reported = after_ms is not None and wanted.changed_ms >= after_ms
            known = KnownState(0, may_step_back=True, is_reported=is_reported)
        else:
            known = NO_RECORD
        return Original(wanted.key, version_id, version, known=known, sender=self.sender)

    def _wait_for_owners(self, wanted: WantedFile) -> None:
        """Raise `NotReady` if the owners may still get the version that the feed has reported."""
        is_young = self.coordinator.wall_ms() < wanted.changed_ms + CATCH_UP_MS
        if wanted.reported is not None and is_young:
            raise NotReady("The owners of the file do not have its newest version yet.")

    async def load(self, original: Original) -> Original:
        """Return the present state of the same record, with the content."""
        if original.found is not None:
            return original
        return await self.read_one(WantedFile(original.key), original.id)

    async def stream(
        self, original: Original, start: int, stop: int, *, as_stored: bool = False
    ) -> AsyncGenerator[bytes, None]:
        """Yield bytes of a version that was loaded. Unless `as_stored`, they are decrypted."""
        version = original.version
        assert original.found is not None
        if as_stored:
            meta = {name: text for name, text in version.meta.items() if name != KEY_META}
            version = msgspec.structs.replace(version, meta=meta)
        pieces = self.coordinator.stream(original.found, version, start, stop)
        assert isinstance(pieces, AsyncGenerator)
        try:
            async for piece in pieces:
                yield piece
        finally:
            await pieces.aclose()


def _state_of(record: Record) -> Version:
    """Return the version that S3 shows of a record, or else its tombstone."""
    shown = record.siblings() or record.versions
    if shown and not shown[0].is_readable:
        raise DeliveryFailed(
            "Too few replicas of the file are readable. The target copy is unchanged."
        )
    return shown[0] if shown else ABSENT


def _place(original: Original) -> int:
    return original.version.stamp if original.id == NULL else stamp_of(original.id)


def _stamp(version: Version | None) -> int:
    return 0 if version is None else version.stamp
