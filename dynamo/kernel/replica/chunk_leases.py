"""Pins the chunks of running downloads, so that an overwrite or delete does not free them.

The coordinator acquires and renews the lease (`dynamo.kernel.coordinator.bodies.downloads`). The
pins of abandoned downloads and uploads expire.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from math import inf
from typing import Any

import attrs
from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IDelayedCall, IReactorTime

from dynamo.kernel.storage.records.record_store import RecordStore
from dynamo.kernel.wire.message import AnyRequest, PeerReply
from dynamo.kernel.wire.peer_messages import ChunksKeep, ChunksReply

LOOK_S = 15.0
"""Seconds between checks for expired pins."""

SECONDS_MAX = 3600.0
"""The maximum duration of a lease."""

UPLOADING_S = 0.5
"""Seconds after its last chunk for which an upload counts as active."""

CHUNKS_AT_ONCE = 1000
"""Chunks that are looked for between two commits. A large file has hundreds of thousands."""


@attrs.define(eq=False)
class ChunkKeeper:
    """The handler of `ChunksKeep` requests. `clock` is monotonic."""

    records: RecordStore
    clock: IReactorTime
    _timer: IDelayedCall | None = None
    _uploaded_at: float = -inf

    def __attrs_post_init__(self) -> None:
        self.records.kept_watchers.append(self._schedule_expiry)
        self.records.uses.upload_watchers.append(self._note_upload)

    def is_streaming(self) -> bool:
        """Return True if a client uploads or downloads chunks of this node."""
        is_uploading = 0 <= self.clock.seconds() - self._uploaded_at < UPLOADING_S
        return is_uploading or self.records.uses.has_readers

    def _note_upload(self) -> None:
        self._uploaded_at = self.clock.seconds()

    def handlers(self) -> dict[type[AnyRequest], Callable[[Any], Deferred[PeerReply]]]:
        return {ChunksKeep: lambda op: Deferred.fromCoroutine(self._keep(op))}

    async def _keep(self, op: ChunksKeep) -> PeerReply:
        until = self.clock.seconds() + min(op.seconds, SECONDS_MAX)
        self.records.free(self.records.uses.renew_reader(op.reader, op.digests, until))
        self._schedule_expiry()
        missing: list[bytes] = []
        for at in range(0, len(op.digests), CHUNKS_AT_ONCE):
            look = partial(self.records.missing_chunks, op.digests[at : at + CHUNKS_AT_ONCE])
            # This runs after chunks that are being freed now, so that all it finds here will stay.
            missing += await self.records.committer.between_commits(look)
        return ChunksReply(tuple(missing))

    def _schedule_expiry(self) -> None:
        if self.records.uses.may_expire and self._timer is None:
            self._timer = self.clock.callLater(LOOK_S, self._expire)
        elif self._timer is not None and not self.records.uses.may_expire:
            self._timer.cancel()
            self._timer = None

    def _expire(self) -> None:
        self._timer = None
        self.records.free(self.records.uses.expire(self.clock.seconds()))
        self._schedule_expiry()
