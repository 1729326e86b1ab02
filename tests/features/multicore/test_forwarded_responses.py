"""The owner of a file sends its answers to the clients of another process of its host."""

import os
import socket
from collections.abc import Iterator
from contextlib import ExitStack, suppress
from random import Random
from types import SimpleNamespace
from typing import Any

import pytest
from twisted.internet.defer import Deferred
from twisted.internet.epollreactor import EPollReactor
from twisted.internet.testing import MemoryReactorClock

from dynamo.features.multicore.forwarding import connection as links
from dynamo.features.multicore.forwarding.client_socket import TIMEOUT_S, ClientSocket
from dynamo.features.multicore.forwarding.receiver import ForwardedChannel
from dynamo.runtime.memory_budget import MemoryBudget

PIECES = [Random(number).randbytes(50_000) for number in range(12)]


class Download:
    """A handler that sends `PIECES`, and the two sides that it talks to."""

    def __init__(self, server: socket.socket, client: socket.socket, *, is_secure: bool) -> None:
        self.server, self.client, self.reactor = server, client, MemoryReactorClock()
        self.is_secure = is_secure
        self.messages: list[links.AnswerPiece] = []
        self.got, self.relayed = b"", 0
        self._has_given = False
        passed: Any = SimpleNamespace(number=1, is_secure=is_secure)
        site: Any = SimpleNamespace(reactor=self.reactor, observe=None, audit=None, usage=None)
        origin: Any = SimpleNamespace(link=SimpleNamespace(send=self.messages.append), requests={})
        self.channel = ForwardedChannel(passed, site, origin, None)
        self.handler = Deferred.fromCoroutine(self._answer(SimpleNamespace(site=site)))

    async def _answer(self, request: Any) -> None:
        for piece in PIECES:
            self.channel.send(piece)
            if self.channel.blocked:
                await self.channel.when_writable()
        self.channel.requestDone(request)

    def read(self) -> None:
        """Let the client read all that the kernel has."""
        with suppress(BlockingIOError):
            while data := self.client.recv(1 << 20):
                self.got += data

    def relay(self) -> None:
        """Do what the process with the connection does, for a client that reads."""
        while self.messages:
            piece = self.messages.pop(0)
            self.read()
            self.got, self.relayed = self.got + piece.data, self.relayed + len(piece.data)
            if not piece.is_last:
                is_due, self._has_given = not (self._has_given or self.is_secure), True
                handle = os.dup(self.server.fileno()) if is_due else None
                self.channel.resume(handle, not self.is_secure)

    def report_room(self) -> None:
        for writer in self.reactor.getWriters():
            writer.doWrite()


@pytest.fixture
def ends() -> Iterator[tuple[socket.socket, socket.socket]]:
    server, client = socket.socketpair()
    with server, client:
        server.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 16384)
        server.setblocking(False)
        client.setblocking(False)
        yield server, client


@pytest.mark.parametrize("seed", range(6))
@pytest.mark.parametrize("client", ["quick", "with pauses", "with TLS"])
def test_the_response_arrives_whole_and_in_order(ends: Any, client: str, seed: int) -> None:
    """Of a quick client's answer, only the last byte goes through the other process."""
    download, rng = Download(*ends, is_secure=client == "with TLS"), Random(seed)
    while not download.handler.called or download.messages:
        download.relay()
        if client == "with pauses" and rng.random() < 0.3:
            download.reactor.advance(TIMEOUT_S)
        else:
            download.read()
            download.report_room()
    assert download.got == b"".join(PIECES)
    assert (download.relayed == 1) == (client == "quick")
    download.reactor.advance(0)
    assert (download.reactor.getWriters(), download.reactor.getDelayedCalls()) == ([], [])


def test_forwarding_process_detects_client_disconnect(ends: Any) -> None:
    """A broken socket always seems to have room."""
    download = Download(*ends, is_secure=False)
    download.relay()
    download.client.close()
    download.report_room()
    download.report_room()
    assert download.reactor.getWriters() == []
    assert download.messages[0].data


def test_a_request_that_is_withdrawn_during_a_wait_leaves_nothing_behind(ends: Any) -> None:
    download = Download(*ends, is_secure=False)
    download.relay()
    assert download.reactor.getWriters()
    download.channel.end()
    download.reactor.advance(0)
    assert (download.reactor.getWriters(), download.reactor.getDelayedCalls()) == ([], [])
    download.server.close()
    download.read()
    assert download.client.recv(1) == b""


@pytest.mark.parametrize("size", [10, 30_000], ids=["with room", "more than the kernel takes"])
def test_expedited_responses_are_sent_early_and_in_order(ends: Any, size: int) -> None:
    reactor, got = MemoryReactorClock(), []
    budget = MemoryBudget(reactor)
    owner, other = (
        links.WorkerConnection(e, reactor, budget, got.extend, pytest.fail) for e in ends
    )
    answers = [
        links.AnswerPiece(n, bytes(size), True, "") for n in range(links.EARLY_FLUSH_MIN + 1)
    ]
    for answer in answers:
        owner.send(answer)
        owner.flush_early()
    other.doRead()
    assert got == (answers[:-1] if size == 10 else [])
    reactor.advance(0)
    other.doRead()
    while reactor.getWriters():
        owner.doWrite()
        other.doRead()
    assert (got, budget.used) == (answers, 0)


def test_a_socket_ignores_the_event_of_a_connection_whose_descriptor_it_has_got() -> None:
    """Two connections are readable. The first one's handler closes the other, and gets a socket."""
    reactor: Any = EPollReactor()
    outcomes: list[bool] = []
    with ExitStack() as cleanup:
        cleanup.callback(reactor.waker.connectionLost, None)
        pairs = [list(map(cleanup.enter_context, socket.socketpair())) for _ in range(3)]
        (client, _), *connections = pairs

        class Reader:
            def __init__(self, sock: socket.socket) -> None:
                self.fileno = sock.fileno

            def logPrefix(self) -> str:
                return "reader"

            def doRead(self) -> None:
                (other,) = (reader for reader in readers if reader is not self)
                reactor.removeReader(self)
                reactor.removeReader(other)
                handle = os.dup2(client.fileno(), other.fileno())
                ClientSocket(handle, reactor).wait_until_writable(outcomes.append)

        readers = [Reader(near) for near, _ in connections]
        for reader, (_, far) in zip(readers, connections, strict=True):
            far.send(b"x")
            reactor.addReader(reader)
        reactor.doIteration(0)
        assert outcomes == []
        reactor.doIteration(0)
        assert outcomes == [True]
