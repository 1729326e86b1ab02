"""Expires the files that the lifecycle scan has found, after re-evaluating them on a read quorum.

This is safe against concurrent expirations and client writes:

- A delete marker is ordered directly after the version that it hides. All nodes therefore write the
  same marker, and it never hides a newer version.
- A removal targets one version (`Version.removal`). A concurrent lock or overwrite survives it.
- Noncurrent versions stay while the current one is lost, because they may be the last intact ones.

The process may be paused at any time, so each change follows a recent read of the rules and of the
versions that justify it. For a noncurrent version, these are only a few of its successors.
"""

from collections.abc import Callable, Sequence

import attrs
import msgspec

from dynamo.errors import NoSuchBucket
from dynamo.features.audit.recorder import AuditLog
from dynamo.features.conditional_writes.delete_markers import add_marker_after
from dynamo.features.feed.rules.changes import EXPIRED
from dynamo.features.lifecycle.rules import (
    LIFECYCLE,
    Action,
    FileExpiryEvaluator,
    decode_rules,
    is_upload_expired,
)
from dynamo.features.s3.multipart.outcome import UploadFinalizer
from dynamo.features.versioning.intact_successors import has_intact_successor
from dynamo.features.versioning.reader import VersionScan, read_version_records
from dynamo.features.versioning.rules.file_versions import (
    FileVersion,
    VersionSorter,
    max_null_stamp,
    versioning_of,
)
from dynamo.features.versioning.version_changes import (
    make_empty_read,
    remove_version,
)
from dynamo.kernel.coordinator.client_disconnects import require_recent_read
from dynamo.kernel.coordinator.coordinator import Coordinator
from dynamo.kernel.coordinator.merged_scan import MergedScan
from dynamo.kernel.coordinator.node_scan import FETCH_KEYS
from dynamo.kernel.coordinator.requests import STRICT
from dynamo.kernel.model.bucket import Bucket
from dynamo.kernel.model.documents import join_documents, make_documents
from dynamo.kernel.model.formats.authors import LIFECYCLE_RULE
from dynamo.kernel.model.size_limits import VERSIONS_MAX
from dynamo.runtime.outcomes import gather_results

_Change = tuple[FileVersion, Action]


@attrs.define(eq=False, repr=False)
class FileExpirer:
    coordinator: Coordinator
    day_ms: int

    audit: AuditLog

    async def expire_current(self, bucket_name: str, key: str) -> None:
        """Expire a file's current version, or its lone delete marker, if that is due.

        Raises `NotReady` if the read was too slow, and the errors of reads and writes.
        """
        previous_change = None
        for _ in range(VERSIONS_MAX):  # Removing a sibling reveals the next one.
            client_left = require_recent_read(self.coordinator.clock)
            bucket = await self.coordinator.find_bucket(bucket_name)
            change = await self._review_current(bucket, key)
            if change is None or change == previous_change:
                return
            await self._apply_action(bucket, *change, client_left)
            if change[1] == "hide" or bucket.properties.conflicts == "latest":
                return
            previous_change = change

    async def expire_noncurrent(
        self, bucket_name: str, key: str, version_id: str, successors: Sequence[str]
    ) -> None:
        """Remove a noncurrent version if it is due, judged only by those `successors` that exist.

        A client may have locked it, or deleted newer versions. Raises like `expire_current`.
        """
        client_left = require_recent_read(self.coordinator.clock)
        bucket = await self.coordinator.find_bucket(bucket_name)
        review = self.start_review(bucket)
        has_successor = False
        for file in await self._read_versions(bucket, key, [version_id], successors):
            action = review.review(file)
            is_due = file.id == version_id and has_successor and action == "delete"
            if is_due and await has_intact_successor(
                self.coordinator, bucket, key, version_id, file.version
            ):
                await self._apply_action(bucket, file, "delete", client_left)
            has_successor = has_successor or file.version.is_readable

    async def _apply_action(
        self, bucket: Bucket, file: FileVersion, action: Action, client_left: Callable[[], bool]
    ) -> None:
        if action == "hide":
            await self._add_delete_marker(bucket, file, client_left)
        else:
            read_result = make_empty_read(self.coordinator, bucket, file.key, file.id)
            notes = join_documents(file.version.notes, make_documents({EXPIRED: "true"}))
            expired_version = msgspec.structs.replace(file.version, notes=notes)
            await remove_version(
                self.coordinator,
                read_result,
                expired_version,
                options=STRICT,
                client_left=client_left,
            )
            is_versioned = bool(versioning_of(bucket.properties))
            self.audit.record_expiry(f"{bucket.name}/{file.key}", file.id if is_versioned else "")

    async def abort_upload(self, bucket: str, key: str, upload_id: str, initiated_ms: int) -> None:
        """Abort a multipart upload if it has expired under the current rules."""
        try:
            bucket_info = await self.coordinator.find_bucket(bucket)
            rules = decode_rules(bucket_info.properties.document(LIFECYCLE))
            if is_upload_expired(rules, key, initiated_ms, self.coordinator.wall_ms(), self.day_ms):
                await UploadFinalizer(self.coordinator, bucket, key, upload_id).abort()
        except NoSuchBucket:
            return

    def start_review(self, bucket: Bucket) -> FileExpiryEvaluator:
        rules = decode_rules(bucket.properties.document(LIFECYCLE))
        versioning = versioning_of(bucket.properties)
        return FileExpiryEvaluator(rules, versioning, self.coordinator.wall_ms(), self.day_ms)

    async def _review_current(self, bucket: Bucket, key: str) -> _Change | None:
        """Return a file's current version and its action if one is due, from a quorum read."""

        async def find_due_change(merge: MergedScan) -> _Change | None:
            review = self.start_review(bucket)
            versions = VersionScan(
                merge, VersionSorter(latest_null=max_null_stamp(bucket.properties))
            )
            while (file := await versions.next()) is not None:
                if (action := review.review(file)) is not None:
                    return file, action
                if file.version.is_readable:
                    break
            marker = review.finish()
            # Removing the marker would reveal any older version.
            if marker is None or await versions.next() is not None:
                return None
            return marker, "delete"

        replicas = self.coordinator.replicas
        quorum = replicas.quorum_for(bucket, STRICT, "read")
        return await replicas.scan_file(bucket.bucket_id, quorum, key, FETCH_KEYS, find_due_change)

    async def _read_versions(
        self, bucket: Bucket, key: str, *id_groups: Sequence[str]
    ) -> list[FileVersion]:
        """Read groups of adjacent versions from a quorum. Return the live ones, newest first."""
        replicas = self.coordinator.replicas
        quorum = replicas.quorum_for(bucket, STRICT, "read")
        replies = await gather_results(
            read_version_records(replicas, bucket.bucket_id, quorum, key, ids) for ids in id_groups
        )
        records = {key_name: record for reply in replies for key_name, record in reply.items()}
        order = VersionSorter(latest_null=max_null_stamp(bucket.properties))
        files = [
            file for key_name in sorted(records) for file in order.add(key_name, records[key_name])
        ]
        return files + order.finish()

    async def _add_delete_marker(
        self, bucket: Bucket, file: FileVersion, client_left: Callable[[], bool]
    ) -> None:
        """Add a delete marker after a version. With suspended versioning it replaces `null`."""
        is_added = await add_marker_after(
            self.coordinator,
            bucket,
            file,
            replaces_null=versioning_of(bucket.properties) == "Suspended",
            author=LIFECYCLE_RULE,
            meta={EXPIRED: ""},
            client_left=client_left,
        )
        if is_added:
            self.audit.record_expiry(f"{bucket.name}/{file.key}", "")
