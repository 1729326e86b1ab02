"""New versions of files in buckets that keep all versions.

Each version has a record of its own, so merging never joins the tries of a request that a client
repeats. They are found by the id of their write.
"""

from __future__ import annotations

import attrs
from msgspec.structs import replace
from twisted.internet.defer import CancelledError

from dynamo.coordinator.conditional.conditional_writes import ConditionalOrder, ConditionalWriter
from dynamo.coordinator.late_tries import RETRIED_S
from dynamo.coordinator.requests import Attempt, WriteOrder, WriteResult, stays, to_the_end
from dynamo.coordinator.versioning.file_versions import FileVersions, VersionPlace
from dynamo.coordinator.writes import WriteCoordinator
from dynamo.core.versions.bucket import Bucket
from dynamo.core.versions.file_versions import record_key, versioning_of
from dynamo.errors import Replaced
from dynamo.wire.protocol import CONDITIONAL_WRITES


@attrs.define(eq=False)
class VersionWriter:
    """The part of a node that stores new versions beside the others."""

    versions: FileVersions
    writer: WriteCoordinator
    conditional: ConditionalWriter

    async def store(self, bucket: Bucket, key: str, order: WriteOrder) -> WriteResult:
        """Store a new version of the file `key`. Its record is found here, and not in `order`."""
        versioning, attempt = versioning_of(bucket.properties), order.attempt
        began = self.writer.clock.seconds()
        place = await self.versions.place(bucket.bucket_id, order.terms, key, versioning, attempt)
        if not place.is_new:
            return await self._store_at(key, order, place)
        if attempt is None:
            return await self._store_new(key, order, place)

        has_left = False

        async def store_once(attempt: Attempt) -> WriteResult:
            # Until all tries are compared, the nodes remember it if a client has deleted one.
            grace = self.writer.replication.grace
            since = grace.enter()
            try:
                if attempt.first or not self._may_meet_conditions(order):
                    written = await self._store_new(key, order, place)
                else:
                    written = await self._store_retry(bucket, key, order, attempt)
                is_late = self.writer.clock.seconds() - began > RETRIED_S
                if is_late or not attempt.first or has_left:
                    kept = await self._keep_one_try(order, key, attempt.write, written.version_id)
                    written = replace(written, version_id=kept)
                return written
            finally:
                grace.leave(since)

        # If the client leaves while a disk stands still, the version may be stored all the same.
        # Then it has to be compared with that of the client's next try.
        try:
            return await to_the_end(store_once(attempt))
        except CancelledError:
            has_left = True
            raise

    async def _store_at(self, key: str, order: WriteOrder, place: VersionPlace) -> WriteResult:
        """Store a version in a record that others may write too."""
        attempt = order.attempt and replace(order.attempt, first=False)
        record = record_key(key, place.version_id).encode()
        placed = replace(order, key=record, after=place.after, attempt=attempt)
        return replace(await self.writer.write(placed), version_id=place.version_id)

    async def _store_new(self, key: str, order: WriteOrder, place: VersionPlace) -> WriteResult:
        """Store a version in a new record. No other node has to be asked for stamps or dots."""
        record = record_key(key, place.version_id).encode()
        terms = attrs.evolve(order.terms, keeps_latest=False)
        placed = replace(
            order, key=record, after=place.after, terms=terms, context={}, attempt=None
        )
        return replace(await self.writer.write(placed), version_id=place.version_id)

    def _may_meet_conditions(self, order: WriteOrder) -> bool:
        """Return True if the file takes conditional writes, and the cluster has had one."""
        protocol = self.writer.replication.view.protocol
        return order.terms.is_exact and protocol.oldest >= CONDITIONAL_WRITES

    async def _store_retry(
        self, bucket: Bucket, key: str, order: WriteOrder, attempt: Attempt
    ) -> WriteResult:
        """Store a retry in turn with the conditional writes of its file."""
        assert order.draft is not None
        asked = ConditionalOrder(
            settings=lambda: (bucket, order.terms),
            key=key,
            condition=lambda current: None,
            attempt=attempt,
            left=order.left,
        )
        found = await self.conditional.store_retry(asked, order.draft)
        if isinstance(found, str):
            return await self._store_at(key, order, VersionPlace(found, 0, False))
        return found

    async def _keep_one_try(self, order: WriteOrder, key: str, write: bytes, made: str) -> str:
        """Delete the versions that several tries of a write have made, except one. Return its id.

        `made` is the id of the version that this try has made. Two tries may run at the same
        moment, or one of them on a node that fell asleep in the middle. The client most likely has
        the answer to its last try, so the newest stays, unless it would hide the conditional
        versions that follow another. If a client has deleted the one that stays, the others go too,
        and this raises `Replaced`.
        """
        _, tries = await self.versions.tries(order.bucket_id, order.terms, key, write, made)
        for version_id, record in tries[1:]:
            # A version whose notes were changed stays, because a lock may be among them.
            if any(version.write == write for version in record.siblings()):
                place = record_key(key, version_id).encode()
                await self.writer.write(
                    replace(order, key=place, draft=None, context=None, attempt=None, left=stays)
                )
        if not tries:
            return made
        kept, record = tries[0]
        if not record.siblings():
            raise Replaced
        return kept
