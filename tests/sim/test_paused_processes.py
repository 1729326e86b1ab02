"""Tests that a sleeping process, or a link that holds packets back, delays data and loses none."""

from typing import Any

import pytest

from sim.world.network import BUFFERED_PACKETS_MAX
from sim.world.tcp_pipe import WINDOW_BYTES
from sim.world.udp import BUFFER_BYTES, PACKET_BYTES
from tests.support.random_seeds import self_test
from tests.support.sim_probe import TCP_PORT, UDP_PORT, Bench, Lines

pytestmark = [pytest.mark.long, self_test]


def bench() -> Bench:
    return Bench(2, nodes=False)


def machine(b: Bench, name: str) -> Any:
    return b.reactors[name].machine


def hold(b: Bench, *ways: tuple[str, str]) -> None:
    for here, there in ways:
        path = b.world.network.path(b.ip(here), b.ip(there))
        path.holding, path.stalled = True, True


def let_go(b: Bench) -> None:
    for path in b.world.network.paths([b.ip("n1"), b.ip("n2")], [b.ip("n1"), b.ip("n2")]):
        b.world.network.open(path)


@pytest.mark.parametrize(
    ("way", "end"),
    [("loseConnection", "ConnectionDone"), ("abortConnection", "ConnectionLost")],
)
@pytest.mark.parametrize("known", [True, False])
def test_a_paused_process_later_reads_data_of_a_client_that_has_left(
    way: str, end: str, known: bool
) -> None:
    """This includes a connection that was made during the sleep, because the kernel accepts it."""
    b = bench()
    lines = Lines(b.world)
    if known:
        b.reactors["n1"].connectTCP(b.ip("n2"), TCP_PORT, lines)
        b.world.run_for(1.0)
    machine(b, "n2").pause()
    if not known:
        b.reactors["n1"].connectTCP(b.ip("n2"), TCP_PORT, lines)
        b.world.run_for(1.0)
    (near,) = lines.made
    near.transport.write(b"delete it")
    b.world.run_for(1.0)
    getattr(near.transport, way)()
    b.world.run_for(60.0)
    assert near.ended
    machine(b, "n2").resume()
    b.world.run_for(0.1)
    far = b.lines["n2"].made[-1]
    assert (far.got, far.ended) == (b"delete it", end)


def test_kernel_of_a_paused_process_takes_one_window_and_then_stops_the_sender() -> None:
    b = bench()
    near, far = b.connect("n1", "n2")
    machine(b, "n2").pause()
    for _ in range(10):
        near.transport.write(b"x" * 100_000)
        b.world.run_for(0.1)
    assert far.transport.unread_bytes == WINDOW_BYTES
    machine(b, "n2").resume()
    b.world.run_for(5.0)
    assert far.got == b"x" * 1_000_000


def test_data_beyond_the_window_is_lost_if_its_sender_aborts() -> None:
    b = bench()
    near, far = b.connect("n1", "n2")
    machine(b, "n2").pause()
    near.transport.write(b"x" * 1_000_000)
    b.world.run_for(1.0)
    near.transport.abortConnection()
    b.world.run_for(1.0)
    machine(b, "n2").resume()
    b.world.run_for(5.0)
    assert (len(far.got), far.ended) == (WINDOW_BYTES, "ConnectionLost")


def test_the_kernel_of_a_paused_process_accepts_connections_up_to_its_backlog() -> None:
    b = bench()
    machine(b, "n2").pause()
    lines = Lines(b.world)
    for _ in range(60):
        b.reactors["n1"].connectTCP(b.ip("n2"), TCP_PORT, lines)
    b.world.run_for(5.0)
    assert len(lines.made) == 50
    machine(b, "n2").resume()
    b.world.run_for(20.0)
    assert len(lines.made) == len(b.lines["n2"].made) == 60


def test_the_kernel_of_a_paused_process_keeps_datagrams_up_to_its_buffer() -> None:
    b = bench()
    machine(b, "n2").pause()
    port = machine(b, "n1").udp[UDP_PORT]
    for number in range(400):
        port.write(b"%03d" % number, (b.ip("n2"), UDP_PORT))
        b.world.run_for(0.01)
    machine(b, "n2").resume()
    b.world.run_for(1.0)
    heard = [int(data) for _, data in b.ears["n2"].heard]
    assert heard == list(range(BUFFER_BYTES // (PACKET_BYTES + 3)))
    assert b.tell("n1", "n2") == 1


def test_after_a_pause_data_is_read_before_all_timers_or_after_them() -> None:
    b = bench()
    near, far = b.connect("n1", "n2")
    orders = set()
    for number in range(20):
        machine(b, "n2").pause()
        done: list[str] = []
        reader: Any = far
        reader.dataReceived = lambda data, done=done: done.append("read")
        for seconds in (3.0, 1.0):
            b.reactors["n2"].callLater(seconds, done.append, f"{seconds:g}")
        b.world.schedule.callLater(2.0, near.transport.write, b"%d" % number)
        b.world.run_for(5.0)
        assert done == []
        machine(b, "n2").resume()
        b.world.run_for(0.0)
        orders.add(tuple(done))
    assert orders == {("read", "1", "3"), ("1", "3", "read")}


def test_a_link_that_holds_packets_back_delivers_them_in_the_end() -> None:
    b = bench()
    near, far = b.connect("n1", "n2")
    hold(b, ("n1", "n2"))
    near.transport.write(b"first")
    b.world.run_for(1.0)
    near.transport.write(b", then")
    near.transport.abortConnection()
    assert b.tell("n1", "n2", times=3) == 0
    assert b.tell("n2", "n1") == 1
    lines = Lines(b.world)
    b.reactors["n1"].connectTCP(b.ip("n2"), TCP_PORT, lines, timeout=60.0)
    b.world.run_for(25.0)
    assert (far.got, far.ended, lines.made) == (b"", "", [])
    let_go(b)
    b.world.run_for(1.0)
    assert (far.got, far.ended) == (b"first, then", "ConnectionLost")
    assert [data for _, data in b.ears["n2"].heard] == [b"0", b"1", b"2"]
    assert len(lines.made) == 1


def test_a_link_holds_back_no_more_packets_than_its_queue_has_space_for() -> None:
    b = bench()
    hold(b, ("n1", "n2"))
    assert b.tell("n1", "n2", times=BUFFERED_PACKETS_MAX + 10, within=0.001) == 0
    let_go(b)
    b.world.run_for(1.0)
    assert len(b.ears["n2"].heard) == BUFFERED_PACKETS_MAX


def test_data_in_flight_arrives_although_its_sender_lost_power() -> None:
    b = Bench(2)
    near, far = b.connect("n1", "n2")
    hold(b, ("n1", "n2"))
    near.transport.write(b"my last words")
    b.world.run_for(1.0)
    b.world.cut_power("n1")
    let_go(b)
    b.world.run_for(1.0)
    assert (far.got, far.ended) == (b"my last words", "")


def test_killing_a_paused_process_closes_the_connections_of_its_kernel() -> None:
    b = Bench(2)
    machine(b, "n2").pause()
    lines = Lines(b.world)
    b.reactors["n1"].connectTCP(b.ip("n2"), TCP_PORT, lines)
    b.world.run_for(1.0)
    (near,) = lines.made
    assert near.ended == ""
    b.world.kill("n2")
    b.world.run_for(1.0)
    assert near.ended == "ConnectionDone"
