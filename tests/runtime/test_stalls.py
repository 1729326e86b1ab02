"""Long turns of the reactor are reported by name, and long pages are computed in slices."""

from collections.abc import Iterator
from typing import Any

import pytest
from twisted.internet.task import Clock

from dynamo.http.request import Request
from dynamo.http.shared_page import COOLDOWN_FACTOR, SLICE_S, SharedPage
from dynamo.http.site import ApiRoutes, site
from dynamo.runtime import stalls
from dynamo.runtime.stalls import LIMIT_S, LOG_EVERY_S, ReactorStallMonitor, timed
from tests.support.http import Client


class Timed:
    """A process whose clock moves only while something runs."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        self.now = 100.0
        self.lines: list[str] = []
        self.watch = ReactorStallMonitor()
        self.watch.start(lambda: self.now)
        monkeypatch.setattr(stalls, "watch", self.watch)
        monkeypatch.setattr(
            stalls.log, "info", lambda text, **more: self.lines.append(text.format(**more))
        )

    @timed
    def work(self, seconds: float, name: str = "") -> None:
        if name:
            stalls.rename_current_call(name)
        self.now += seconds

    @timed
    def work_twice_and_fail(self) -> None:
        self.work(0.05)
        self.work(0.05)
        raise ValueError("failed")


def test_long_reactor_iteration_is_counted_and_logged_by_name(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Every long turn is counted, but the log has only the longest, and at most one line a
    minute."""
    process = Timed(monkeypatch)
    process.work(LIMIT_S / 2)
    assert not process.watch.counts
    process.work(0.134)
    process.work(0.12, "/metrics")
    assert process.watch.counts == {"Timed.work": 1, "/metrics": 1}
    meanwhile = "blocking all other requests."
    assert process.lines == [f"Timed.work took 134 ms, {meanwhile}"]
    process.now += LOG_EVERY_S
    process.work(0.05, "handoff")
    process.work(0.12, "scrub")
    more = "Other slow calls since the last such message: 2."
    assert process.lines[1:] == [f"scrub took 120 ms, {meanwhile} {more}"]


def test_reactor_iteration_counts_once_however_it_ends(monkeypatch: pytest.MonkeyPatch) -> None:
    process = Timed(monkeypatch)
    stalls.rename_current_call("outside of any turn")
    with pytest.raises(ValueError, match="failed"):
        process.work_twice_and_fail()
    process.work(0.05)
    assert process.watch.counts == {"Timed.work_twice_and_fail": 1, "Timed.work": 1}


def test_a_long_request_is_counted_by_its_route(monkeypatch: pytest.MonkeyPatch) -> None:
    process, clock, app = Timed(monkeypatch), Clock(), ApiRoutes()

    @app.route("/sleep/<int:ms>")
    def sleep(request: Request, ms: int) -> str:
        clock.advance(ms / 1000)
        return "awake"

    client = Client(site(app, reactor=clock, wall_clock=clock.seconds, body_limit=0))
    assert [client.ask("GET", f"/sleep/{ms}").body for ms in (1, 50)] == [b"awake"] * 2
    assert process.watch.counts == {"/sleep/<int:ms>": 1}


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
    assert book.now - ended >= COOLDOWN_FACTOR * 0.03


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
