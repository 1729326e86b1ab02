"""A connection between two processes of a host, and the messages on it.

It is a Unix socket with an abstract name, which only a process of the same user may use. The
messages of one turn of the reactor leave together, so that changes share a commit. Answers that are
ready at once leave a few at a time, so that the other process has work meanwhile.
"""

from __future__ import annotations

import os
import socket
import struct
import sys
from array import array
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from typing import Any

import msgspec
from twisted.internet.interfaces import IReadWriteDescriptor
from twisted.python.failure import Failure
from zope.interface import implementer

from dynamo.http.request_head import RequestHead
from dynamo.runtime.memory_budget import MemoryBudget
from dynamo.runtime.stalls import timed

PASSED_MAX = 250
"""Requests that may be on one link. Linux takes up to 253 descriptors in one call."""

HURRIED_MIN = 4
"""Messages that are worth a system call before the end of the turn."""

_BUFFER = memoryview(bytearray(256 * 1024))
"""All links read into this. To allocate so much for each read would cost more than the read."""

_HANDLES_BYTES = socket.CMSG_SPACE((PASSED_MAX + 1) * array("i").itemsize)
_LOST_HANDLES = int(socket.MSG_CTRUNC)
"""The flag of a message whose descriptors are lost, because this process has too many files."""

_LENGTH, _CREDENTIALS = struct.Struct("!I"), struct.Struct("iII")


class LinkMessage(msgspec.Struct, array_like=True, tag=True):
    """A message about one request."""

    number: int


class Pass(LinkMessage):
    """A request of a client. `site` is the place of its port among the ports for clients."""

    site: int
    head: RequestHead
    body: bytes
    client: tuple[str, int]
    is_secure: bool
    stays_open: bool

    silent_at: float
    """A time before which the client cannot have sent the request. All processes share a clock."""

    has_socket: bool
    """True if the client's socket comes with this, so that the receiver can see if it has left.
    That is so for changes, each of which also needs a ticket."""


class Tickets(LinkMessage):
    """The counter that comes with this has the tickets for the changes that follow (`tickets`)."""


class Withdraw(LinkMessage):
    """Nobody waits for the answer any more. `BreakOff` follows, as a sign of life."""


class SendMore(LinkMessage):
    """The client has room for the next piece of the answer."""

    may_write: bool = False
    """True if the receiver may write to the client's socket, until its next `AnswerPiece`."""

    has_socket: bool = False
    """True if that socket comes with this."""


class AnswerPiece(LinkMessage):
    """Bytes for the client. `key_id` is the access key that it has proved."""

    data: bytes
    is_last: bool
    key_id: str


class PassBack(LinkMessage):
    """The receiver stops, and has not looked at the request."""


class BreakOff(LinkMessage):
    """The answer cannot be completed."""


_encode = msgspec.msgpack.Encoder().encode
_decode = msgspec.msgpack.Decoder(
    list[Pass | Tickets | Withdraw | SendMore | AnswerPiece | PassBack | BreakOff]
).decode


def link_address(token: str, index: int) -> str:
    """Return the name of the socket of a process. `token` is a random text of its host."""
    return f"\0dynamo-{token}-{index}"


def is_own_user(connected: socket.socket) -> bool:
    """Return True if the process at the other end runs as the same user as this one."""
    if sys.platform != "linux":
        return False
    told = connected.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, _CREDENTIALS.size)
    return bool(_CREDENTIALS.unpack(told)[1] == os.geteuid())


@implementer(IReadWriteDescriptor)
class SiblingLink:
    """One end of a connection. Bytes that the other end has not taken yet count in `budget`.

    `receive` gets the messages that have arrived, and `lost` is called once at the end.
    """

    def __init__(
        self,
        connected: socket.socket,
        reactor: Any,
        budget: MemoryBudget,
        receive: Callable[[list[Any]], None],
        lost: Callable[[], None],
    ) -> None:
        connected.setblocking(False)
        self._socket, self._reactor, self._budget = connected, reactor, budget
        self._receive, self._lost = receive, lost
        self._messages: list[LinkMessage] = []
        self._handles: list[int] = []
        """Descriptors that leave with the next bytes. They are closed then."""
        self._unsent, self._unread = bytearray(), bytearray()
        self._counted = 0
        self._will_flush = False
        self.handles: deque[int] = deque()
        """Descriptors that have arrived, in the order of their messages. Whoever takes one has to
        close it."""
        reactor.addReader(self)

    @property
    def is_blocked(self) -> bool:
        """True while the other end takes no more bytes, or this turn no more descriptors."""
        return self._counted > 0 or len(self._handles) >= PASSED_MAX

    def send(self, message: LinkMessage, handle: int | None = None) -> None:
        """Send a message at the end of this turn, and with it a copy of a descriptor."""
        if handle is not None:
            self._handles.append(os.dup(handle))
        if not self._will_flush:
            self._will_flush = True
            self._reactor.callLater(0, self._flush)
        self._messages.append(message)

    def hurry(self) -> None:
        """Send the waiting messages now if there are enough. This never ends the link."""
        if len(self._messages) >= HURRIED_MIN and not self._handles:
            self._pack()
            with suppress(OSError):  # The end of the turn deals with that.
                del self._unsent[: self._socket.send(self._unsent)]

    def _pack(self) -> None:
        data, self._messages = _encode(self._messages), []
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
                sent = socket.send_fds(self._socket, [self._unsent], self._handles)
                while self._handles:
                    os.close(self._handles.pop())
            else:
                sent = self._socket.send(self._unsent)
        except BlockingIOError:
            sent = 0
        except OSError:
            self.connectionLost()
            return
        del self._unsent[:sent]
        if self._unsent or self._counted:
            (self._reactor.addWriter if self._unsent else self._reactor.removeWriter)(self)
            self._count(len(self._unsent))

    def _count(self, size: int) -> None:
        change, self._counted = size - self._counted, size
        self._budget.add(change)

    @timed
    def doRead(self) -> None:
        try:
            size, parts, flags, _ = self._socket.recvmsg_into([_BUFFER], _HANDLES_BYTES)
        except BlockingIOError:
            return
        except OSError:
            size, parts, flags = 0, [], 0
        for _, _, handles in parts:
            self.handles += array("i", handles)
        if not size or flags & _LOST_HANDLES:
            self.connectionLost()
            return
        unread, messages = self._unread, []
        unread += _BUFFER[:size]
        while len(unread) >= _LENGTH.size:
            end = _LENGTH.size + _LENGTH.unpack_from(unread)[0]
            if len(unread) < end:
                break
            messages += _decode(memoryview(unread)[_LENGTH.size : end])
            del unread[:end]
        # Most reads are answered at once. Their answers need no timer.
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
        self._count(0)
        self._lost()

    def fileno(self) -> int:
        return self._socket.fileno()

    def logPrefix(self) -> str:
        return "link"
