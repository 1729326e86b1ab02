"""Long turns of the reactor are reported by name, and long pages are computed in slices."""

from __future__ import annotations

import socket
import sys
from collections.abc import Iterator
from typing import Any

import pytest
from twisted.internet.abstract import FileDescriptor
from twisted.internet.selectreactor import SelectReactor
from twisted.internet.task import Clock

from dynamo import long_turns
from dynamo.api.server.shared_page import REST, SLICE_S, SharedPage
from dynamo.long_turns import LIMIT_S, LOG_EVERY_S, TurnWatch


class Timed:
    """A reactor whose clock moves only while something runs."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        self.now = 100.0
        self.lines: list[str] = []
        monkeypatch.setattr(long_turns, "counts", type(long_turns.counts)())
        monkeypatch.setattr(
            long_turns.log, "info", lambda text, **more: self.lines.append(text.format(**more))
        )
        self.reactor = SelectReactor()
        TurnWatch(self.reactor, lambda: self.now).start()

    def work(self, seconds: float, name: str = "") -> None:
        if name:
            long_turns.running(name)
        self.now += seconds

    def run(self, *arguments: Any) -> None:
        self.reactor.callLater(0, self.work, *arguments)
        self.reactor.timeout()  # as the main loop does
        self.reactor.runUntilCurrent()


def test_a_long_turn_is_counted_and_logged_by_name(monkeypatch: pytest.MonkeyPatch) -> None:
    """Every long turn is counted, but the log has only the longest, and at most one line a
    minute."""
    timed = Timed(monkeypatch)
    timed.run(LIMIT_S / 2)
    assert not long_turns.counts
    timed.run(0.134)
    timed.run(0.12, "/metrics")
    assert long_turns.counts == {"Timed.work": 1, "/metrics": 1}
    meanwhile = "and the node could not answer anybody meanwhile."
    assert timed.lines == [f"Timed.work took 134 ms, {meanwhile}"]
    timed.now += LOG_EVERY_S
    timed.run(0.05, "handoff")
    timed.run(0.12, "scrub")
    timed.reactor.callLater(0, timed.work, 0).cancel()
    timed.run(0.01)
    more = "Other long calls since the last such message: 2."
    assert timed.lines[1:] == [f"scrub took 120 ms, {meanwhile} {more}"]


@pytest.mark.skipif(sys.platform != "linux", reason="needs epoll")
@pytest.mark.parametrize("is_reused", [False, True])
def test_sockets_are_timed_and_one_may_close_another(
    is_reused: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A new socket with the number of the closed one does not get its event."""
    from twisted.internet.epollreactor import EPollReactor

    timed, reactor = Timed(monkeypatch), EPollReactor()
    TurnWatch(reactor, lambda: timed.now).start()

    class Slow(FileDescriptor):
        def __init__(self, end: socket.socket) -> None:
            self.fileno = end.fileno
            end.send(b"x")

        def doRead(self) -> None:
            timed.work(0.05)
            reactor.removeAll()
            for end in (one, other) if is_reused else ():
                reactor.addReader(Slow(end))

    one, other = socket.socketpair()
    with one, other:
        reactor.addReader(Slow(one))
        reactor.addReader(Slow(other))
        reactor.doIteration(None)
    assert long_turns.counts == {"Slow": 1}


class Book:
    """A page of ten pieces that take 3 ms each, and the reactor that computes them."""

    def __init__(self) -> None:
        self.now = 0.0
        self.made = 0
        self.calls: list[tuple[float, Any, Any]] = []
        self.page = SharedPage(self, self.pieces)

    def seconds(self) -> float:
        return self.now

    def callLater(self, delay: float, call: Any, *arguments: Any) -> None:
        self.calls.append((self.now + delay, call, arguments))

    def pieces(self) -> Iterator[bytes]:
        self.made += 1
        for number in range(10):
            self.now += 0.003
            yield b"%d" % number

    def turn(self) -> float:
        """Run the next call, and return how long nothing else could run."""
        at, call, arguments = self.calls.pop(0)
        began = self.now = max(self.now, at)
        call(*arguments)
        return self.now - began


def test_other_calls_run_between_the_slices_of_a_long_page() -> None:
    """Requests that come during the computation share the next one, which starts after a pause."""
    book = Book()
    answers: list[bytes] = []
    for _ in range(3):
        book.page.get().addCallback(answers.append)
    assert book.now <= SLICE_S + 0.003
    while not answers:
        assert book.turn() <= SLICE_S + 0.003
    ended = book.now
    assert (answers, book.made) == ([b"0123456789"], 1)
    while len(answers) < 3:
        assert book.turn() <= SLICE_S + 0.003
    assert (answers, book.made) == ([b"0123456789"] * 3, 2)
    assert book.now - ended >= REST * 0.03


def test_a_page_that_fails_is_computed_again_for_the_next_request() -> None:
    clock, results = Clock(), list[Any]()

    def pieces() -> Iterator[bytes]:
        if not results:
            raise ValueError
        yield b"well"

    page = SharedPage(clock, pieces)
    page.get().addErrback(lambda failure: results.append(failure.type))
    page.get().addCallback(results.append)
    assert results == [ValueError, b"well"]
