"""Writes to a TCP connection without a detour through the reactor, on Twisted's real transport."""

import socket
from collections.abc import Iterator
from contextlib import suppress
from random import Random

import pytest
from twisted.internet.protocol import Protocol
from twisted.internet.tcp import Connection
from twisted.internet.testing import MemoryReactorClock

from dynamo.runtime.direct_write import DirectSocketWriter


class Pair:
    """A connection of Twisted, whose reactor and far end the test plays."""

    def __init__(self, near: socket.socket, far: socket.socket) -> None:
        self.reactor, self.far = MemoryReactorClock(), far
        far.setblocking(False)
        self.connection = Connection(near, Protocol(), self.reactor)
        self.connection.connected = True
        self.writer = DirectSocketWriter(self.connection)
        self.got = b""

    def read(self) -> None:
        with suppress(BlockingIOError):
            while data := self.far.recv(1 << 20):
                self.got += data

    def turn(self) -> object:
        """Let Twisted write, if it waits for that. Return why the connection ends, if it does."""
        return self.connection.doWrite() if self.reactor.getWriters() else None


@pytest.fixture
def pair() -> Iterator[Pair]:
    near, far = socket.socketpair()
    with near, far:
        yield Pair(near, far)


def test_a_small_message_needs_no_reactor_iteration(pair: Pair) -> None:
    assert pair.writer.write(b"hello") == 0
    pair.read()
    assert (pair.got, pair.reactor.getWriters()) == (b"hello", [])


@pytest.mark.parametrize("seed", range(5))
def test_writes_stay_in_order(pair: Pair, seed: int) -> None:
    rng, sent = Random(seed), b""
    for _ in range(60):
        data = rng.randbytes(rng.choice([1, 100, 300_000]))
        pair.writer.write(data)
        sent += data
        for step in rng.choices([pair.read, pair.turn], k=rng.randrange(8)):
            step()
    while pair.reactor.getWriters():
        pair.read()
        pair.turn()
    pair.read()
    assert pair.got == sent
    assert pair.writer.is_drained


def test_caller_is_notified_when_buffered_data_is_sent(pair: Pair) -> None:
    heard = []
    assert 0 < pair.writer.write(bytes(1 << 20), lambda: heard.append(True)) < 1 << 20
    while len(pair.got) < 1 << 20:
        assert (heard, pair.writer.is_drained) == ([], False)
        pair.turn()
        pair.read()
    assert (heard, pair.writer.is_drained) == ([True], True)


def test_connection_closes_after_buffered_data_is_sent(pair: Pair) -> None:
    pair.writer.write(bytes(1 << 20))
    pair.connection.loseConnection()
    while pair.turn() is None:
        assert pair.reactor.getWriters()
        pair.read()
    pair.read()
    assert len(pair.got) == 1 << 20


def test_twisted_reports_a_broken_connection(pair: Pair) -> None:
    pair.far.close()
    assert pair.writer.write(b"hello") == 5
    assert isinstance(pair.turn(), Exception)
