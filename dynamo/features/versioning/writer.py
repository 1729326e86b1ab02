"""New versions of files in buckets that keep all versions.

Each version has a record of its own, so merging never joins the tries of a request that a client
repeats. A retry looks for the version of an earlier try, and completes that. Tries that do not find
each other make a version each.
"""

from __future__ import annotations

import attrs
from msgspec.structs import replace

from dynamo.features.versioning.reader import FileVersions
from dynamo.features.versioning.rules.file_versions import versioning_of
from dynamo.features.versioning.rules.history import with_history
from dynamo.kernel.coordinator.requests import WriteResult
from dynamo.kernel.coordinator.write_order import WriteOrder
from dynamo.kernel.coordinator.writes import WriteCoordinator
from dynamo.kernel.model.bucket import Bucket
from dynamo.kernel.model.formats.versions import record_key


@attrs.define(eq=False)
class VersionWriter:
    """The part of a node that stores new versions beside the others."""

    versions: FileVersions
    writer: WriteCoordinator

    async def store(self, bucket: Bucket, key: str, order: WriteOrder) -> WriteResult:
        """Store a new version of the file `key`. Its record is found here, and not in `order`."""
        versioning, attempt = versioning_of(bucket.properties), order.attempt
        place = await self.versions.place(bucket.bucket_id, order.quorum, key, versioning, attempt)
        if order.draft is not None:
            order = replace(order, draft=with_history(order.draft, place.newest))
        order = replace(order, key=record_key(key, place.version_id).encode(), after=place.after)
        if place.is_new:
            order = replace(order, context={}, attempt=None, is_new_key=True)
        elif attempt is not None:
            order = replace(order, attempt=replace(attempt, first=False))
        return replace(await self.writer.write(order), version_id=place.version_id)
