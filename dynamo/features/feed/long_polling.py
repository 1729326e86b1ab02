"""Wakes long-polling consumers when a bucket changes."""

from collections.abc import Iterator
from contextlib import contextmanager

import attrs
from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IReactorTime

from dynamo.features.feed.messages import FeedWake, FeedWakeReply


@attrs.define(eq=False, repr=False)
class WakeSignal:
    """A wake-up flag for one consumer, which may be set before `wait` is called."""

    _clock: IReactorTime
    _is_woken: bool
    _wakeup: Deferred[None] | None = None

    async def wait(self, timeout_s: float) -> bool:
        """Wait up to `timeout_s` for a wake-up. Return False on timeout."""
        if not self._is_woken:
            self._wakeup = Deferred()
            await self._wakeup.addTimeout(timeout_s, self._clock, lambda result, seconds: None)
        return self._is_woken

    def wake(self) -> None:
        self._is_woken = True
        if self._wakeup is not None and not self._wakeup.called:
            self._wakeup.callback(None)


@attrs.define(eq=False, repr=False)
class LongPollRegistry:
    """The long-polling consumers on this node, by bucket id."""

    clock: IReactorTime
    is_stopped: bool = False
    _watches: dict[bytes, dict[WakeSignal, None]] = attrs.field(factory=dict)

    @contextmanager
    def watch(self, bucket_id: bytes) -> Iterator[WakeSignal]:
        """Watch a bucket. Enter before querying the members, so that no wake-up is missed."""
        watch = WakeSignal(self.clock, self.is_stopped)
        watches = self._watches.setdefault(bucket_id, {})
        watches[watch] = None
        try:
            yield watch
        finally:
            del watches[watch]
            if not watches:
                del self._watches[bucket_id]

    def wake(self, op: FeedWake) -> FeedWakeReply:
        """Wake the readers of a bucket. This handles `FeedWake`."""
        for watch in list(self._watches.get(op.bucket_id, ())):
            watch.wake()
        return FeedWakeReply()

    def stop(self) -> None:
        """End all long polls at shutdown."""
        self.is_stopped = True
        for bucket_id in list(self._watches):
            self.wake(FeedWake(bucket_id))
