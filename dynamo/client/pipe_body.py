"""The body of one request whose source may pause, and can be read only once.

Nodes and proxies drop a request that is silent. So the newest bytes are held back, and sent in
small pieces while the source pauses. The request has a thread of its own, because the source may be
bound to the caller's, as a database cursor is. Only the end of the source ends the body.
"""

from collections import deque
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import Future
from threading import Condition, Thread

from ..api.files import StoredFileJson
from .calls import Answer
from .failure import Failure
from .node_client import BLOCK_BYTES, BodyConsumed, BodyFactory
from .upload_limits import MIB

PIECE_INTERVAL_S = 0.5
PIECE_BYTES = 2560
"""At this rate, a node that is short of memory does not take the upload for stalled."""

RESERVE_BYTES = 20 * MIB
"""The bytes that are held back. Their pieces last for over an hour."""

LAST_RESERVE_BYTES = 64 * 1024
"""The end of the reserve is sent in single bytes, which last for nine more hours."""

UNSENT_BYTES_MAX = RESERVE_BYTES + 2 * MIB

REPEATABLE_BYTES = 40 * MIB
"""Until the source exceeds this, all of it stays in memory for another attempt."""


class PipeBody:
    """Passes blocks from the calling thread to the attempts of a request."""

    def __init__(self) -> None:
        self._changed = Condition()
        self._unsent = deque[bytes]()
        self._sent: list[bytes] = []
        self._unsent_bytes = 0
        self._size = 0
        self._is_complete = False
        self._is_closed = False
        self._response = Future[Answer[StoredFileJson]]()

    @property
    def is_repeatable(self) -> bool:
        return self._size <= REPEATABLE_BYTES

    def send(
        self, blocks: Iterable[bytes], request: Callable[[BodyFactory], Answer[StoredFileJson]]
    ) -> Answer[StoredFileJson]:
        """Make `request` with `blocks` as its body. If they raise, it is broken off."""
        # If the program is interrupted, it does not wait for this thread.
        Thread(target=self._run_request, args=(request,), daemon=True).start()
        try:
            for block in filter(None, blocks):  # An empty one would end the body.
                self._append(block)
                if self._is_closed:
                    return self._response.result()
            with self._changed:
                self._is_complete = True
                self._changed.notify_all()
            return self._response.result()
        finally:
            self._close()

    def _append(self, block: bytes) -> None:
        """Add a block, and wait until there is room for another."""
        with self._changed:
            self._unsent.append(block)
            self._unsent_bytes += len(block)
            self._size += len(block)
            if not self.is_repeatable:
                self._sent.clear()
            self._changed.notify_all()
            self._changed.wait_for(lambda: self._is_closed or self._unsent_bytes < UNSENT_BYTES_MAX)

    def _close(self) -> None:
        with self._changed:
            self._is_closed = True
            self._unsent.clear()
            self._sent.clear()
            self._changed.notify_all()

    def _run_request(self, request: Callable[[BodyFactory], Answer[StoredFileJson]]) -> None:
        try:
            with self._changed:
                self._changed.wait_for(self._can_send_block)
            self._response.set_result(request(self._begin_attempt))
        except BaseException as error:
            self._response.set_exception(error)
        self._close()

    def _begin_attempt(self) -> Iterator[bytes]:
        with self._changed:
            self._unsent.extendleft(reversed(self._sent))
            self._unsent_bytes += sum(map(len, self._sent))
            self._sent.clear()
            if self._unsent_bytes != self._size:
                raise BodyConsumed(
                    "The connection was lost, and the input cannot be read a second time."
                )
        return iter(self._take_piece, b"")

    def _can_send_block(self) -> bool:
        """Raise `Failure` if the caller has given up."""
        if self._is_closed:
            raise Failure("The upload was stopped.")
        return self._is_complete or self._unsent_bytes > RESERVE_BYTES

    def _take_piece(self) -> bytes:
        """Wait for the next bytes to send. Return none at the end of the source."""
        with self._changed:
            while not self._changed.wait_for(self._can_send_block, PIECE_INTERVAL_S):
                if self._unsent:
                    return self._pop(PIECE_BYTES if self._unsent_bytes > LAST_RESERVE_BYTES else 1)
            return self._pop(BLOCK_BYTES) if self._unsent else b""

    def _pop(self, max_bytes: int) -> bytes:
        piece = self._unsent.popleft()
        if len(piece) > max_bytes:
            self._unsent.appendleft(piece[max_bytes:])
            piece = piece[:max_bytes]
        self._unsent_bytes -= len(piece)
        if self.is_repeatable:
            self._sent.append(piece)
        self._changed.notify_all()
        return piece
