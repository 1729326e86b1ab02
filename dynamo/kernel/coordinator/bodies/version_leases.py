"""Leases a range of a version with one small request, however many chunks it has.

`dynamo.kernel.storage.records.version_pins` is the side of the replicas.
"""

from collections.abc import Sequence

import attrs
from msgspec.structs import replace
from twisted.internet.defer import Deferred, DeferredList
from twisted.internet.interfaces import IDelayedCall, IReactorTime

from dynamo.kernel.coordinator.bodies.downloads import ACQUIRE_TIMEOUT_S, LEASE_S, RENEW_S
from dynamo.kernel.interfaces import Replica
from dynamo.kernel.model.chunk_spans import ChunkSpan
from dynamo.kernel.wire.peer_messages import VersionKeep

LISTED_CHUNKS_MAX = 256
"""Maximum chunks that a lease names one by one. For more, it names their version."""


@attrs.define(eq=False, repr=False)
class VersionLease:
    """Protects chunks of a version on the `keepers` from an overwrite or a delete."""

    _request: VersionKeep
    _keepers: Sequence[Replica]
    _clock: IReactorTime
    _timer: IDelayedCall | None = None
    _position: ChunkSpan | None = None

    async def acquire(self) -> bool:
        """Take the lease. Return False, and hold none, if no keeper has the version any more."""
        self._timer = self._clock.callLater(RENEW_S, self._renew)
        is_leased: Deferred[bool] = Deferred()

        def conclude(is_held: bool) -> None:
            if not is_leased.called:
                is_leased.callback(is_held)

        replies = [reply.addCallback(lambda _: conclude(True)) for reply in self._send(LEASE_S)]
        DeferredList(replies, consumeErrors=True).addCallback(lambda _: conclude(False))
        is_leased.addTimeout(ACQUIRE_TIMEOUT_S, self._clock, lambda result, seconds: True)
        is_held = False
        try:
            is_held = await is_leased
        finally:
            if not is_held:
                self.release()
        return is_held

    def advance(self, span: ChunkSpan) -> None:
        """Leave the chunks before `span` out of the next renewal."""
        self._position = span

    def release(self) -> None:
        if self._timer is not None and self._timer.active():
            self._timer.cancel()
            self._notify(0.0)

    def _renew(self) -> None:
        self._timer = self._clock.callLater(RENEW_S, self._renew)
        if (span := self._position) is not None:
            self._request = replace(self._request, first=span.number, first_digest=span.digest)
        self._notify(LEASE_S)

    def _notify(self, seconds: float) -> None:
        for reply in self._send(seconds):
            reply.addErrback(lambda _: None)  # The lease is renewed again, or expires.

    def _send(self, seconds: float) -> list[Deferred[object]]:
        request = replace(self._request, seconds=seconds)
        return [keeper.call(request) for keeper in self._keepers]  # type: ignore[misc]
