"""Finds files and uploads whose time is over, and has them deleted.

There is no leader. For each file, the first healthy one of its owners is responsible. It looks at
its own disk for files that the rules of their bucket concern now. Only for those it asks the other
owners (`dynamo.features.lifecycle.expiry`). If two nodes both feel responsible for a file,
both ask, and nothing worse happens.

Each bucket with rules is looked through several times a day. In other buckets only the list of
unfinished uploads is, because these end without a rule too.
"""

from __future__ import annotations

from collections.abc import Awaitable

import attrs

from dynamo.errors import DynamoError
from dynamo.features.audit.recorder import AuditLog
from dynamo.features.lifecycle.expiry import FileExpiry
from dynamo.features.lifecycle.rules import (
    LIFECYCLE,
    FileReview,
    LifecycleRule,
    decode_rules,
    is_given_up,
)
from dynamo.features.versioning.rules.file_versions import FileVersion, VersionOrder, versioning_of
from dynamo.kernel.background.task import Task
from dynamo.kernel.coordinator.coordinator import Coordinator
from dynamo.kernel.model.bucket import Bucket
from dynamo.kernel.model.formats.upload_names import MARKERS, upload_of
from dynamo.kernel.storage.records.record_store import RecordStore
from dynamo.log import make_logger

LOOKS_A_DAY = 10
"""Number of times that a bucket is looked through in a day."""

IDLE_MAX_S = 60.0
"""Longest time in seconds until the idle task checks again if a bucket is due."""

STEP_RECORDS = 256
"""Records that one step looks at."""

log = make_logger()


@attrs.define
class _Pass:
    """A look through one bucket, which goes on over several steps."""

    bucket: Bucket
    rules: tuple[LifecycleRule, ...]
    after: bytes = b""
    """The last record that was looked at."""

    order: VersionOrder = attrs.field(factory=VersionOrder)
    review: FileReview | None = None
    """The review of the present file, None if another node is responsible for it."""

    key: str = ""
    """The present file."""

    is_due: bool = False
    """True if something is to be done with the present file."""


@attrs.define(eq=False)
class Lifecycle(Task):
    """The task that applies the lifecycle rules of all buckets."""

    name = "lifecycle"

    coordinator: Coordinator
    records: RecordStore
    day_s: float
    """Length of a day in seconds. Only tests change it."""

    audit: AuditLog
    done: int = 0
    """Files and uploads that were handed to `FileExpiry`."""

    _next: dict[bytes, int] = attrs.field(factory=dict)
    """The time of the next look through each bucket, by bucket id."""

    _current: _Pass | None = None
    _expiry: FileExpiry = attrs.field(init=False)

    def __attrs_post_init__(self) -> None:
        self._expiry = FileExpiry(self.coordinator, max(1, round(self.day_s * 1000)), self.audit)
        self.idle_s = min(IDLE_MAX_S, self._expiry.day_ms / 1000 / LOOKS_A_DAY)

    def progress(self) -> tuple[int, int | None]:
        """Return how many files and uploads were dealt with. How many are left is not known."""
        return self.done, None

    async def step(self) -> bool:
        """Look at some records. Return True if there are more to look at now."""
        if self._current is None:
            self._current = self._choose()
        found = self._current
        if found is None:
            return False
        present = self.coordinator.buckets.table.live.get(found.bucket.bucket_id)
        if present is None or present.properties != found.bucket.properties:
            # The rules may have changed since this look through the bucket began.
            self._next.pop(found.bucket.bucket_id, None)
            self._current = None
            return True
        files, uploads, has_more = self._look(found)
        if not has_more:
            self._current = None
        for key in files:
            await self._try(self._expiry.expire_file(found.bucket.name, key))
        for upload in uploads:
            await self._try(self._expiry.abandon_upload(found.bucket.name, *upload))
        return True

    async def _try(self, work: Awaitable[None]) -> None:
        """Deal with one file or upload. If that fails, the next look through the bucket finds it
        again."""
        try:
            await work
            self.done += 1
        except DynamoError as error:
            log.debug("A lifecycle rule could not be applied to a file yet: {why}", why=error)

    def _choose(self) -> _Pass | None:
        """Return the next bucket to look through, None if it is too early for all.

        It is the one that has waited longest, so that no bucket is left out.
        """
        now_ms, known = self.coordinator.wall_ms(), self.coordinator.buckets.table.live
        for gone in self._next.keys() - known.keys():
            del self._next[gone]
        bucket_id = min(known, key=lambda each: self._next.get(each, 0), default=None)
        if bucket_id is None or self._next.get(bucket_id, 0) > now_ms:
            return None
        self._next[bucket_id] = now_ms + self._expiry.day_ms // LOOKS_A_DAY
        bucket = known[bucket_id]
        return _Pass(bucket, decode_rules(bucket.properties.document(LIFECYCLE)))

    def _look(self, found: _Pass) -> tuple[list[str], list[tuple[str, str, int]], bool]:
        """Look at the next records of a bucket.

        Return the files and the uploads to deal with, and True if the bucket has more records.
        """
        files: list[str] = []
        uploads: dict[tuple[str, str, int], None] = {}
        prefix = b"" if found.rules else MARKERS.encode()
        bucket_id = found.bucket.bucket_id
        corrupt = set[bytes]()
        records = self.records.scan(bucket_id, found.after, prefix, corrupt)
        for count, (raw, record) in enumerate(records):
            if count == STEP_RECORDS:
                return files, list(uploads), True
            found.after, name = raw, raw.decode()
            if raw in corrupt:
                self.records.request_repair(bucket_id, raw)
            upload = upload_of(name) if "\0" in name else None
            if upload is not None:
                # A corrupt record is enough. If all copies are, nobody else ends the upload.
                is_there = record.siblings() or raw in corrupt
                if is_there and self._is_to_give_up(found, name, upload):
                    uploads[upload] = None
                continue
            if raw in corrupt:
                continue
            for version in found.order.add(name, record):
                files += self._review(found, version)
        for version in found.order.finish():
            files += self._review(found, version)
        return [*files, *self._close(found)], list(uploads), False

    def _review(self, found: _Pass, version: FileVersion) -> list[str]:
        """Review a version. Return the file before it, if that is finished and due."""
        ended: list[str] = []
        if version.key != found.key:
            ended, found.key = self._close(found), version.key
            found.review = None
            if self._is_responsible(found.bucket, version.key):
                versioning = versioning_of(found.bucket.properties)
                found.review = FileReview(
                    found.rules, versioning, self.coordinator.wall_ms(), self._expiry.day_ms
                )
        if found.review is not None and found.review.review(version) is not None:
            found.is_due = True
        return ended

    def _close(self, found: _Pass) -> list[str]:
        """Return the present file if something is to be done with it."""
        is_due = found.is_due or (found.review is not None and found.review.finish() is not None)
        found.is_due = False
        return [found.key] if is_due else []

    def _is_to_give_up(self, found: _Pass, name: str, upload: tuple[str, str, int]) -> bool:
        """Return True if this node has to give up the upload to which a record belongs."""
        key, _, begun_ms = upload
        is_due = is_given_up(
            found.rules, key, begun_ms, self.coordinator.wall_ms(), self._expiry.day_ms
        )
        return is_due and self._is_responsible(found.bucket, name)

    def _is_responsible(self, bucket: Bucket, key: str) -> bool:
        """Return True if this node is the first healthy owner of a key."""
        view = self.coordinator.view
        ring, copies = view.ring, bucket.properties.n or self.coordinator.buckets.defaults.n
        owners = ring.ranking(ring.partition(bucket.bucket_id, key.encode()))[:copies]
        return next(filter(view.is_healthy, owners), None) == view.name
