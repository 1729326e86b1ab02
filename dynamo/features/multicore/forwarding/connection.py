"""The connection and messages for forwarding requests between a host's processes.

It is an abstract Unix socket restricted to the same user. Messages are batched per reactor
iteration, so that writes share a commit. Immediate responses are flushed in small batches to keep
the other process busy.
"""

import os
import socket
import struct
import sys
from array import array
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from math import inf
from typing import Any

import msgspec
from twisted.internet.interfaces import IReadWriteDescriptor
from twisted.python.failure import Failure
from zope.interface import implementer

from dynamo.http.request_head import RequestHead
from dynamo.runtime.memory_budget import MemoryBudget
from dynamo.runtime.node_reactor import IDescriptorReactor
from dynamo.runtime.stalls import timed

IN_FLIGHT_MAX = 250
"""Maximum requests in flight per connection. Linux passes up to 253 descriptors per call."""

EARLY_FLUSH_MIN = 4
"""Minimum batch size for flushing before the end of the reactor iteration."""

_BUFFER = memoryview(bytearray(256 * 1024))
"""A shared read buffer, since allocating one would cost more than the read."""

_HANDLES_BYTES = socket.CMSG_SPACE((IN_FLIGHT_MAX + 1) * array("i").itemsize)
_LOST_HANDLES = int(socket.MSG_CTRUNC)
"""The flag for descriptors that were dropped because this process hit its open file limit."""

_LENGTH = struct.Struct("!I")
_CREDENTIALS = struct.Struct("iII")


class LinkMessage(msgspec.Struct, array_like=True, tag=True):
    """A message about one request."""

    number: int


class Pass(LinkMessage):
    """A forwarded client request. `site` is the index of the client port that received it."""

    site: int
    head: RequestHead
    body: bytes
    client: tuple[str, int]
    is_secure: bool
    stays_open: bool

    silent_at: float
    """The earliest time at which the client can have sent the request. Only processes of 1.0.0
    read it and `sent_at`. They run beside newer ones if the package is upgraded in place."""

    has_socket: bool
    """True for writes, which pass the client's socket so the receiver can detect a disconnect."""

    tls_version: str | None = None

    age_s: float = 0.0
    """The time since the sender received the request's headers."""

    sent_at: float = inf
    """When the sender queued this message, on the host's shared clock."""


class Tickets(LinkMessage):
    """Passes the descriptor of the semaphore that lets the sender revoke forwarded writes."""


class Withdraw(LinkMessage):
    """Cancels a request. The receiver acknowledges with `BreakOff`, which shows that it is
    alive."""

    is_taken_back: bool = False
    """True if the sender answers and counts the request. False if the client has left."""


class SendMore(LinkMessage):
    """Signals that the client is ready for more response data."""

    may_write: bool = False
    """True if the receiver may write to the client's socket, until its next `AnswerPiece`."""

    has_socket: bool = False
    """True if this message carries the client's socket."""


class AnswerPiece(LinkMessage):
    """Part of a response to relay to the client. `key_id` is the client's access key id."""

    data: bytes
    is_last: bool
    key_id: str


class PassBack(LinkMessage):
    """Returns a request unprocessed, because the receiver is shutting down."""


class BreakOff(LinkMessage):
    """Aborts the response."""


_encode = msgspec.msgpack.Encoder().encode
_decode = msgspec.msgpack.Decoder(
    list[Pass | Tickets | Withdraw | SendMore | AnswerPiece | PassBack | BreakOff]
).decode


def link_address(token: str, index: int) -> str:
    """Return a process's abstract socket name. `token` is the host's random string."""
    return f"\0dynamo-{token}-{index}"


def is_peer_same_user(sock: socket.socket) -> bool:
    """Return True if the process at the other end runs as the same user as this one."""
    if sys.platform != "linux":
        return False
    credentials = sock.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, _CREDENTIALS.size)
    return bool(_CREDENTIALS.unpack(credentials)[1] == os.geteuid())


@implementer(IReadWriteDescriptor)
class WorkerConnection:
    """One end of a connection between workers. Unsent bytes count against `budget`.

    `receive` is called with incoming messages, and `on_lost` once on disconnect.
    """

    def __init__(
        self,
        sock: socket.socket,
        reactor: IDescriptorReactor,
        budget: MemoryBudget,
        receive: Callable[[list[Any]], None],
        on_lost: Callable[[], None],
    ) -> None:
        sock.setblocking(False)
        self._socket = sock
        self._reactor = reactor
        self._budget = budget
        self._receive = receive
        self._on_lost = on_lost
        self._messages: list[LinkMessage] = []
        self._handles: list[int] = []
        """Descriptors to send with the next write, and then close."""
        self._unsent = bytearray()
        self._unread = bytearray()
        self._charged_bytes = 0
        self._will_flush = False
        self.handles: deque[int] = deque()
        """Received descriptors, in message order. The consumer must close them."""
        reactor.addReader(self)

    @property
    def is_blocked(self) -> bool:
        """True while the send buffer is full or the current batch has no space for descriptors."""
        return self._charged_bytes > 0 or len(self._handles) >= IN_FLIGHT_MAX

    def send(self, message: LinkMessage, handle: int | None = None) -> None:
        """Queue a message, and optionally a descriptor, for the end of this reactor iteration."""
        if handle is not None:
            self._handles.append(os.dup(handle))
        if not self._will_flush:
            self._will_flush = True
            self._reactor.callLater(0, self._flush)
        self._messages.append(message)

    def flush_early(self) -> None:
        """Flush early if enough messages are queued. This never closes the connection."""
        if len(self._messages) >= EARLY_FLUSH_MIN and not self._handles:
            self._pack()
            with suppress(OSError):  # The regular flush handles errors.
                del self._unsent[: self._socket.send(self._unsent)]

    def _pack(self) -> None:
        data = _encode(self._messages)
        self._messages = []
        self._unsent += _LENGTH.pack(len(data))
        self._unsent += data

    def _flush(self) -> None:
        self._will_flush = False
        if self._messages:
            self._pack()
        if self._unsent and self.fileno() >= 0:
            self.doWrite()

    def doWrite(self) -> None:
        try:
            if self._handles:
                sent_bytes = socket.send_fds(self._socket, [self._unsent], self._handles)
                while self._handles:
                    os.close(self._handles.pop())
            else:
                sent_bytes = self._socket.send(self._unsent)
        except BlockingIOError:
            sent_bytes = 0
        except OSError:
            self.connectionLost()
            return
        del self._unsent[:sent_bytes]
        if self._unsent or self._charged_bytes:
            (self._reactor.addWriter if self._unsent else self._reactor.removeWriter)(self)
            self._charge_budget(len(self._unsent))

    def _charge_budget(self, size: int) -> None:
        delta_bytes = size - self._charged_bytes
        self._charged_bytes = size
        self._budget.add(delta_bytes)

    @timed
    def doRead(self) -> None:
        try:
            size, ancillary_data, flags, _ = self._socket.recvmsg_into([_BUFFER], _HANDLES_BYTES)
        except BlockingIOError:
            return
        except OSError:
            self.connectionLost()
            return
        for _, _, handles in ancillary_data:
            self.handles += array("i", handles)
        if not size or flags & _LOST_HANDLES:
            self.connectionLost()
            return
        unread = self._unread
        messages = []
        unread += _BUFFER[:size]
        while len(unread) >= _LENGTH.size:
            end = _LENGTH.size + _LENGTH.unpack_from(unread)[0]
            if len(unread) < end:
                break
            messages += _decode(memoryview(unread)[_LENGTH.size : end])
            del unread[:end]
        # Most reads complete synchronously, so flush their responses without a timer.
        self._will_flush = True
        try:
            self._receive(messages)
        finally:
            self._flush()

    def connectionLost(self, reason: Failure | None = None) -> None:
        if self.fileno() < 0:
            return
        self._reactor.removeReader(self)
        self._reactor.removeWriter(self)
        self._socket.close()
        for handle in (*self._handles, *self.handles):
            os.close(handle)
        self._charge_budget(0)
        self._on_lost()

    def fileno(self) -> int:
        return self._socket.fileno()

    def logPrefix(self) -> str:
        return "link"
