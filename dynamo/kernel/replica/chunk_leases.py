"""Pins the chunks of running downloads, so that an overwrite or delete does not free them.

The coordinator acquires and renews the lease (`dynamo.kernel.coordinator.bodies.downloads`). The
pins of abandoned downloads and uploads expire.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from itertools import islice
from math import inf
from typing import Any

import attrs
from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IDelayedCall, IReactorTime

from dynamo.kernel.storage.disk.health import DiskHealthTracker
from dynamo.kernel.storage.records.chunk_pins import is_client_upload
from dynamo.kernel.storage.records.record_store import RecordStore
from dynamo.kernel.wire.message import AnyRequest, PeerReply
from dynamo.kernel.wire.peer_messages import ChunksKeep, ChunksReply

CHECK_INTERVAL_S = 15.0
"""Seconds between checks for expired pins."""

LEASE_MAX_S = 3600.0
"""The maximum duration of a lease."""

UPLOAD_ACTIVE_S = 0.5
"""Seconds after its last chunk for which an upload counts as active."""

SUSPECTS_MAX = 3
"""The limit on recently freed chunks whose existence is checked when a download starts."""


@attrs.define(eq=False, repr=False)
class ChunkLeaseHandler:
    """The handler of `ChunksKeep` requests. `clock` is monotonic."""

    records: RecordStore
    clock: IReactorTime
    health: DiskHealthTracker
    _timer: IDelayedCall | None = None
    _uploaded_at: float = -inf

    def __attrs_post_init__(self) -> None:
        self.records.pins.upload_watchers.append(self._note_upload)

    def is_streaming(self) -> bool:
        """Return True if a client uploads or downloads chunks of this node."""
        is_uploading = 0 <= self.clock.seconds() - self._uploaded_at < UPLOAD_ACTIVE_S
        return is_uploading or self.records.pins.has_readers

    def _note_upload(self, upload_id: bytes) -> None:
        if is_client_upload(upload_id):
            self._uploaded_at = self.clock.seconds()
        self._schedule_expiry()

    def handlers(self) -> dict[type[AnyRequest], Callable[[Any], Deferred[PeerReply]]]:
        return {ChunksKeep: lambda op: Deferred.fromCoroutine(self._handle_keep(op))}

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
        if self.records.pins.may_expire and self._timer is None:
            self._timer = self.clock.callLater(CHECK_INTERVAL_S, self._expire)
        elif self._timer is not None and not self.records.pins.may_expire:
            self._timer.cancel()
            self._timer = None

    def _expire(self) -> None:
        self._timer = None
        if self.health.is_full and self.records.pins.upload_pins:
            # Abandoned chunks can fill a disk without any write failing.
            self.records.free_chunks(self.records.pins.handle_disk_full())
        self.records.free_chunks(self.records.pins.expire(self.clock.seconds()))
        self._schedule_expiry()
