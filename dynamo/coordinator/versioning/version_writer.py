"""New versions of files in buckets that keep all versions.

Each version has a record of its own, so merging never joins the tries of a request that a client
repeats. They are found by the id of their write.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable

import attrs
from msgspec.structs import replace

from dynamo.coordinator.requests import WriteOrder, WriteResult, stays, to_the_end
from dynamo.coordinator.versioning.file_versions import FileVersions
from dynamo.coordinator.writes import RETRIED_S, WriteCoordinator
from dynamo.core.versions.bucket import Bucket
from dynamo.core.versions.file_versions import record_key, versioning_of
from dynamo.errors import Replaced


@attrs.define(eq=False)
class VersionWriter:
    """The part of a node that stores new versions beside the others."""

    versions: FileVersions
    writer: WriteCoordinator
    delete: Callable[[WriteOrder], Awaitable[WriteResult]]
    """A function that deletes what a record shows."""

    async def store(self, bucket: Bucket, key: str, order: WriteOrder) -> WriteResult:
        """Store a new version of the file `key`. Its record is found here, and not in `order`."""
        versioning, attempt = versioning_of(bucket.properties), order.attempt
        began = self.writer.clock.seconds()
        place = await self.versions.place(bucket.bucket_id, order.terms, key, versioning, attempt)
        record = record_key(key, place.version_id).encode()
        placed = replace(order, key=record, after=place.after)
        if not place.is_new:
            if attempt is not None:
                placed = replace(placed, attempt=replace(attempt, first=False))
            written = await self.writer.write(placed)
            return replace(written, version_id=place.version_id)
        # Nobody else writes this record, so no other node has to be asked for stamps or dots.
        terms = attrs.evolve(order.terms, keeps_latest=False)
        placed = replace(placed, terms=terms, context={}, attempt=None)
        if attempt is None:
            written = await self.writer.write(placed)
            return replace(written, version_id=place.version_id)

        async def store_once(write: bytes, *, is_first: bool) -> WriteResult:
            # Until all tries are compared, the nodes remember it if a client has deleted one.
            grace = self.writer.replication.grace
            since = grace.enter()
            try:
                written, version_id = await self.writer.write(placed), place.version_id
                if self.writer.clock.seconds() - began > RETRIED_S or not is_first:
                    version_id = await self._keep_one_try(order, key, write, version_id)
                return replace(written, version_id=version_id)
            finally:
                grace.leave(since)

        # If the client leaves while a disk stands still, the version may be stored all the same.
        # Then it has to be compared with that of the client's next try.
        return await to_the_end(store_once(attempt.write, is_first=attempt.first))

    async def _keep_one_try(self, order: WriteOrder, key: str, write: bytes, made: str) -> str:
        """Delete the versions that several tries of a write have made, except the newest.

        `made` is the id of the version that this try has made. Return the id of the newest. Two
        tries may run at the same moment, or one of them on a node that fell asleep in the middle.
        The client most likely has the answer to its last try. If a client has deleted that version
        since, the others go too, and this raises `Replaced`.
        """
        _, tries = await self.versions.tries(order.bucket_id, order.terms, key, write, made)
        for version_id, record in tries[1:]:
            # A version whose notes were changed stays, because a lock may be among them.
            if any(version.write == write for version in record.siblings()):
                place = record_key(key, version_id).encode()
                await self.delete(
                    replace(order, key=place, draft=None, context=None, attempt=None, left=stays)
                )
        if not tries:
            return made
        newest, record = tries[0]
        if not record.siblings():
            raise Replaced
        return newest
