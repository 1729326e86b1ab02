"""The files that a mirror copies, as this cluster has them."""

from __future__ import annotations

from collections.abc import AsyncGenerator
from typing import Literal, NamedTuple

import attrs
import msgspec

from dynamo.coordinator.coordinator import STRICT, Coordinator
from dynamo.coordinator.listing import FETCH, MergedScan
from dynamo.coordinator.requests import ReadResult
from dynamo.coordinator.secrets.encryption import KEY_META
from dynamo.core.versions.bucket import Bucket
from dynamo.core.versions.file_versions import NULL, stamp_of, version_id_of, versioning_of
from dynamo.core.versions.record import Record, Version
from dynamo.delivery.targets import DeliveryFailed
from dynamo.errors import NotReady

VERSIONS_MAX = 100_000
"""Versions of one file that a mirror holds in memory."""

CATCH_UP_MS = 600_000
"""Time for which a mirror waits until the owners have a write that only fallbacks have taken."""

ABSENT = Version("", 0, 0, b"", 0, "", deleted=True)
"""The state of a record that has no version. Its delete has no time, so it is older than all."""

Task = Literal["follow", "compare", "repair"]
"""The reason to look at a file: it has changed, or somebody verifies the mirror."""

Difference = Literal["missing", "different", "extra", "newer", "failed"]
"""The ways in which a copy can differ. `failed` means that it could not be made or compared."""


class Mismatch(NamedTuple):
    """A file whose copy was not like the original."""

    difference: Difference
    is_mended: bool = False
    reason: str = ""


@attrs.frozen
class Wanted:
    """A file to look at."""

    key: str
    changed_ms: int = 0
    reported: Version | None = None
    """The version that the feed has reported for that time."""

    ids_there: frozenset[str] = frozenset()
    """The ids of versions that a listing of the other bucket has shown."""


@attrs.frozen
class Original:
    """A version of a file, or the fact that it is deleted."""

    key: str
    id: str
    version: Version
    found: ReadResult | None = None
    """The read that has shown the version with its content, None after a scan."""


@attrs.frozen
class Originals:
    """Reads the files of one bucket."""

    coordinator: Coordinator
    bucket: Bucket

    async def read(self, wanted: Wanted) -> list[Original]:
        """Return the state of each record of a file, the oldest version first."""
        if not versioning_of(self.bucket.properties):
            return [await self.read_one(wanted, NULL)]
        terms = self.coordinator.terms(self.bucket, STRICT, "listing")

        async def collect(merge: MergedScan) -> list[Original]:
            found: list[Original] = []
            while (row := await merge.next()) and (version_id := version_id_of(row[0].decode())):
                found.append(Original(wanted.key, version_id, _state_of(row[1])))
                if len(found) > VERSIONS_MAX:
                    raise DeliveryFailed(f"The file has more than {VERSIONS_MAX} versions.")
            return found

        grace, bucket_id = self.coordinator.repairer.grace, self.bucket.bucket_id
        since = grace.enter()
        try:
            found = await self.coordinator.versions.scan(
                bucket_id, terms, wanted.key, FETCH, collect
            )
        finally:
            grace.leave(since)
        if not any(each.version.stamp >= _stamp(wanted.reported) for each in found):
            self._wait_for_owners(wanted)
        found.reverse()  # Ids sort newest first, and several may have the same stamp.
        return sorted(found, key=_place)

    async def read_one(self, wanted: Wanted, version_id: str) -> Original:
        """Return the state of one record, with the content."""
        found = await self.coordinator.get(
            self.bucket.name, wanted.key, options=STRICT, version_id=version_id
        )
        if found.bucket.bucket_id != self.bucket.bucket_id:
            raise NotReady("The bucket was deleted and made again.")
        record, told = found.record, wanted.reported
        is_known = told is None or record.context.get(told.actor, 0) >= told.counter
        if not is_known and record.newest_stamp() < _stamp(told):
            self._wait_for_owners(wanted)
        return Original(wanted.key, version_id, _state_of(record), found)

    def _wait_for_owners(self, wanted: Wanted) -> None:
        """Raise `NotReady` if the owners may still get the version that the feed has reported."""
        is_young = self.coordinator.writer.wall_ms() < wanted.changed_ms + CATCH_UP_MS
        if wanted.reported is not None and is_young:
            raise NotReady("The owners of the file do not have its newest version yet.")

    async def load(self, original: Original) -> Original:
        """Return the present state of the same record, with the content."""
        if original.found is not None:
            return original
        return await self.read_one(Wanted(original.key), original.id)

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
        raise DeliveryFailed("Too few owners can read the file. Its copy stays as it is.")
    return shown[0] if shown else ABSENT


def _place(original: Original) -> int:
    return original.version.stamp if original.id == NULL else stamp_of(original.id)


def _stamp(version: Version | None) -> int:
    return 0 if version is None else version.stamp
