"""Scans this node's records for expired files and incomplete uploads.

Each file is handled by its first healthy owner, which passes candidates to
`dynamo.features.lifecycle.expiry`. It is harmless if two nodes handle the same file.

A scan reads only the prefixes of enabled rules, and the list of incomplete uploads, which expire
even without a rule. It runs after midnight UTC, when expirations fall due, and when the rules
change. A scan that takes several steps stores its cursor. It seeks past the versions of a file that
are too recent to expire.

On one day in `ABANDONED_DAYS` it reads all records, because a restore can leave the parts of an
upload that is not in that list.
"""

from collections import deque
from collections.abc import Awaitable
from functools import partial
from itertools import chain, islice
from math import inf
from typing import NamedTuple

import attrs

from dynamo.common.bounds import backoff
from dynamo.errors import DynamoError, NoSuchBucket
from dynamo.features.audit.recorder import AuditLog
from dynamo.features.lifecycle.cursors import ScanCursor, read_cursors, rules_digest, write_cursor
from dynamo.features.lifecycle.expiry import FileExpirer
from dynamo.features.lifecycle.retained_parts import release_unneeded_parts
from dynamo.features.lifecycle.rules import (
    ABANDONED_DAYS,
    DAY_MS,
    LIFECYCLE,
    FileExpiryEvaluator,
    LifecycleRule,
    decode_rules,
    is_upload_expired,
)
from dynamo.features.versioning.rules.file_versions import (
    SALT_MAX,
    FileVersion,
    VersionSorter,
    versioning_of,
)
from dynamo.kernel.background.task import Task
from dynamo.kernel.coordinator.coordinator import Coordinator
from dynamo.kernel.model.bucket import Bucket
from dynamo.kernel.model.formats.upload_names import MARKERS, parse_upload_key
from dynamo.kernel.model.formats.versions import make_version_id, record_key
from dynamo.kernel.model.hybrid_clock import LOGICAL_BITS
from dynamo.kernel.model.record import Record
from dynamo.kernel.storage.records.record_store import RecordStore
from dynamo.log import make_logger

RETRIES_A_DAY = 10
"""How often per day a bucket is scanned if its last scan was short, or if tests have shortened the
day. Scans with failures are repeated at least as often."""

RETRY_S = 60.0
"""The delay after a scan with failures. It doubles while they recur."""

FAILURES_MAX = 3
"""Consecutive failures after which a scan leaves the rest of a file to the next scan."""

CHECKPOINT_MS = 30_000
"""Milliseconds between two writes of a running scan's cursor."""

IDLE_MAX_S = 60.0
"""Maximum seconds between two checks for due scans."""

STEP_RECORDS = 256

log = make_logger()


class _ExpiryCandidate(NamedTuple):
    """A version that has expired according to this node's records."""

    key: str
    version_id: str = ""
    """The id of a noncurrent version, or "" for the current one."""

    successors: tuple[str, ...] = ()


class _ScanFailureStreak(NamedTuple):
    """The consecutive scans of a bucket that had failures."""

    streak: int
    reason: str


@attrs.define(repr=False)
class _BucketScan:
    """The state of a running lifecycle scan of one bucket."""

    bucket: Bucket
    rules: tuple[LifecycleRule, ...]
    prefixes: list[bytes]
    cursor: ScanCursor
    stored_ms: int
    after: bytes = b""
    """The key of the last scanned record."""

    order: VersionSorter = attrs.field(factory=VersionSorter)
    review: FileExpiryEvaluator | None = None
    """The rule evaluation for the current file, or None if another node handles it."""

    key: str = ""
    """The key of the current file."""

    failure_reason: str = ""
    """The scan's last failure, or ""."""

    failing_key: str = ""
    failures: int = 0
    """The number of consecutive failures of the file `failing_key`."""

    def has_given_up(self, key: str) -> bool:
        return key == self.failing_key and self.failures >= FAILURES_MAX


@attrs.define(eq=False, repr=False)
class LifecycleTask(Task):
    name = "lifecycle"

    coordinator: Coordinator
    records: RecordStore
    day_s: float
    """Length of a day in seconds. Only tests change it."""

    audit: AuditLog
    handled_count: int = 0
    """Files, versions and uploads that `FileExpirer` has handled."""

    _cursors: dict[bytes, ScanCursor] = attrs.field(init=False)
    _stored_ids: set[bytes] = attrs.field(init=False)
    """The ids of the buckets that have a cursor on disk."""

    _due_ids: deque[bytes] = attrs.field(factory=deque)
    _requested_ids: set[bytes] = attrs.field(factory=set)
    """The ids of the buckets that need a full scan before it is due."""

    _failed_scans: dict[bytes, _ScanFailureStreak] = attrs.field(factory=dict)
    _current_scan: _BucketScan | None = None
    expiry: FileExpirer = attrs.field(init=False)

    def __attrs_post_init__(self) -> None:
        self.expiry = FileExpirer(self.coordinator, max(1, round(self.day_s * 1000)), self.audit)
        self._cursors = read_cursors(self.records.engine.view())
        self._stored_ids = set(self._cursors)
        self.idle_s = min(IDLE_MAX_S, self.expiry.day_ms / 1000 / RETRIES_A_DAY)

    def progress(self) -> tuple[int, int | None]:
        return self.handled_count, None

    def failure_reason(self) -> str:
        """Return a failure that the repetition of a scan has not resolved."""
        return next((scans.reason for scans in self._failed_scans.values() if scans.streak > 1), "")

    def member_appeared(self, name: str) -> None:
        self._requested_ids.update(self._failed_scans)
        self._failed_scans.clear()

    def hurry(self) -> None:
        self._requested_ids = set(self.coordinator.buckets.table.live)

    async def step(self) -> bool:
        live_buckets = self.coordinator.buckets.table.live
        if self._current_scan is None and not self._due_ids:
            await release_unneeded_parts(self.coordinator, self.records)
            for bucket_id in sorted(self._cursors.keys() - live_buckets.keys()):
                await self._store_cursor(bucket_id, None)
                del self._cursors[bucket_id]
                self._failed_scans.pop(bucket_id, None)
            self._due_ids.extend(
                bucket_id for bucket_id, bucket in live_buckets.items() if self._is_scan_due(bucket)
            )
        while self._current_scan is None and self._due_ids:
            if (bucket := live_buckets.get(self._due_ids.popleft())) is not None:
                self._current_scan = self._start_scan(bucket)
        if (scan := self._current_scan) is None:
            return False
        current_bucket = live_buckets.get(scan.bucket.bucket_id)
        if current_bucket is None or current_bucket.properties != scan.bucket.properties:
            # The scan resumes from its cursor, unless the rules have changed.
            self._current_scan = None
        else:
            await self._advance_scan(scan)
        return True

    def _is_scan_due(self, bucket: Bucket) -> bool:
        if bucket.bucket_id in self.coordinator.buckets.table.migrating:
            return False  # Its deletes would be refused.
        cursor = self._cursors.get(bucket.bucket_id)
        if cursor is None or cursor.after is not None or cursor.rules != rules_digest(bucket):
            return True
        if bucket.bucket_id in self._requested_ids:
            return True
        # The upper bound matters if the clock was set back.
        return not 0 < cursor.next_ms - self.coordinator.wall_ms() <= self.expiry.day_ms

    def _start_scan(self, bucket: Bucket) -> _BucketScan:
        """Start a scan of a bucket, or resume an unfinished one."""
        cursor = self._cursors.get(bucket.bucket_id)
        digest = rules_digest(bucket)
        now_ms = self.coordinator.wall_ms()
        if cursor is None or cursor.after is None or cursor.rules != digest:
            cursor = ScanCursor(digest, (now_ms // DAY_MS + 1) * DAY_MS, b"")
            self._cursors[bucket.bucket_id] = cursor
            self._requested_ids.discard(bucket.bucket_id)
        rules = decode_rules(bucket.properties.document(LIFECYCLE))
        reads_all = (now_ms // self.expiry.day_ms + 1) % ABANDONED_DAYS == 0
        prefixes = [b""] if reads_all else _scan_prefixes(rules)
        return _BucketScan(bucket, rules, prefixes, cursor, now_ms, cursor.after or b"")

    async def _advance_scan(self, scan: _BucketScan) -> None:
        """Apply the rules to the next page of records, and move the cursor."""
        bucket = scan.bucket
        corrupt_keys = set[bytes]()
        page = await self.records.preloader.call(partial(self.read_page, scan, corrupt_keys))
        is_last = len(page) < STEP_RECORDS
        is_short = is_last and not scan.after
        if is_short or self.expiry.day_ms != DAY_MS:
            self._schedule_rescan(scan, inf)
        candidates, uploads = self._find_due_expirations(scan, page, corrupt_keys)
        for candidate in candidates:
            if not scan.has_given_up(candidate.key):
                if candidate.version_id:
                    expiration = self.expiry.expire_noncurrent(bucket.name, *candidate)
                else:
                    expiration = self.expiry.expire_current(bucket.name, candidate.key)
                await self._try_expiration(scan, candidate.key, expiration)
        for upload in uploads:
            await self._try_expiration(
                scan, upload[0], self.expiry.abort_upload(bucket.name, *upload)
            )
        if is_last:
            self._record_outcome(scan)
        else:
            _skip_versions(scan)
        after = None if is_last else max(_key_before(scan.key), scan.cursor.after or b"")
        cursor = self._cursors[bucket.bucket_id] = scan.cursor._replace(after=after)
        self._current_scan = None if is_last else scan
        if is_last or abs(self.coordinator.wall_ms() - scan.stored_ms) >= CHECKPOINT_MS:
            scan.stored_ms = self.coordinator.wall_ms()
            await self._store_cursor(bucket.bucket_id, None if is_short else cursor)

    async def _store_cursor(self, bucket_id: bytes, cursor: ScanCursor | None) -> None:
        if cursor is not None or bucket_id in self._stored_ids:
            await self.records.submit(
                lambda txn, _: write_cursor(txn, bucket_id, cursor), frees_space=True
            )
            (self._stored_ids.discard if cursor is None else self._stored_ids.add)(bucket_id)

    async def _try_expiration(
        self, scan: _BucketScan, key: str, expiration: Awaitable[None]
    ) -> None:
        try:
            await expiration
        except NoSuchBucket:
            return  # The next step ends the scan.
        except DynamoError as error:
            log.debug("A lifecycle rule could not be applied to a file yet: {why}", why=error)
            scan.failure_reason = f"{key!r} in bucket {scan.bucket.name!r} cannot expire: {error}"
            scan.failures = scan.failures + 1 if key == scan.failing_key else 1
            scan.failing_key = key
            self._schedule_rescan(scan, inf)  # The cursor keeps this if the scan is interrupted.
        else:
            scan.failures = 0
            self.handled_count += 1

    def _record_outcome(self, scan: _BucketScan) -> None:
        """Schedule the repetition of a finished scan if it had failures."""
        failed_scans = self._failed_scans.pop(scan.bucket.bucket_id, _ScanFailureStreak(0, ""))
        if scan.failure_reason:
            self._failed_scans[scan.bucket.bucket_id] = _ScanFailureStreak(
                failed_scans.streak + 1, scan.failure_reason
            )
            self._schedule_rescan(scan, backoff(failed_scans.streak, RETRY_S, DAY_MS / 1000))

    def _schedule_rescan(self, scan: _BucketScan, delay_s: float) -> None:
        """Bring the next scan forward, to at least `RETRIES_A_DAY` scans a day."""
        delay_ms = round(min(delay_s * 1000, self.expiry.day_ms // RETRIES_A_DAY))
        next_ms = min(scan.cursor.next_ms, self.coordinator.wall_ms() + delay_ms)
        scan.cursor = scan.cursor._replace(next_ms=next_ms)

    def read_page(self, scan: _BucketScan, corrupt_keys: set[bytes]) -> list[tuple[bytes, Record]]:
        """Read the next records under the scan's prefixes, in a reader thread."""
        ranges = (
            self.records.scan(scan.bucket.bucket_id, scan.after, prefix, corrupt_keys)
            for prefix in scan.prefixes
            if prefix >= scan.after[: len(prefix)]
        )
        return list(islice(chain.from_iterable(ranges), STEP_RECORDS))

    def _find_due_expirations(
        self, scan: _BucketScan, page: list[tuple[bytes, Record]], corrupt_keys: set[bytes]
    ) -> tuple[list[_ExpiryCandidate], list[tuple[str, str, int]]]:
        """Return the versions to expire and the uploads to abort in a page of records."""
        candidates: list[_ExpiryCandidate] = []
        uploads: dict[tuple[str, str, int], None] = {}
        for raw_key, record in page:
            name = raw_key.decode()
            scan.after = raw_key
            if raw_key in corrupt_keys:
                self.records.request_repair(scan.bucket.bucket_id, raw_key)
            upload = parse_upload_key(name) if "\0" in name else None
            if upload is not None:
                # Include corrupt records: if all replicas are, nothing else aborts the upload.
                may_exist = record.siblings() or raw_key in corrupt_keys
                if may_exist and self._should_abort(scan, name, upload):
                    uploads[upload] = None
                continue
            if raw_key in corrupt_keys:
                continue
            for version in scan.order.add(name, record):
                candidates += self._review_version(scan, version)
        if len(page) == STEP_RECORDS:
            return candidates, list(uploads)
        for version in scan.order.finish():
            candidates += self._review_version(scan, version)
        return [*candidates, *_finish_file_review(scan)], list(uploads)

    def _review_version(self, scan: _BucketScan, version: FileVersion) -> list[_ExpiryCandidate]:
        """Return a version if it is due, after the previous file's delete marker if that is."""
        candidates: list[_ExpiryCandidate] = []
        if version.key != scan.key:
            candidates = _finish_file_review(scan)
            scan.key = version.key
            scan.review = None
            if self._is_responsible(scan.bucket, version.key):
                versioning = versioning_of(scan.bucket.properties)
                scan.review = FileExpiryEvaluator(
                    scan.rules, versioning, self.coordinator.wall_ms(), self.expiry.day_ms
                )
        if scan.review is None:
            return candidates
        successors = scan.review.successors
        if scan.review.review(version) is not None:
            candidates.append(
                _ExpiryCandidate(scan.key, version.id if successors else "", successors)
            )
        return candidates

    def _should_abort(self, scan: _BucketScan, name: str, upload: tuple[str, str, int]) -> bool:
        """Return True if a multipart upload has expired and this node is responsible for it."""
        key, _, initiated_ms = upload
        is_due = is_upload_expired(
            scan.rules, key, initiated_ms, self.coordinator.wall_ms(), self.expiry.day_ms
        )
        return is_due and self._is_responsible(scan.bucket, name)

    def _is_responsible(self, bucket: Bucket, key: str) -> bool:
        """Return True if this node is the first healthy owner of a key."""
        view = self.coordinator.view
        ring = view.ring
        replica_count = bucket.properties.n or self.coordinator.buckets.defaults.n
        owners = ring.ranking(ring.partition(bucket.bucket_id, key.encode()))[:replica_count]
        return next(filter(view.is_healthy, owners), None) == view.name


def _finish_file_review(scan: _BucketScan) -> list[_ExpiryCandidate]:
    """Finish the current file. Return its delete marker if that is due."""
    is_due = scan.review is not None and scan.review.finish() is not None
    return [_ExpiryCandidate(scan.key)] if is_due else []


def _skip_versions(scan: _BucketScan) -> None:
    """Move the scan past those versions of the current file that it would not expire."""
    after_ms: int | None = 0
    if scan.review is not None and not scan.has_given_up(scan.key):
        after_ms = scan.review.skippable_after_ms()
    if after_ms is not None and scan.key:
        last_skipped = make_version_id((after_ms + 1) << LOGICAL_BITS, SALT_MAX)
        scan.after = max(scan.after, record_key(scan.key, last_skipped).encode())


def _scan_prefixes(rules: tuple[LifecycleRule, ...]) -> list[bytes]:
    """Return the key prefixes to scan, sorted and without overlaps."""
    rule_prefixes = {MARKERS, *(rule.filter.prefix or "" for rule in rules if rule.is_enabled)}
    prefixes: list[bytes] = []
    for prefix in sorted(rule_prefix.encode() for rule_prefix in rule_prefixes):
        if not (prefixes and prefix.startswith(prefixes[-1])):
            prefixes.append(prefix)
    return prefixes


def _key_before(key: str) -> bytes:
    """Return a position just before a file, so that a resumed scan sees all its versions."""
    raw_key = key.encode()
    return raw_key and raw_key[:-1] + bytes([raw_key[-1] - 1, 0xFF])
