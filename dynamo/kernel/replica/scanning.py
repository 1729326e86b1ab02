"""Serves `Scan` requests: the next records of a bucket, or of one file, in key order."""

from contextlib import suppress

import attrs
from msgspec.structs import replace
from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IReactorTime

from dynamo.errors import Corrupt
from dynamo.kernel.model.record import Record
from dynamo.kernel.model.size_limits import estimate_record_size
from dynamo.kernel.replica.page_reader import SCAN_BYTES, PageReader
from dynamo.kernel.replica.read_dependencies import ReadDependencies
from dynamo.kernel.storage.records.record_store import RecordStore
from dynamo.kernel.wire.peer_messages import Scan, ScanReply
from dynamo.runtime.steps import yield_to_reactor

SCAN_LIMIT = 2500
SCAN_S = 0.05
"""The time after which a listing gets the rows read so far, including the pauses between steps."""

LOAD_S = 0.5
"""The time limit for preloading a scan in a reader thread."""


@attrs.define(eq=False, repr=False)
class ScanResponder:
    """The handler of `Scan` requests."""

    records: RecordStore
    read_dependencies: ReadDependencies
    clock: IReactorTime

    def handle(self, op: Scan) -> ScanReply | Deferred[ScanReply]:
        """Serve a scan. On a slow disk, first preload its records in a reader thread."""
        serve = self._serve_file if op.file else self._serve_page
        preloader = self.records.preloader
        if not preloader.is_needed:
            return serve(op)
        return preloader.load(lambda: self._preload(op)).addCallback(lambda _: serve(op))

    def _preload(self, op: Scan) -> None:
        if op.file:
            self._read_file(op, ())
            return
        seconds = self.records.preloader.seconds
        deadline = seconds() + LOAD_S
        reader = self._make_reader(op)
        while reader.read_step() and seconds() < deadline:
            pass

    def _make_reader(self, op: Scan) -> PageReader:
        return PageReader(self.records, op, SCAN_LIMIT if op.page else min(op.limit, SCAN_LIMIT))

    def _serve_page(self, op: Scan) -> Deferred[ScanReply]:
        return Deferred.fromCoroutine(self._read_page(op))

    async def _read_page(self, op: Scan) -> ScanReply:
        # This comes first: a row that is read later can only be more complete.
        awaited_members = self.read_dependencies.members_awaited_for_listing(
            op.bucket_id, op.strict
        )
        preloader = self.records.preloader
        deadline = preloader.seconds() + SCAN_S
        reader = self._make_reader(op)
        while True:
            started_at = preloader.seconds()
            needs_more = reader.read_step()
            if op.page:
                preloader.record_read(started_at)
            if not needs_more or preloader.seconds() > deadline:
                reply = self._finish_reply(op, reader.make_reply(awaited_members))
                return self._with_lost_files(op, reply) if self.records.lost_files else reply
            await yield_to_reactor(self.clock)

    def _with_lost_files(self, op: Scan, reply: ScanReply) -> ScanReply:
        rows = reply.rows or reply.entries
        first_key = op.after.partition(b"\0")[0]
        keys = sorted(
            key
            for bucket_id, key in self.records.lost_files
            if bucket_id == op.bucket_id and key.startswith(op.prefix) and key >= first_key
            if reply.done or (rows and key <= rows[-1][0])
        )
        return replace(reply, lost=tuple(keys[:SCAN_LIMIT]))

    def _serve_file(self, op: Scan) -> ScanReply:
        awaited_members = self.read_dependencies.members_awaited(op.bucket_id, op.prefix, op.strict)
        reply = self._finish_reply(op, self._read_file(op, awaited_members))
        if self.records.lost_files:
            reply = self._with_lost_files(op, reply)
        if op.full and op.with_body and not self.records.preloader.is_needed:
            return self._with_newest_body(op.bucket_id, reply)
        return reply

    def _finish_reply(self, op: Scan, reply: ScanReply) -> ScanReply:
        """Report the corrupt records of a reply, and mark the awaited members that are down."""
        for key in reply.corrupt:
            self.records.request_repair(op.bucket_id, key)
        if long_down := self.read_dependencies.select_long_down(reply.awaiting):
            return replace(reply, long_down=long_down)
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

    def _read_file(self, op: Scan, awaited_members: tuple[str, ...]) -> ScanReply:
        """Read the next records of the file `op.prefix`. Thread-safe."""
        entries: list[tuple[bytes, Record]] = []
        corrupt_keys: set[bytes] = set()
        limit = min(op.limit, SCAN_LIMIT)
        size = 0
        is_done = True
        for key, record in self.records.scan(op.bucket_id, op.after, op.prefix, corrupt_keys):
            if key.partition(b"\0")[0] != op.prefix:
                break
            if len(entries) >= limit or size > SCAN_BYTES:
                is_done = False
                break
            record = record if op.full else record.strip()
            entries.append((key, record))
            size += len(key) + estimate_record_size(record)
        reported_keys = [key for key, _ in entries if key in corrupt_keys] if corrupt_keys else []
        return ScanReply(tuple(entries), is_done, awaited_members, tuple(reported_keys))
