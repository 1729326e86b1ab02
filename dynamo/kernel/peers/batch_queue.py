"""A bounded queue that sends requests to one peer in batches.

Requests queue while a batch is in flight, so batches grow with the load. A slow peer fills only its
own queue, and further requests to it then fail immediately.

Waiting for the previous batch is too expensive in two cases, in which batches are pipelined
instead: the peer is distant, or reads are waiting for a slow disk.
"""

from collections import deque
from collections.abc import Callable, Coroutine, Sequence
from typing import Any

import attrs
from twisted.internet.defer import Deferred, ensureDeferred, fail
from twisted.internet.interfaces import IReactorTime
from twisted.python.failure import Failure

from dynamo.errors import Overloaded, PeerProtocolError
from dynamo.kernel.interfaces import DISTANT_S
from dynamo.kernel.quorum.round_trip import MinRttEstimator
from dynamo.kernel.wire.error_codec import RETRY_REPLY, decode_error
from dynamo.kernel.wire.message import AnyRequest, PeerReply, PeerRequest
from dynamo.kernel.wire.peer_messages import ErrorReply

OPS_MAX = 256
BYTES_MAX = 4 * 1024 * 1024
"""Maximum size of one batch of peer requests, in bytes."""

OVERSIZED_BYTES = 256 * 1024
"""A request above this size, typically a record with a long chunk list, is sent in its own
batch."""

OVERSIZED_MAX = 4
"""Number of oversized requests that may be in flight without delaying the queue's other batches."""

QUEUE_MAX = 10_000
QUEUE_BYTES_MAX = 32 * 1024 * 1024
"""Maximum bytes of unsent requests in one peer queue."""

OVERTAKE_AFTER_S = 0.01
"""Seconds after which the next batch may overtake one that is waiting for a slow disk."""

OVERTAKING_MAX = 8
"""Maximum number of batches in flight while disks are slow."""

BATCHES_PER_ROUND_TRIP = 16
INTERVAL_MIN_S = 0.0025
"""Minimum seconds between pipelined batches to a distant peer, which bounds their CPU cost."""

PIPELINED_MAX = 24
PIPELINED_BYTES_MAX = 2 * BYTES_MAX
"""No further batch is pipelined to a distant peer while this many bytes are unacknowledged."""

GATHER_OPS = 20
"""A batch with this many requests is sent without waiting for more. Waiting pays off below that,
because one HTTP request costs as much CPU as dozens of reads."""

Replies = Sequence[PeerReply]
SendBatch = Callable[[Sequence[AnyRequest]], Coroutine[Any, Any, Replies] | Deferred[Replies]]
Batch = dict[Deferred[PeerReply], AnyRequest]
"""The requests of a batch in order, keyed by the Deferred for each reply."""


@attrs.define(eq=False, repr=False, slots=False)
class BatchQueue:
    """Batches the requests of one class, such as reads, to one peer.

    At most `in_flight_max` batches are in flight, unless the peer is distant or disks are slow.
    """

    peer: str
    _clock: IReactorTime
    _send: SendBatch
    """Sends one batch, and returns one reply for each request, in the same order."""
    _in_flight_max: int = 1
    _nonempty_queues: set[BatchQueue] = attrs.field(factory=set)
    """A node-wide set of the queues with unsent requests. This queue adds and removes itself."""
    _is_slow: Callable[[], bool] = lambda: False
    """Returns True while batches are likely to wait for a slow disk."""
    _gathers: bool = False
    """Whether to delay a batch for as long as each reactor iteration adds a request."""
    _is_quiet: Callable[[], bool] = lambda: False
    """Returns True if the node is nearly idle, so that a request should be sent immediately instead
    of waiting for others to share its batch."""
    _round_trip: MinRttEstimator = attrs.field(factory=MinRttEstimator)
    """The estimated round-trip time to the peer. With the default, batches are not pipelined."""
    _last_count: int = 0
    """Request count of the previous batch. If it was 1, the next request does not wait for
    others."""
    _in_flight: int = 0
    """Number of unanswered batches, excluding oversized requests."""
    _in_flight_bytes: int = 0
    _oversized_count: int = 0
    """Number of unanswered oversized requests."""
    _sent_at: float = 0.0
    _is_flush_scheduled: bool = False
    _queue: deque[tuple[AnyRequest, Deferred[PeerReply], int]] = attrs.field(factory=deque)
    _queued_bytes: int = 0
    _cancelled_count: int = 0
    """Number of cancellations since cancelled requests were last removed from the queue."""
    _batches: dict[Deferred[Replies], Batch] = attrs.field(factory=dict)

    def call[Reply: PeerReply](self, op: PeerRequest[Reply]) -> Deferred[Reply]:
        """Queue a request and return a Deferred for its reply.

        Fails with the peer's error, a `PeerFault`, or `Overloaded` if the queue is full. A
        cancelled request may still be executed.
        """
        while len(self._queue) >= QUEUE_MAX or self._queued_bytes >= QUEUE_BYTES_MAX:
            if not self._cancelled_count:
                return fail(Overloaded(f"queue to {self.peer}"))
            self._remove_cancelled()
        waiter: Deferred[Any] = Deferred(self._on_cancel)
        self._enqueue(op, waiter)
        if self._is_flush_scheduled:
            return waiter
        if self._last_count == 1 and not self._in_flight and self._is_quiet():
            self._flush()  # The peer can start before this reactor iteration ends.
        else:
            self._flush_soon()
        return waiter

    def fail_waiting(self, error: Exception) -> None:
        """Fail all requests that have not been sent yet."""
        entries, self._queue = self._queue, deque()
        self._queued_bytes = self._cancelled_count = 0
        self._nonempty_queues.discard(self)
        for _, waiter, _ in entries:
            if not waiter.called:
                waiter.errback(Failure(error))

    def _enqueue(self, op: AnyRequest, waiter: Deferred[PeerReply]) -> None:
        size = estimate_size(op)
        self._queue.append((op, waiter, size))
        self._nonempty_queues.add(self)
        self._queued_bytes += size

    @property
    def is_batching(self) -> bool:
        """True if requests are queued, so that another one would share their batch."""
        return bool(self._queue)

    @property
    def is_overflowing(self) -> bool:
        """True if the queued requests exceed one batch."""
        return len(self._queue) > OPS_MAX or self._queued_bytes > BYTES_MAX

    def _on_cancel(self, _: object) -> None:
        self._cancelled_count += 1
        if self._batches:
            self._clock.callLater(0, self._abort_cancelled)

    def _abort_cancelled(self) -> None:
        """Abort each in-flight batch whose requests have all been cancelled."""
        for response, batch in list(self._batches.items()):
            if all(waiter.called for waiter in batch):
                response.cancel()

    def _remove_cancelled(self) -> None:
        self._queue = deque(entry for entry in self._queue if not entry[1].called)
        self._queued_bytes = sum(size for _, _, size in self._queue)
        self._cancelled_count = 0

    def _flush_soon(self) -> None:
        """Schedule the next batch, unless it has to wait for a response."""
        if self._in_flight < self._in_flight_max or self._may_overtake_late_batch():
            self._is_flush_scheduled = True
            self._clock.callLater(0, self._flush_unless_growing if self._gathers else self._flush)
        elif self._may_pipeline():
            self._is_flush_scheduled = True
            interval_s = max(self._round_trip.seconds / BATCHES_PER_ROUND_TRIP, INTERVAL_MIN_S)
            wait_s = self._sent_at + interval_s - self._clock.seconds()
            self._clock.callLater(max(wait_s, 0), self._flush)

    def _may_pipeline(self) -> bool:
        return (
            self._round_trip.seconds > DISTANT_S
            and self._in_flight < PIPELINED_MAX
            and self._in_flight_bytes < PIPELINED_BYTES_MAX
        )

    def _may_overtake_late_batch(self) -> bool:
        """Return True if the last batch is late, and probably waits for a slow disk."""
        if self._in_flight >= OVERTAKING_MAX or not self._is_slow():
            return False
        return self._clock.seconds() - self._sent_at > OVERTAKE_AFTER_S

    def _flush_unless_growing(self, count_before: int = 0) -> None:
        """Send the next batch, or wait another reactor iteration if the batch is still growing."""
        count = len(self._queue)
        if count_before < count < GATHER_OPS and max(count, self._last_count) > 1:
            self._clock.callLater(0, self._flush_unless_growing, count)
        else:
            self._flush()

    def _flush(self) -> None:
        self._is_flush_scheduled = False
        self._last_count = len(self._queue)
        batch: Batch = {}
        size = 0
        while self._queue and len(batch) < OPS_MAX:
            op, waiter, op_size = self._queue[0]
            if batch and (size + op_size > BYTES_MAX or op_size > OVERSIZED_BYTES):
                break  # Isolate an oversized request, so that it cannot fail others.
            self._queue.popleft()
            self._queued_bytes -= op_size
            if not waiter.called:  # Skip cancelled requests.
                batch[waiter] = op
                size += op_size
                if op_size > OVERSIZED_BYTES:
                    break
        if not self._queue:
            self._nonempty_queues.discard(self)
        if not batch:
            return
        is_oversized = (
            len(batch) == 1 and size > OVERSIZED_BYTES and self._oversized_count < OVERSIZED_MAX
        )
        if is_oversized:
            self._oversized_count += 1
        else:
            self._in_flight += 1
        self._in_flight_bytes += size
        self._sent_at = self._clock.seconds()
        response = ensureDeferred(self._send(list(batch.values())))
        self._batches[response] = batch
        response.addBoth(self._end_batch, response, size, is_oversized)
        if self._queue and not self._is_flush_scheduled:
            self._flush_soon()

    def _end_batch(
        self, result: Replies | Failure, response: Deferred[Replies], size: int, is_oversized: bool
    ) -> None:
        """Schedule the next batch, and give each caller its reply or the batch's failure."""
        batch = self._batches.pop(response)
        self._in_flight_bytes -= size
        if is_oversized:
            self._oversized_count -= 1
        else:
            self._in_flight -= 1
        if self._queue and not self._is_flush_scheduled:
            self._flush_soon()
        if not isinstance(result, Failure):
            try:
                self._deliver(result, batch)
                return
            except Exception:
                result = Failure()
        for waiter in batch:
            if not waiter.called:
                waiter.errback(result)

    def _deliver(self, replies: Replies, batch: Batch) -> None:
        if len(replies) != len(batch):
            raise PeerProtocolError(
                self.peer, f"sent {len(replies)} replies to {len(batch)} requests"
            )
        if replies[0] == RETRY_REPLY:  # No progress, so retrying could loop forever.
            raise PeerProtocolError(self.peer, "deferred every request of a batch")
        for (waiter, op), reply in zip(batch.items(), replies, strict=True):
            if waiter.called:
                continue
            if isinstance(reply, op.reply_type):
                waiter.callback(reply)
            elif not isinstance(reply, ErrorReply):
                mismatch = f"answered {type(op).__name__} with {type(reply).__name__}"
                waiter.errback(PeerProtocolError(self.peer, mismatch))
            elif reply == RETRY_REPLY:
                self._enqueue(op, waiter)
                if not self._is_flush_scheduled:
                    self._flush_soon()
            else:
                waiter.errback(Failure(decode_error(self.peer, reply)))


def estimate_size(op: AnyRequest) -> int:
    """Estimate the encoded size of a request in bytes."""
    return 100 + op.payload_bytes()
