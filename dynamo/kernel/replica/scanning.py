"""Serves `Scan` requests: the next records of a bucket, in key order.

A listing needs only one file per common prefix, and one version per file, so the scan skips the
rest and reports each skipped range as a *gap*. If another replica shows that the returned file was
deleted, the coordinator requests the gap (`dynamo.kernel.coordinator.scans`). Skipping therefore
never changes a listing.
"""

from __future__ import annotations

from contextlib import suppress

import attrs
from msgspec.structs import replace
from twisted.internet.defer import Deferred

from dynamo.errors import Corrupt
from dynamo.kernel.model.folders import AFTER_ALL, common_prefix_of
from dynamo.kernel.model.formats.versions import (
    VERSION_PREFIX,
    has_versions,
    is_delete_marker,
    stamp_of,
)
from dynamo.kernel.model.record import Record, Version
from dynamo.kernel.model.size_limits import estimate_record_size
from dynamo.kernel.replica.read_dependencies import ReadDependencies
from dynamo.kernel.storage.records.record_rows import corrupt_record_error
from dynamo.kernel.storage.records.record_store import RecordStore
from dynamo.kernel.wire.message import PeerReply
from dynamo.kernel.wire.peer_messages import Scan, ScanReply

SCAN_LIMIT = 2500
SCAN_BYTES = 2 * 1024 * 1024
"""The maximum size of the keys and metadata in one scan response."""

SCAN_S = 0.05
LOAD_S = 0.5
"""The time limit for preloading a scan in a reader thread. `SCAN_S` limits it on the reactor."""


@attrs.define(eq=False)
class ScanResponder:
    """The handler of `Scan` requests."""

    records: RecordStore
    read_dependencies: ReadDependencies

    def handle(self, op: Scan) -> PeerReply | Deferred[PeerReply]:
        """Serve a scan. On a slow disk, first preload its records in a reader thread."""
        preloader = self.records.preloader
        if not preloader.is_needed:
            return self._serve_scan(op)
        preload = preloader.load(lambda: self._read_page(op, (), LOAD_S))
        return preload.addCallback(lambda _: self._serve_scan(op))

    def _serve_scan(self, op: Scan) -> PeerReply:
        if op.file:
            awaited_members = self.read_dependencies.members_awaited(
                op.bucket_id, op.prefix, op.strict
            )
        else:
            awaited_members = self.read_dependencies.members_awaited_for_listing(
                op.bucket_id, op.strict
            )
        started_at = self.records.preloader.seconds()
        reply = self._read_page(op, awaited_members, SCAN_S)
        if op.page:
            self.records.preloader.record_read(started_at)
        for key in reply.corrupt:
            self.records.request_repair(op.bucket_id, key)
        if reply.corrupt and not op.marks_corrupt:
            raise corrupt_record_error(reply.corrupt[0])
        if op.full and op.with_body and not self.records.preloader.is_needed:
            return self._with_newest_body(op.bucket_id, reply)
        return reply

    def _with_newest_body(self, bucket_id: bytes, reply: ScanReply) -> ScanReply:
        """Add the newest version's body if it is stored apart, which saves the sender a read."""
        entries = dict(reply.entries)
        live_versions = [
            (version, key) for key, record in reply.entries for version in record.siblings()
        ]
        if not live_versions:
            return reply
        newest, key = max(live_versions, key=lambda pair: pair[0].stamp)
        if newest.stripped and not newest.chunk_size:
            with suppress(Corrupt):  # The sender then reads the body from other replicas.
                full_record = self.records.read(bucket_id, key, brief=True)
                if full_record.has_same_versions(entries[key]):  # A commit may have intervened.
                    entries[key] = full_record
        return replace(reply, entries=tuple(entries.items()))

    def _read_page(self, op: Scan, awaited_members: tuple[str, ...], limit_s: float) -> ScanReply:
        """Run the scan for at most `limit_s`. Thread-safe."""
        entries: list[tuple[bytes, Record]] = []
        gaps: list[tuple[int, int]] = []
        corrupt_keys: set[bytes] = set()
        bucket = self.records.buckets.by_id.get(op.bucket_id)
        clock = self.records.preloader.seconds
        is_versioned = bucket is not None and has_versions(bucket.properties)
        page = _VersionedPagePredictor(op) if is_versioned else _ListingPagePredictor(op)
        limit = SCAN_LIMIT if op.page else min(op.limit, SCAN_LIMIT)
        size = 0
        deadline = clock() + limit_s
        is_full = False
        is_done = True
        view = self.records.engine.view_in_place()
        scan = self.records.scan(op.bucket_id, op.after, op.prefix, corrupt_keys, view)
        while (entry := next(scan, None)) is not None:
            key, record = entry
            if op.file and key.partition(b"\0")[0] != op.prefix:
                break
            if is_full or len(entries) >= limit or size > SCAN_BYTES:
                is_done = False
                break
            record = record if op.full else record.strip()
            entries.append((key, record))
            size += len(key) + estimate_record_size(record)
            if op.page:
                page.unlisted_count += 1
                if skip_prefix := page.add(key, record):
                    gaps.append((len(entries) - 1, len(skip_prefix)))
                    after = skip_prefix + AFTER_ALL
                    scan = self.records.scan(op.bucket_id, after, op.prefix, corrupt_keys, view)
                is_full = (
                    page.is_full or 0 < op.unlisted_max <= page.unlisted_count or clock() > deadline
                )
        reported_keys = (
            tuple([key for key, _ in entries if key in corrupt_keys]) if corrupt_keys else ()
        )
        return ScanReply(tuple(entries), is_done, awaited_members, reported_keys, tuple(gaps))


@attrs.define(eq=False)
class _ListingPagePredictor:
    """Predicts a listing's page from the local records alone."""

    _op: Scan
    is_full: bool = False
    unlisted_count: int = 0
    """The number of records since the last one that counted toward the page."""

    _files: int = 0
    _folders: int = 0

    def add(self, key: bytes, record: Record) -> bytes:
        """Process the next record. Return the key prefix to skip after it, or b""."""
        file, is_companion, _ = key.partition(b"\0")
        if is_companion:  # A multipart upload may have thousands of part records.
            return file + is_companion
        return self._count_file(key) if record.siblings() else b""

    def _count_file(self, file: bytes) -> bytes:
        """Count a file toward the page. Return the common prefix that it rolls up into, or b""."""
        op = self._op
        self.unlisted_count = 0
        folder = op.delimiter and common_prefix_of(file, op.prefix, op.delimiter)
        if folder:
            self._folders += 1
        else:
            self._files += 1
        self.is_full = self._files >= op.limit or self._files + self._folders >= op.page
        return folder


@attrs.define(eq=False)
class _VersionedPagePredictor(_ListingPagePredictor):
    """Predicts a listing's page in a versioned bucket.

    A separate version record may be newer than the file's main record, so a file is only counted
    after the following record, which the coordinator needs too.
    """

    _file: bytes = b""
    """The file to which the last record belongs."""

    _main_version: Version | None = None
    """The version in the current file's main record, until it is counted."""

    _skip_prefix: bytes = b""
    """The key prefix to skip."""

    def add(self, key: bytes, record: Record) -> bytes:
        file, is_companion, name = key.partition(b"\0")
        if file != self._file:
            self._count_version(None)
            self._file = file
        if self._skip_prefix and key.startswith(self._skip_prefix):
            return self._skip_prefix
        if name[:1] > VERSION_PREFIX:  # No version of this file follows.
            self._skip_prefix = file + b"\0"
            self._count_version(None)
        elif siblings := record.siblings():
            if not is_companion:
                self._main_version = siblings[0]
            elif name.startswith(VERSION_PREFIX):
                is_older = self._main_version is not None and self._main_version.stamp > stamp_of(
                    name[1:].decode()
                )
                self._count_version(None if is_older else siblings[0])
        return b""

    def _count_version(self, newest: Version | None) -> None:
        """Count one version toward the page: the given one, or else that of the main record."""
        version = newest or self._main_version
        self._main_version = None
        if version is None:
            return
        if not self._op.all_versions:
            self._skip_prefix = self._file + b"\0"
            if is_delete_marker(version):
                return
        self._skip_prefix = self._count_file(self._file) or self._skip_prefix
