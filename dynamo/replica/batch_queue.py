"""A queue of requests to one peer, which are sent in batches.

While a batch is on its way, new requests wait in the queue. They go out together as the next batch.
So one HTTP request is shared by more operations the higher the load is. A slow peer fills only its
own queue. If the queue is full, further requests fail at once.

A batch is answered when all of its requests are. If the peer's disk is slow, a single request can
take long. So new requests then do not wait for a late batch.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Sequence
from typing import Any

from twisted.internet.defer import Deferred, fail
from twisted.internet.interfaces import IReactorTime
from twisted.python.failure import Failure

from dynamo.core.versions.record import Record
from dynamo.core.versions.size_limits import size_of
from dynamo.errors import Overloaded, PeerBroke
from dynamo.wire.error_codec import AGAIN, decode_error
from dynamo.wire.first_release import Coordinate
from dynamo.wire.peer_messages import ErrorReply, Merge, PeerReply, PeerRequest
from dynamo.wire.proposal_messages import Accept

OPS_MAX = 256
BYTES_MAX = 4 * 1024 * 1024
"""The limits of one batch."""

ALONE_BYTES = 256 * 1024
"""A larger request is sent alone. Most likely it is the record of a file with very many chunks, for
which the peer needs some time."""

ALONE_MAX = 4
"""The number of such requests for whose answers no others wait."""

QUEUE_MAX = 10_000
QUEUE_BYTES_MAX = 32 * 1024 * 1024
"""The limits of all that waits in one queue."""

LATE_S = 0.01
"""Seconds after which a batch is late, so that others need not wait for it."""

LATE_MAX = 8
"""The number of batches that may be on their way while some are late."""

Request = PeerRequest | Callable[[], PeerRequest]
"""A request, or a function that makes it when its batch leaves."""

Send = Callable[[Sequence[PeerRequest]], Deferred[Sequence[PeerReply]]]


class BatchQueue:
    """A queue of requests to the member `peer`, with at most `in_flight_max` batches on their way.

    `send` sends one batch, and fires with one reply for each request, in the same order. The set
    `filled` contains this queue while requests wait in it. `is_slow()` returns True while a batch
    may wait for a slow disk. Then more are sent if the last one is late.
    """

    def __init__(
        self,
        peer: str,
        clock: IReactorTime,
        send: Send,
        in_flight_max: int = 1,
        filled: set[BatchQueue] | None = None,
        is_slow: Callable[[], bool] = lambda: False,
    ) -> None:
        self.peer = peer
        self._filled = filled if filled is not None else set()
        self._clock = clock
        self._send = send
        self._in_flight_max = in_flight_max
        self._is_slow = is_slow
        self._in_flight = 0
        """Batches on their way for which others wait."""
        self._alone = 0
        """Large requests on their way for which no others wait."""
        self._sent_at = 0.0
        """Time when the last batch was sent."""
        self._flushing = False
        self._queue: deque[tuple[Request, Deferred[PeerReply], int]] = deque()
        self._queued_bytes = 0
        self._gave_up = 0
        """Requests that callers cancelled since the queue was last cleared of them."""
        self._under_way: dict[
            Deferred[Sequence[PeerReply]], list[tuple[PeerRequest, Deferred[PeerReply]]]
        ] = {}

    def call(self, op: Request) -> Deferred[PeerReply]:
        """Queue one request. The Deferred fires with its reply.

        Fails with the error that the peer reported, with a `PeerFault`, or with `Overloaded` if the
        queue is full. If the caller cancels the Deferred, the request may still be carried out.
        """
        if self._is_full() and not self._make_room():
            return fail(Overloaded(f"queue to {self.peer}"))
        done: Deferred[PeerReply] = Deferred(self._given_up)
        self._put(op, done)
        return done

    def fail_waiting(self, error: Exception) -> None:
        """Let all requests fail that have not been sent yet."""
        waiting, self._queue = self._queue, deque()
        self._queued_bytes = self._gave_up = 0
        self._filled.discard(self)
        for _, done, _ in waiting:
            if not done.called:
                done.errback(Failure(error))

    def _put(self, op: Request, done: Deferred[PeerReply]) -> None:
        size = weight(op)
        self._queue.append((op, done, size))
        self._filled.add(self)
        self._queued_bytes += size
        self._flush_soon()

    @property
    def is_batching(self) -> bool:
        """Return True if a batch is being collected, so that one more request costs little."""
        return bool(self._queue)

    @property
    def is_overflowing(self) -> bool:
        """Return True if more requests wait than one batch can carry."""
        return len(self._queue) > OPS_MAX or self._queued_bytes > BYTES_MAX

    def _given_up(self, _: object) -> None:
        self._gave_up += 1
        if self._under_way:
            self._clock.callLater(0, self._break_off)

    def _break_off(self) -> None:
        """Cancel every batch in which no caller waits for any request any more."""
        for sent, batch in list(self._under_way.items()):
            if all(done.called for _, done in batch):
                sent.cancel()

    def _is_full(self) -> bool:
        return len(self._queue) >= QUEUE_MAX or self._queued_bytes >= QUEUE_BYTES_MAX

    def _make_room(self) -> bool:
        """Remove cancelled requests from the queue. Return True if there is room for one more."""
        if self._gave_up:
            self._queue = deque(entry for entry in self._queue if not entry[1].called)
            self._queued_bytes = sum(size for _, _, size in self._queue)
            self._gave_up = 0
        return not self._is_full()

    def _flush_soon(self) -> None:
        if not self._flushing and self._may_send():
            self._flushing = True
            self._clock.callLater(0, self._flush)

    def _may_send(self) -> bool:
        if self._in_flight < self._in_flight_max:
            return True
        if self._in_flight >= LATE_MAX or not self._is_slow():
            return False
        return self._clock.seconds() - self._sent_at > LATE_S

    def _flush(self) -> None:
        self._flushing = False
        batch: list[tuple[PeerRequest, Deferred[PeerReply]]] = []
        size = 0
        while self._queue and len(batch) < OPS_MAX:
            op, done, each = self._queue[0]
            if batch and (size + each > BYTES_MAX or each > ALONE_BYTES):
                break  # A large request goes alone, so that no other fails with it.
            self._queue.popleft()
            self._queued_bytes -= each
            if not done.called:  # It is called if the caller cancelled while the request waited.
                batch.append((op if isinstance(op, PeerRequest) else op(), done))
                size += each
                if each > ALONE_BYTES:
                    break
        if not self._queue:
            self._filled.discard(self)
        if not batch:
            return
        is_alone = len(batch) == 1 and size > ALONE_BYTES and self._alone < ALONE_MAX
        if is_alone:
            self._alone += 1
        else:
            self._in_flight += 1
        self._sent_at = self._clock.seconds()
        sent = self._send([op for op, _ in batch])
        self._under_way[sent] = batch
        sent.addBoth(self._ended, sent, is_alone)
        sent.addCallbacks(self._answered, self._failed, callbackArgs=(batch,), errbackArgs=(batch,))
        sent.addErrback(self._failed, batch)
        if self._queue:
            self._flush_soon()

    def _answered(
        self, replies: Sequence[PeerReply], batch: list[tuple[PeerRequest, Deferred[PeerReply]]]
    ) -> None:
        if len(replies) != len(batch):
            raise PeerBroke(self.peer, f"sent {len(replies)} replies to {len(batch)} requests")
        if replies[0] == AGAIN:  # Then nothing was done, and trying again could go on for ever.
            raise PeerBroke(self.peer, "answered no request of a batch")
        for (op, done), reply in zip(batch, replies, strict=True):
            if done.called:
                continue
            if reply == AGAIN:
                self._put(op, done)
            elif isinstance(reply, ErrorReply):
                done.errback(Failure(decode_error(self.peer, reply)))
            else:
                done.callback(reply)

    def _failed(
        self, failure: Failure, batch: list[tuple[PeerRequest, Deferred[PeerReply]]]
    ) -> None:
        for _, done in batch:
            if not done.called:
                done.errback(failure)

    def _ended(self, result: Any, sent: Deferred[Sequence[PeerReply]], is_alone: bool) -> Any:
        self._under_way.pop(sent, None)
        if is_alone:
            self._alone -= 1
        else:
            self._in_flight -= 1
        if self._queue:
            self._flush_soon()
        return result


def weight(op: Request) -> int:
    """Return about how many bytes a request has on the wire. Only writes carry much data."""
    if isinstance(op, Coordinate) and op.draft is not None:
        return 100 + len(op.key) + size_of(Record({}, (op.draft.draft(),)))
    if type(op) is Accept:
        return 100 + len(op.proposal.key) + size_of(op.proposal.record)
    return 100 + len(op.key) + size_of(op.record) if isinstance(op, Merge) else 100
