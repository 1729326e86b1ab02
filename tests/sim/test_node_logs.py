"""Tests that the trace shows what nodes log, and that errors in a log are violations."""

import gc
from collections.abc import Callable

import pytest
from twisted.internet.defer import Deferred, fail
from twisted.logger import Logger

from sim.node_logs import watching_logs
from sim.world.message_text import describe_segment
from sim.world.reactor import Reactor
from sim.world.tally import InvariantTally
from sim.world.world import World
from tests.support.random_seeds import self_test

pytestmark = [pytest.mark.long, self_test]

log = Logger("dynamo.anything")


class Heard:
    """A world in which n1 logs something after a second."""

    def __init__(self, act: Callable[[], object]) -> None:
        self.lines: list[str] = []
        self.tally = InvariantTally()
        world = World(1, 2, traced=True, write=self.lines.append)
        with watching_logs(world, self.tally):
            Reactor(world.hosts["n1"].machine).callLater(1.0, act)
            world.run_for(2.0)
            gc.collect()
        log.critical("not heard any more")

    @property
    def violations(self) -> list[tuple[str, float]]:
        return [(v.invariant, v.at) for v in self.tally.violations]


def test_an_info_line_is_in_the_trace_and_is_no_violation() -> None:
    heard = Heard(lambda: log.info("{who} appeared", who="n2"))
    assert heard.lines == ["00:01.000000 n1       log info: n2 appeared"]
    assert heard.violations == []


def test_info_lines_of_libraries_are_not_in_the_trace() -> None:
    heard = Heard(lambda: Logger("twisted.web.client").info("Starting factory"))
    assert heard.lines == []


def test_error_in_an_event_is_a_violation_with_its_source_location() -> None:
    heard = Heard(lambda: 1 / 0)
    assert heard.violations == [("log", 1.0)]
    text = heard.tally.violations[0].message
    assert text.startswith("n1: Unhandled error in an event [ZeroDivisionError: division by zero]")
    assert "test_node_logs.py" in text


def test_an_unhandled_error_in_a_deferred_is_a_violation() -> None:
    def drop_error() -> None:
        Deferred().errback(RuntimeError("nobody takes me"))

    heard = Heard(drop_error)
    assert {invariant for invariant, _ in heard.violations} == {"log"}
    assert "nobody takes me" in heard.tally.violations[-1].message


def test_a_critical_line_is_a_violation_unless_a_node_refuses_to_start() -> None:
    assert Heard(lambda: log.critical("I serve no more")).violations == [("log", 1.0)]
    refusal = Heard(lambda: log.critical("n1 cannot start: the disk is full"))
    assert refusal.violations == []
    assert "cannot start" in refusal.lines[0]


def test_the_trace_has_no_memory_addresses() -> None:
    """They would make two runs of one seed look different."""
    heard = Heard(lambda: log.info("a {what}", what=object()))
    assert heard.lines[0].endswith("a <object object>")


def test_a_carriage_return_does_not_split_a_line_of_the_trace() -> None:
    assert "\r" not in describe_segment(b"GET / HTTP/1.1\r")


@pytest.mark.parametrize("is_awaited_later", [False, True])
def test_a_killed_process_logs_only_the_errors_that_it_had_dropped(is_awaited_later: bool) -> None:
    tally = InvariantTally()
    world = World(1, 1)
    with watching_logs(world, tally):
        world.start("n1")
        reactor = world.hosts["n1"].reactor
        assert reactor is not None
        holder: list[object] = [fail(RuntimeError("no quorum"))]
        holder.append(holder)  # Only the garbage collector frees a cycle.
        if is_awaited_later:
            reactor.callLater(1.0, holder.clear)
        del holder, reactor
        world.kill("n1")
        world.run_for(2.0)
        gc.collect()
    del world
    gc.collect()  # No later test may hear of the error.
    assert bool(tally.violations) != is_awaited_later
