"""Pauses of a process, and the largest age that a newly found request can have."""

import socket
import sys
from typing import Any

import pytest
from twisted.internet.task import Clock

from dynamo.runtime.pause_detector import HEARTBEAT_S, PAUSE_S, PauseDetector
from tests.support.http import Client
from tests.support.rest import RestCluster


def test_new_request_is_at_most_two_heartbeats_old_without_a_pause() -> None:
    clock = Clock()
    pauses = PauseDetector(clock)
    pauses.start()
    clock.pump([HEARTBEAT_S] * 50)
    assert 0 < clock.seconds() - pauses.earliest_arrival_time() <= 2 * HEARTBEAT_S
    pauses.stop()
    assert clock.getDelayedCalls() == []


def test_request_found_after_a_pause_may_be_as_old_as_the_pause() -> None:
    """This holds if the next beat comes first, and if the request does."""
    clock = Clock()
    pauses = PauseDetector(clock)
    pauses.start()
    clock.pump([HEARTBEAT_S] * 3)
    clock.rightNow += 60
    assert clock.seconds() - pauses.earliest_arrival_time() >= 60
    clock.advance(0)
    assert clock.seconds() - pauses.earliest_arrival_time() >= 60
    clock.pump([HEARTBEAT_S] * 2)
    assert clock.seconds() - pauses.earliest_arrival_time() < 1


@pytest.mark.parametrize("timer_first", [True, False])
def test_a_pause_is_noticed_by_the_next_request_or_timer(timer_first: bool) -> None:
    """After a pause the reactor may read the sockets before it runs any timer."""
    clock, noticed = Clock(), []
    pauses = PauseDetector(clock)
    pauses.watch(lambda is_long: noticed.append((clock.seconds(), is_long)))
    pauses.start()
    clock.pump([HEARTBEAT_S] * 50)
    assert pauses.check_time_since_pause() == float("inf")
    for seconds, is_long in [(1.5 * PAUSE_S, False), (3 * PAUSE_S, True)]:
        clock.rightNow += seconds
        if timer_first:
            clock.advance(0)
        assert pauses.check_time_since_pause() == 0
        woke = clock.seconds()
        clock.pump([HEARTBEAT_S] * 20)
        assert pauses.check_time_since_pause() == pytest.approx(20 * HEARTBEAT_S)
        assert noticed.pop() == (woke, is_long)
    assert noticed == []
    pauses.stop()
    clock.rightNow += 60
    assert pauses.check_time_since_pause() > 60


def test_a_short_delay_is_no_pause() -> None:
    clock = Clock()
    pauses = PauseDetector(clock)
    pauses.start()
    for _ in range(10):
        clock.rightNow += PAUSE_S * 0.9
        assert pauses.check_time_since_pause() == float("inf")
        clock.advance(0)
    assert pauses.check_time_since_pause() == float("inf")


class Ended:
    """A socket whose other end has closed its sending side.

    The other end sends that only after its request was acknowledged.
    """

    is_acknowledged = sys.platform != "linux"

    def setsockopt(self, level: int, option: int, value: int) -> None:
        assert (level, option, value) == (socket.IPPROTO_TCP, socket.TCP_QUICKACK, 1)
        self.is_acknowledged = True

    def recv(self, size: int, flags: int) -> bytes:
        if not self.is_acknowledged:
            raise BlockingIOError
        return b""


def connect(clock: Clock) -> Client:
    """Return a client whose socket is at its end."""
    client = RestCluster().connect(reactor=clock)
    wire: Any = client.wire
    end = Ended()
    wire.getHandle = lambda: end
    return client


@pytest.mark.parametrize("age", [0.25, 2.0])
def test_a_write_is_dropped_if_its_client_has_closed_its_sending_side(age: float) -> None:
    """The client may have made a newer one through another node."""
    clock = Clock()
    client = connect(clock)
    clock.advance(age)
    response = client.ask("PUT", "/v1/buckets/b/objects/k", b"x")
    assert (response.status, response.json()["code"]) == (400, "client_left")


def test_no_handler_runs_for_an_old_request_whose_client_has_gone() -> None:
    """The client may have made newer changes through another node."""
    clock = Clock()
    client = connect(clock)
    clock.advance(3.0)
    response = client.ask("POST", "/delete/file/", b"no form")
    assert response.status == 400
    assert b"The client closed the connection" in response.body
