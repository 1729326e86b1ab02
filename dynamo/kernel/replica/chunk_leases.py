"""Pins the chunks of running downloads, so that an overwrite or delete does not free them.

The coordinator acquires and renews the lease (`dynamo.kernel.coordinator.bodies.downloads`). The
pins of abandoned downloads and uploads expire.

Pins are lost at a restart. The store therefore records whether a long transfer is in progress, so
that the next process does not sweep the chunks that have already arrived.
"""

from collections.abc import Awaitable, Callable
from functools import partial
from itertools import islice
from math import inf
from typing import Any

import attrs
from twisted.internet.interfaces import IDelayedCall, IReactorTime

from dynamo.errors import MissingChunks
from dynamo.kernel.storage.disk.engine import Transaction
from dynamo.kernel.storage.disk.health import DiskHealthTracker
from dynamo.kernel.storage.facts import write_fact
from dynamo.kernel.storage.records.chunk_pins import is_client_upload
from dynamo.kernel.storage.records.commit_effects import CommitEffects
from dynamo.kernel.storage.records.record_store import RecordStore
from dynamo.kernel.storage.records.version_pins import LeasedRange
from dynamo.kernel.wire.message import AnyRequest, PeerReply
from dynamo.kernel.wire.peer_messages import ChunksKeep, ChunksReply, VersionKeep

CHECK_INTERVAL_S = 15.0
"""Seconds between checks for expired pins."""

LEASE_MAX_S = 3600.0
"""The maximum duration of a lease."""

UPLOAD_ACTIVE_S = 0.5
"""Seconds after its last chunk for which an upload counts as active."""

SUSPECTS_MAX = 3
"""The limit on recently freed chunks whose existence is checked when a download starts."""

LONG_TRANSFER_KEY = b"long transfer"
"""The row of `meta` that exists during a long transfer."""


@attrs.define(eq=False, repr=False)
class ChunkLeaseHandler:
    """The handler of `ChunksKeep` and `VersionKeep` requests. `clock` is monotonic."""

    records: RecordStore
    clock: IReactorTime
    health: DiskHealthTracker
    _timer: IDelayedCall | None = None
    _uploaded_at: float = -inf
    _is_transfer_recorded: bool = False

    def __attrs_post_init__(self) -> None:
        self.records.pins.upload_watchers.append(self._note_upload)
        if self.records.engine.view().get("meta", LONG_TRANSFER_KEY) is not None:
            self._is_transfer_recorded = True
            self.records.pins.resume_long_transfer()
            self._schedule_expiry()

    def is_streaming(self) -> bool:
        """Return True if a client uploads or downloads chunks of this node."""
        is_uploading = 0 <= self.clock.seconds() - self._uploaded_at < UPLOAD_ACTIVE_S
        return is_uploading or self.records.pins.has_readers

    def _note_upload(self, upload_id: bytes) -> None:
        if is_client_upload(upload_id):
            self._uploaded_at = self.clock.seconds()
        self._schedule_expiry()

    def handlers(self) -> dict[type[AnyRequest], Callable[[Any], Awaitable[PeerReply]]]:
        return {ChunksKeep: self._handle_keep, VersionKeep: self._handle_version_keep}

    async def _handle_version_keep(self, op: VersionKeep) -> PeerReply:
        records = self.records
        name = (op.bucket_id, op.key), op.version
        lease = None
        if op.seconds > 0:
            expires_at = self.clock.seconds() + min(op.seconds, LEASE_MAX_S)
            lease = LeasedRange(name, op.first, op.stop, op.first_digest, expires_at)
        records.free_chunks(records.pins.renew_version_reader(op.reader, lease))
        self._schedule_expiry()
        if lease is not None:
            await records.wait_until_loaded(op.bucket_id, op.key)
            versions = records.read(op.bucket_id, op.key, with_body=False).versions
            is_stored = any(version.id == op.version and version.chunk_size for version in versions)
            if not is_stored and records.pins.versions.find_version(name) is None:
                raise MissingChunks(())
        return ChunksReply(())

    async def _handle_keep(self, op: ChunksKeep) -> PeerReply:
        expires_at = self.clock.seconds() + min(op.seconds, LEASE_MAX_S)
        self.records.free_chunks(self.records.pins.renew_reader(op.reader, op.digests, expires_at))
        self._schedule_expiry()
        if not (digests := self._select_chunks_to_check(op)):
            return ChunksReply(())
        records = self.records
        if any(digest in records.deleting_chunks for digest in digests):
            # A deletion in progress may not have seen the pin, so wait for its outcome.
            await records.committer.between_commits(lambda: None)
        return ChunksReply(await records.preloader.call(partial(records.missing_chunks, digests)))

    def _select_chunks_to_check(self, op: ChunksKeep) -> tuple[bytes, ...]:
        """Return the chunks to look up, which reveal a file that was freed just before its lease.

        An overwrite may share the first chunks, so recently freed ones are checked too.
        """
        first_digests = op.digests[: op.checks]
        other_digests = op.digests[op.checks :]
        if not (first_digests and other_digests):
            return first_digests
        freed_digests = set(self.records.recently_deleted)
        return (
            *first_digests,
            *islice(filter(freed_digests.__contains__, other_digests), SUSPECTS_MAX),
        )

    def _schedule_expiry(self) -> None:
        needs_check = self.records.pins.may_expire or self._is_transfer_recorded
        if needs_check and self._timer is None:
            self._timer = self.clock.callLater(CHECK_INTERVAL_S, self._expire)
        elif self._timer is not None and not needs_check:
            self._timer.cancel()
            self._timer = None

    def _expire(self) -> None:
        self._timer = None
        if self.health.is_full and (self.records.pins.upload_pins or self._is_transfer_recorded):
            # Abandoned chunks can fill a disk without any write failing.
            self.records.free_chunks(self.records.pins.handle_disk_full())
        self.records.free_chunks(self.records.pins.expire(self.clock.seconds()))
        if self.records.pins.has_long_transfer() != self._is_transfer_recorded:
            self._record_transfer(not self._is_transfer_recorded)
        self._schedule_expiry()

    def _record_transfer(self, is_running: bool) -> None:
        def job(txn: Transaction, _: CommitEffects) -> None:
            if is_running:
                write_fact(txn, LONG_TRANSFER_KEY, b"")
            else:
                txn.delete("meta", LONG_TRANSFER_KEY)

        def remember(_: None) -> None:
            self._is_transfer_recorded = is_running

        commit = self.records.submit(job, frees_space=True)
        commit.addCallbacks(remember, lambda _: None)  # The next check tries again.
