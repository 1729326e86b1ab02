"""Carries out the lifecycle rules of buckets (`dynamo.features.lifecycle.rules`).

`dynamo.features.lifecycle.task` finds the files in question on this node's disk. Here a read quorum
is asked for all versions of such a file, and the rules are applied again to what it says.

Two nodes may do this for the same file at the same time, and clients may write it meanwhile:

- A delete marker gets its place directly above the version that it hides. So both nodes write the
  same one, and it never hides a newer version.
- A version is deleted by itself (`Version.removal`). It stays if a client locks it meanwhile. A
  write that replaces the version `null` stays too.

This process may be stopped at any moment, and clients may change the rules before it goes on. So
the rules are read anew for each change.
"""

from __future__ import annotations

from collections.abc import Callable

import attrs
import msgspec

from dynamo.errors import NoSuchBucket, NotReady
from dynamo.features.audit.recorder import AuditLog
from dynamo.features.conditional_writes.rules.proposals import place_behind
from dynamo.features.feed.rules.changes import EXPIRED
from dynamo.features.lifecycle.rules import LIFECYCLE, Action, FileReview, decode_rules, is_given_up
from dynamo.features.s3.multipart.stored_parts import remove_upload
from dynamo.features.versioning.reader import VersionScan
from dynamo.features.versioning.rules.file_versions import (
    SALT_MAX,
    FileVersion,
    VersionOrder,
    id_behind,
    latest_null,
    make_delete_marker,
    versioning_of,
)
from dynamo.features.versioning.rules.history import with_history
from dynamo.features.versioning.version_changes import remove_version, replace_version
from dynamo.kernel.coordinator.client_disconnects import require_recent_read
from dynamo.kernel.coordinator.coordinator import Coordinator
from dynamo.kernel.coordinator.requests import STRICT, ReadResult
from dynamo.kernel.coordinator.scans import FETCH, MergedScan
from dynamo.kernel.model.bucket import Bucket
from dynamo.kernel.model.documents import join_documents, make_documents
from dynamo.kernel.model.formats.authors import LIFECYCLE_RULE, with_author
from dynamo.kernel.model.formats.versions import NULL, make_id
from dynamo.kernel.model.record import EMPTY
from dynamo.kernel.wire.protocol import CONDITIONAL_WRITES

CHANGES_MAX = 1000
"""Versions of a file that are deleted at a time."""

_Change = tuple[FileVersion, Action]


@attrs.define(eq=False)
class FileExpiry:
    """The part of a node that deletes what the lifecycle rules say."""

    coordinator: Coordinator
    day_ms: int
    """Length of a day in milliseconds."""

    audit: AuditLog

    async def expire_file(self, bucket: str, key: str) -> bool:
        """Apply the bucket's rules to a file. Return False if expired versions may remain."""
        done: set[str] = set()
        # The rules are applied again for each change. Clients may lock a version meanwhile, or
        # delete the delete marker above it.
        while len(done) < CHANGES_MAX:
            client_left = require_recent_read(self.coordinator.clock)
            try:
                found = await self.coordinator.find_bucket(bucket)
                change = await self._next(found, key)
                if change is None or change[0].id in done:
                    return change is None
                done.add(change[0].id)
                await self._carry_out(found, *change, client_left)
            except (NoSuchBucket, NotReady):
                # After `NotReady`, this process was paused. The next scan decides again.
                break
        return False

    async def _carry_out(
        self, bucket: Bucket, file: FileVersion, action: Action, client_left: Callable[[], bool]
    ) -> None:
        if action == "hide":
            await self._hide(bucket, file, client_left)
        else:
            found = self._record_of(bucket, file, file.id)
            notes = join_documents(file.version.notes, make_documents({EXPIRED: "true"}))
            expired = msgspec.structs.replace(file.version, notes=notes)
            await remove_version(
                self.coordinator, found, expired, options=STRICT, client_left=client_left
            )
            is_version = bool(versioning_of(bucket.properties))
            self.audit.record_expiry(f"{bucket.name}/{file.key}", file.id if is_version else "")

    async def abandon_upload(self, bucket: str, key: str, upload_id: str, begun_ms: int) -> None:
        """Give up an upload that began at `begun_ms`, if it is still time for that."""
        try:
            found = await self.coordinator.find_bucket(bucket)
            rules = decode_rules(found.properties.document(LIFECYCLE))
            if is_given_up(rules, key, begun_ms, self.coordinator.wall_ms(), self.day_ms):
                await remove_upload(self.coordinator, bucket, key, upload_id)
        except NoSuchBucket:
            return

    async def _next(self, bucket: Bucket, key: str) -> _Change | None:
        """Return the first version to change, as a read quorum knows them, or None."""
        properties, coordinator = bucket.properties, self.coordinator
        rules, versioning = decode_rules(properties.document(LIFECYCLE)), versioning_of(properties)
        now_ms = self.coordinator.wall_ms()

        async def look(merge: MergedScan) -> _Change | None:
            review = FileReview(rules, versioning, now_ms, self.day_ms)
            versions = VersionScan(merge, VersionOrder(latest_null=latest_null(properties)))
            while (file := await versions.next()) is not None:
                action = review.review(file)
                if action is not None:
                    return file, action
            marker = review.finish()
            return None if marker is None else (marker, "delete")

        quorum = coordinator.replicas.quorum_for(bucket, STRICT, "read")
        return await coordinator.replicas.scan_file(bucket.bucket_id, quorum, key, FETCH, look)

    async def _hide(
        self, bucket: Bucket, file: FileVersion, client_left: Callable[[], bool]
    ) -> None:
        """Put a delete marker on top of a version.

        While versioning is suspended, the marker takes the place of the version `null`, as it does
        if a client deletes the file.
        """
        stamp = max(file.stamp, file.version.stamp) + 1
        # The marker must not hide what a conditional write puts directly behind the version.
        is_between = self.coordinator.view.protocol.oldest >= CONDITIONAL_WRITES
        marker_id = id_behind(file) if is_between else make_id(stamp, SALT_MAX)
        draft = with_history(make_delete_marker(marker_id.encode()), file)
        draft = with_author(draft, LIFECYCLE_RULE)
        draft = msgspec.structs.replace(draft, meta={**draft.meta, EXPIRED: ""})
        if versioning_of(bucket.properties) != "Suspended":
            found = self._record_of(bucket, file, marker_id)
        else:
            found = await self.coordinator.get(
                bucket.name, file.key, options=STRICT, version_id=NULL
            )
            if any(version.stamp >= stamp for version in found.record.versions):
                return  # Somebody has written the file since.
            follows = place_behind(found.record, file) if is_between else None
            draft = msgspec.structs.replace(draft, stamp=stamp, follows=follows)
        await replace_version(
            self.coordinator, found, draft, options=STRICT, client_left=client_left
        )
        self.audit.record_expiry(f"{bucket.name}/{file.key}", "")

    def _record_of(self, bucket: Bucket, file: FileVersion, version_id: str) -> ReadResult:
        """Return the record of a version, as `replace_version` and `remove_version` need it."""
        return ReadResult(
            bucket=bucket,
            key=file.key,
            coordinator=self.coordinator.name,
            replicas=(),
            record=EMPTY,
            clocks={},
            version_id=version_id,
        )
