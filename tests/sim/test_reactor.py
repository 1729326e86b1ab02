"""Tests of the simulated network and schedule, with any random numbers."""

from collections.abc import Callable
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st
from twisted.internet.error import AlreadyCalled, AlreadyCancelled
from twisted.internet.interfaces import IPushProducer
from zope.interface import implementer

from sim.world.network import TCP_TIMEOUT_S
from sim.world.schedule import START_S, VirtualTimeScheduler
from tests.support.logs import hearing
from tests.support.random_seeds import self_test
from tests.support.sim_probe import Bench, Lines

pytestmark = [pytest.mark.long, self_test]

# The schedule.


@given(st.lists(st.integers(0, 10)))
def test_calls_run_in_order_of_time_and_then_of_scheduling(delays: list[int]) -> None:
    schedule, done = VirtualTimeScheduler(), []
    for number, delay in enumerate(delays):
        schedule.callLater(delay, lambda n=number, d=delay: done.append((d, n)))
    schedule.run_until(START_S + 20.0)
    assert done == sorted((delay, number) for number, delay in enumerate(delays))


@given(st.lists(st.tuples(st.sampled_from(["cancel", "reset", "delay"]), st.integers(0, 9))))
def test_a_call_runs_once_at_its_last_set_time_unless_cancelled(
    acts: list[tuple[str, int]],
) -> None:
    schedule = VirtualTimeScheduler()
    times: dict[int, float] = {}
    due: dict[int, float | None] = {n: START_S + n for n in range(10)}
    calls = [schedule.callLater(n, lambda n=n: times.update({n: schedule.now})) for n in range(10)]
    for act, number in acts:
        at = due[number]
        if at is None:
            continue
        if act == "cancel":
            calls[number].cancel()
            due[number] = None
        elif act == "reset":
            calls[number].reset(3.5)
            due[number] = START_S + 3.5
        else:
            calls[number].delay(1.0)
            due[number] = at + 1.0
    schedule.run_until(START_S + 1e4)
    assert times == {n: pytest.approx(at) for n, at in due.items() if at is not None}


def test_a_call_that_has_run_or_was_cancelled_cannot_be_moved() -> None:
    schedule = VirtualTimeScheduler()
    done, cancelled = schedule.callLater(1, list), schedule.callLater(1, list)
    cancelled.cancel()
    schedule.run_until(START_S + 2)
    assert not done.active()
    with pytest.raises(AlreadyCalled):
        done.reset(1)
    with pytest.raises(AlreadyCancelled):
        cancelled.delay(1)


def test_cancelled_calls_do_not_pile_up() -> None:
    schedule = VirtualTimeScheduler()
    for _ in range(50_000):
        schedule.callLater(100.0, list).cancel()
    assert schedule.queued_count < 25_000


# Streams.


def bench() -> Bench:
    return Bench(2, nodes=False)


def path(b: Bench, here: str, there: str) -> Any:
    return b.world.network.path(b.ip(here), b.ip(there))


@given(st.lists(st.binary(min_size=1, max_size=200), max_size=30), st.floats(0.0, 2.0))
def test_a_stream_arrives_complete_and_in_order_despite_jitter(
    parts: list[bytes], jitter: float
) -> None:
    b = bench()
    near, far = b.connect("n1", "n2")
    path(b, "n1", "n2").jitter = jitter
    for part in parts:
        near.transport.write(part)
        b.world.run_for(0.01)
    b.world.run_for(10.0)
    assert far.got == b"".join(parts)


def test_closing_a_stream_delivers_the_data_written_before() -> None:
    b = bench()
    near, far = b.connect("n1", "n2")
    near.transport.write(b"x" * 300_000)
    near.transport.loseConnection()
    b.world.run_for(5.0)
    assert len(far.got) == 300_000
    assert (near.ended, far.ended) == ("ConnectionDone", "ConnectionDone")


def test_an_aborted_stream_is_lost_for_the_other_side() -> None:
    b = bench()
    near, far = b.connect("n1", "n2")
    near.transport.abortConnection()
    b.world.run_for(1.0)
    assert (near.ended, far.ended) == ("ConnectionAborted", "ConnectionLost")


def test_a_connection_is_refused_without_a_listener_and_times_out_without_a_machine_or_link() -> (
    None
):
    b = bench()

    def attempt(ip: str, port: int) -> str:
        factory = Lines(b.world)
        b.reactors["n1"].connectTCP(ip, port, factory, timeout=5)
        b.world.run_for(10.0)
        return factory.failed

    assert attempt(b.ip("n2"), 9) == "ConnectionRefusedError"
    assert attempt("10.9.9.9", 9002) == "TimeoutError"
    path(b, "n1", "n2").cut = True
    assert attempt(b.ip("n2"), 9002) == "TimeoutError"
    path(b, "n1", "n2").cut, path(b, "n2", "n1").cut = False, True
    assert attempt(b.ip("n2"), 9002) == "TimeoutError"


@pytest.mark.parametrize("way", [("n1", "n2"), ("n2", "n1")])
def test_a_lost_connection_request_is_sent_again(way: tuple[str, str]) -> None:
    b = bench()
    path(b, *way).cut = True
    b.world.schedule.callLater(0.5, b.world.network.open, path(b, *way))
    near, far = b.connect("n1", "n2", within=2.0)
    near.transport.write(b"hello")
    b.world.run_for(1.0)
    assert far.got == b"hello"


def test_a_connection_from_before_a_power_cut_is_reset_once_the_machine_is_back() -> None:
    b = Bench(2)
    near, _ = b.connect("n1", "n2")
    b.world.cut_power("n2")
    near.transport.write(b"hello?")
    b.world.run_for(5.0)
    assert near.ended == ""
    b.world.start("n2")
    b.world.run_for(1.0)
    assert near.ended == "ConnectionLost"


def test_a_kill_closes_connections_and_a_power_cut_leaves_them_half_open() -> None:
    for end, told in ((lambda b: b.world.kill("n2"), "ConnectionDone"), (cut, "")):
        b = Bench(2)
        near, _ = b.connect("n1", "n2")
        end(b)
        b.world.run_for(2.0)
        assert near.ended == told
        near.transport.write(b"hello?")
        b.world.run_for(TCP_TIMEOUT_S + 1.0)
        assert near.ended


def cut(b: Bench) -> None:
    b.world.cut_power("n2")


@implementer(IPushProducer)
class Source:
    """A producer that writes 10 kB whenever it may."""

    def __init__(self, b: Bench, transport: Any) -> None:
        self.paused, self.pauses, self.written = False, 0, 0
        self._bench, self._transport = b, transport
        transport.registerProducer(self, True)
        self._go()

    def _go(self) -> None:
        if not self.paused and self.written < 5_000_000:
            self._transport.write(b"x" * 10_000)
            self.written += 10_000
            self._bench.world.schedule.callLater(0.0001, self._go)

    def pauseProducing(self) -> None:
        self.paused, self.pauses = True, self.pauses + 1

    def resumeProducing(self) -> None:
        self.paused = False
        self._go()

    def stopProducing(self) -> None:
        self.paused = True


def test_a_producer_pauses_while_its_reader_is_paused() -> None:
    b = bench()
    near, far = b.connect("n1", "n2")
    far.transport.pauseProducing()
    source = Source(b, near.transport)
    b.world.run_for(5.0)
    assert source.paused
    assert source.written < 400_000
    assert far.got == b""
    far.transport.resumeProducing()
    b.world.run_for(60.0)
    assert len(far.got) == source.written == 5_000_000


def test_producer_pauses_during_a_partition() -> None:
    b = bench()
    near, far = b.connect("n1", "n2")
    for one in b.world.network.paths([b.ip("n1")], [b.ip("n2")]):
        one.cut = True
    source = Source(b, near.transport)
    b.world.run_for(5.0)
    assert source.paused
    assert source.written < 400_000
    for one in b.world.network.paths([b.ip("n1")], [b.ip("n2")]):
        b.world.network.open(one)
    b.world.run_for(60.0)
    assert len(far.got) == 5_000_000


# Processes.


def test_calls_that_become_due_during_a_pause_run_in_order_after_it() -> None:
    b = bench()
    done: list[int] = []
    reactor = b.reactors["n1"]
    calls = [reactor.callLater(n * 0.1, done.append, n) for n in range(5)]
    reactor.machine.pause()
    b.world.run_for(2.0)
    assert done == []
    calls[3].cancel()
    calls[1].reset(1.0)
    reactor.machine.resume()
    b.world.run_for(0.5)
    assert done == [0, 2, 4]
    b.world.run_for(1.0)
    assert done == [0, 2, 4, 1]


def test_a_second_pause_delays_the_calls_of_the_first_again() -> None:
    b = bench()
    done: list[float] = []
    reactor = b.reactors["n1"]
    reactor.callLater(0.1, lambda: done.append(reactor.seconds()))
    reactor.machine.pause()
    b.world.run_for(1.0)
    reactor.machine.resume()
    reactor.machine.pause()
    b.world.run_for(1.0)
    assert done == []
    reactor.machine.resume()
    b.world.run_for(0.0)
    assert len(done) == 1


def test_timers_and_writes_of_a_dead_process_have_no_effect() -> None:
    b = bench()
    done: list[int] = []
    reactor = b.reactors["n1"]
    near, far = b.connect("n1", "n2")
    timer = reactor.callLater(1.0, done.append, 1)
    reactor.end()
    near.transport.write(b"from beyond")
    b.world.run_for(2.0)
    timer.cancel()  # As a coroutine does that is collected later.
    assert done == []
    assert far.got == b""


def test_an_error_in_an_event_is_logged_and_time_continues(
    logged: Callable[[], list[str]],
) -> None:
    b = bench()
    b.reactors["n1"].callLater(1.0, lambda: 1 / 0)
    b.world.run_for(2.0)
    assert logged() == ["ZeroDivisionError"]


@pytest.fixture
def logged() -> Any:
    """Return the types of the failures that were logged."""
    kinds: list[str] = []

    def hear(event: Any) -> None:
        if event.get("log_failure") is not None:
            kinds.append(event["log_failure"].type.__name__)

    with hearing(hear):
        yield lambda: kinds
