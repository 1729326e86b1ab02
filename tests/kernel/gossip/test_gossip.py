"""Gossip carries out its effects in order, saves a new incarnation before it sends it, and survives
any input."""

import errno
import random
import socket
import sys
import zlib
from collections.abc import Callable
from types import SimpleNamespace
from typing import Any

import msgspec
import pytest
from twisted.internet.address import IPv4Address
from twisted.internet.defer import Deferred
from twisted.internet.task import Clock
from twisted.internet.udp import Port

from dynamo.kernel.gossip.datagram_codec import VERSION, GossipCodec
from dynamo.kernel.gossip.swim.effects import (
    GossipStopped,
    MemberChanged,
    OperatorNotice,
    PersistMembers,
    ProbeByStream,
)
from dynamo.kernel.gossip.swim.machine import SwimMachine
from dynamo.kernel.gossip.swim.member import Liveness, MemberRecord, Update
from dynamo.kernel.gossip.swim.messages import Ack, Ping, PingRequest, State
from dynamo.kernel.gossip.swim.messages import GossipMessage as News
from dynamo.kernel.gossip.swim.settings import LAN
from dynamo.kernel.gossip.udp import PENDING_MAX, READ_BATCH_MAX, GossipProtocol
from tests.support.logs import hearing
from tests.support.swim_machine import CLUSTER, origin, record

HERE = "10.0.0.1:7000"
THERE = ("10.0.0.2", 7000)


class NoNames(Clock):
    """A reactor on which a host name resolves only after the test has added it."""

    def __init__(self) -> None:
        super().__init__()
        self.names: dict[str, str] = {}
        self.nameResolver = self

    def resolveHostName(self, receiver: Any, name: str, port: int, *more: Any) -> None:
        if name in self.names:
            receiver.addressResolved(IPv4Address("UDP", self.names[name], port))
        receiver.resolutionComplete()


class Around:
    """The node around the gossip protocol: it notes each call in `bench.done`, and the
    test answers."""

    def __init__(self, bench: Bench) -> None:
        self._done = bench.done
        self.saving: list[tuple[int, Deferred[None]]] = []
        self.asked: list[tuple[State, Deferred[State]]] = []
        self.probed: list[Deferred[Any]] = []
        self.broken = False

    def save_incarnation(self, incarnation: int) -> Deferred[None]:
        self._done.append(("save", incarnation))
        self.saving.append((incarnation, Deferred()))
        return self.saving[-1][1]

    def save_members(self, effect: PersistMembers) -> None:
        self._done.append(("members", len(effect.members)))

    def probe(self, effect: ProbeByStream) -> Deferred[Any]:
        self.probed.append(Deferred())
        return self.probed[-1]

    def exchange_state(self, effect: Any, state: State) -> Deferred[State]:
        self._done.append(("exchange", state.origin.incarnation))
        self.asked.append((state, Deferred()))
        return self.asked[-1][1]

    def silence_grace_s(self) -> float:
        return 0.0

    def member_changed(self, effect: MemberChanged) -> None:
        self._done.append((effect.event, effect.member.name))
        if self.broken:
            raise RuntimeError("somebody's callback is wrong")

    def log_notice(self, effect: OperatorNotice) -> None:
        self._done.append(("notice", effect.code))

    def gossip_stopped(self, effect: GossipStopped) -> None:
        self._done.append(("stopped", effect.cause))


def transport(send: Callable[[bytes, tuple[str, int]], None]) -> Any:
    """Return a transport for UDP that passes each datagram to `send`."""
    return SimpleNamespace(write=send)


class Bench:
    """A gossip protocol whose network, disk and clock the test controls.

    `done` lists everything that the protocol did, in order.
    """

    def __init__(self, incarnation: int = 0) -> None:
        self.done: list[tuple[str, Any]] = []
        self.clock = NoNames()
        self.codec = GossipCodec(CLUSTER)
        me = MemberRecord("me", 7, HERE, incarnation)
        self.swim = SwimMachine(LAN, me, CLUSTER, random.Random(1))
        self.around = Around(self)
        self.shell = GossipProtocol(self.swim, self.codec, self.clock, self.around)
        self.shell.transport = transport(self._sent)

    def _sent(self, data: bytes, where: tuple[str, int]) -> None:
        message = self.codec.decode(data)
        self.done.append((type(message).__name__, message.origin.incarnation))

    def founded(self) -> Bench:
        """Found a cluster with this node alone, and finish the disk write for it."""
        self.shell.join([])
        self.saved()
        return self

    def know(self, *members: MemberRecord) -> Bench:
        for member in members:
            self.hear(News(origin(member), (Update(member),)))
        self.done.clear()
        return self

    def hear(self, message: Any, sender: tuple[str, int] = THERE) -> None:
        self.shell.datagramReceived(self.codec.encode(message), sender)

    def accuse(self) -> None:
        """Tell the node that a peer suspects it in its present incarnation."""
        me = self.swim.me.with_liveness(Liveness.SUSPECT)
        self.hear(News(origin(record("b")), (Update(me, "b"),)))

    def saved(self) -> None:
        """Finish the last disk write."""
        self.around.saving[-1][1].callback(None)

    def sent(self) -> list[tuple[str, Any]]:
        words = ("Ping", "Ack", "Nack", "PingRequest", "GossipMessage", "exchange")
        return [what for what in self.done if what[0] in words]


B = record("b", address="10.0.0.2:7000")


def test_nothing_is_sent_before_the_incarnation_is_on_disk() -> None:
    """A refutation waits for a slow disk, and everything after it waits too."""
    bench = Bench().founded().know(B)
    bench.accuse()
    bench.hear(Ping(origin(B), 5, "me", 7))
    bench.clock.advance(0.1)
    assert bench.done[0] == ("save", 2)
    assert bench.sent() == []
    bench.saved()
    assert {incarnation for _, incarnation in bench.sent()} == {2}
    assert "Ack" in dict(bench.sent())


def test_a_state_exchange_contains_the_incarnation_that_is_on_disk() -> None:
    """This also holds if a peer starts the exchange, because its answer cannot wait for
    the disk."""
    bench = Bench().founded().know(B)
    before = bench.shell.state()
    bench.accuse()
    said = bench.shell.state()
    assert said.origin.incarnation == before.origin.incarnation == 1
    assert [m.incarnation for m in said.members if m.name == "me"] == [1]
    bench.saved()
    assert bench.shell.state() == bench.swim.state()
    assert bench.shell.state().origin.incarnation == 2


def test_an_exchange_that_waits_for_the_disk_contains_no_later_incarnation() -> None:
    """The incarnation rises twice in a row. What waits for the first disk write is sent
    after that write."""
    bench = Bench(incarnation=4)
    bench.shell.join(["10.0.0.2:7000"])
    bench.accuse()
    assert bench.done[0] == ("save", 5)
    bench.saved()
    assert ("exchange", 6) not in bench.done[: bench.done.index(("save", 6))]
    bench.saved()
    assert bench.swim.me.incarnation == 6


def test_a_failing_disk_keeps_the_node_silent_until_it_works() -> None:
    """The node repeats the disk write each second, and logs the fault once. Only a limited number
    of messages waits for it, and they are sent when it succeeds."""
    bench = Bench().founded().know(B)
    bench.accuse()
    lines: list[Any] = []
    for turn in range(1, 30):
        with hearing(lines.append):
            bench.around.saving[-1][1].errback(OSError("no space left"))
        assert len(lines) == 1
        for number in range(100):
            bench.hear(Ping(origin(B), number, "me", 7))
        assert bench.sent() == []
        bench.clock.advance(1.0)
        assert bench.done.count(("save", 2)) == turn + 1
    assert bench.shell.pending_count <= PENDING_MAX
    assert bench.shell.dropped["unsendable"] > 1000
    bench.saved()
    assert {incarnation for _, incarnation in bench.sent()} == {2}
    assert bench.shell.pending_count == 0


def test_a_slow_disk_makes_no_member_suspect() -> None:
    """A ping that could not be sent is no evidence."""
    bench = Bench().founded().know(B, record("c", address="10.0.0.3:7000"))
    bench.accuse()
    bench.clock.pump([0.05] * 600)
    bench.saved()
    assert ("suspected", "b") not in bench.done
    bench.clock.advance(0.0)
    assert bench.swim.member("b") == B
    bench.clock.pump([0.05] * 60)
    assert ("suspected", "b") in bench.done  # now the ping was sent, and b does not answer


def test_a_single_timer_wakes_the_state_machine_on_time() -> None:
    bench = Bench().founded().know(B)
    for _ in range(2000):
        bench.clock.advance(0.01)
        calls = bench.clock.getDelayedCalls()
        assert len(calls) == 1
        assert calls[0].getTime() == pytest.approx(bench.swim.wake_at, abs=0.002)
    assert ("suspected", "b") in bench.done
    assert ("failed", "b") in bench.done


def test_members_get_datagrams_as_soon_as_their_host_names_resolve() -> None:
    """Until then gossip goes on without them."""
    named = record("b", address="b.lan:7000")
    bench = Bench().founded().know(named)
    bench.clock.pump([0.1] * 20)
    assert bench.sent() == []
    bench.clock.names["b.lan"] = "10.0.0.2"
    bench.clock.pump([0.1] * 20)
    assert bench.sent() != []


@pytest.mark.parametrize(
    "error", [OSError(101, "unreachable"), ValueError("family"), OverflowError]
)
def test_a_datagram_that_the_socket_refuses_is_dropped(error: Any) -> None:
    """The network may be unreachable, or the address may have another family or an invalid port."""

    def refuse(data: bytes, where: Any) -> None:
        raise error

    bench = Bench().founded().know(B)
    bench.shell.transport = transport(refuse)
    bench.clock.pump([0.1] * 20)
    assert bench.shell.dropped["unsendable"] > 0
    assert bench.clock.getDelayedCalls() != []


def test_a_callback_that_raises_does_not_stop_gossip() -> None:
    """The effects after it are carried out, and the next timer is set."""
    bench = Bench().founded()
    bench.around.broken = True
    bench.hear(News(origin(B), (Update(B), Update(record("c", address="10.0.0.3:7000")))))
    assert ("joined", "c") in bench.done
    bench.clock.pump([0.1] * 20)
    assert ("Ping", 1) in bench.done


def test_nothing_happens_after_a_stop() -> None:
    """Late answers from the disk, a probe, an exchange or the network have no effect."""
    bench = Bench().founded().know(B)
    bench.shell.execute([ProbeByStream(B, 1)])
    bench.hear(Ping(origin(record("x", 9, address="10.0.0.9:1")), 1, "me", 7))
    bench.accuse()
    bench.shell.stop()
    bench.done.clear()
    bench.saved()
    bench.around.probed[0].callback("answered")
    for state, asked in bench.around.asked:
        asked.callback(State(CLUSTER, origin(B), state.members))
    bench.hear(Ping(origin(B), 5, "me", 7))
    bench.clock.advance(60)
    assert (bench.done, bench.shell.pending_count) == ([], 0)
    assert bench.clock.getDelayedCalls() == []


def test_a_failed_disk_write_is_not_repeated_after_a_stop() -> None:
    bench = Bench().founded().know(B)
    bench.accuse()
    bench.shell.stop()
    bench.around.saving[-1][1].errback(OSError("closed"))
    bench.clock.advance(60)
    assert len(bench.around.saving) == 2


def test_a_leave_is_saved_then_announced_and_then_gossip_stops() -> None:
    bench = Bench().founded().know(B, record("c", address="10.0.0.3:7000"))
    bench.shell.announce_stop()
    assert bench.done == [("save", 2)]
    bench.saved()
    assert len(bench.sent()) >= 2
    bench.clock.pump([0.1] * 20)
    assert bench.done[-1] == ("stopped", "left")
    assert bench.clock.getDelayedCalls() == []


def sealed(inner: bytes) -> bytes:
    """Return a datagram of this cluster with these inner bytes and a valid checksum."""
    inner = GossipCodec(CLUSTER).cluster_hash + inner
    return bytes([VERSION]) + zlib.crc32(inner).to_bytes(4) + inner


def good_datagrams(rng: random.Random) -> list[bytes]:
    """Return one valid datagram of each kind, for the tests to damage."""
    codec = GossipCodec(CLUSTER)
    b = origin(B)
    messages: list[Any] = [
        Ping(b, 1, "me", 7, (Update(record("c", address="10.0.0.3:7000")),)),
        PingRequest(b, 2, "c", 1, "10.0.0.3:7000", 400),
        Ack(b, rng.getrandbits(32)),
        News(b, tuple(Update(record(f"m{i}")) for i in range(5))),
    ]
    return [codec.encode(message) for message in messages]


def hostile(rng: random.Random, good: list[bytes]) -> bytes:
    """Return a datagram that is random, damaged, cut off, too long or of another cluster."""
    case, data = rng.randrange(6), bytearray(rng.choice(good))
    if case == 0:
        return rng.randbytes(rng.randrange(1, 1500))
    if case == 1:
        return bytes(data[: rng.randrange(len(data))])
    if case == 2:
        return bytes(data) + rng.randbytes(rng.randrange(1400, 60_000))
    if case == 3:
        return sealed(rng.randbytes(rng.randrange(0, 200)))
    if case == 4:
        return GossipCodec("other").encode(Ack(origin(B), 1))
    data[rng.randrange(len(data))] ^= 1 << rng.randrange(8)
    return bytes(data)


@pytest.mark.long
def test_hostile_datagrams_are_counted_and_change_nothing() -> None:
    """No exception is raised, nothing is sent, and each datagram is counted under its reason."""
    rng = random.Random(1)
    bench = Bench().founded().know(B)
    good = good_datagrams(rng)
    before = bench.swim.state(), bench.swim.wake_at, dict(bench.swim.counters)
    for _ in range(10_000):
        bench.shell.datagramReceived(hostile(rng, good), THERE)
    assert (bench.swim.state(), bench.swim.wake_at, bench.swim.counters) == before
    assert bench.done == []
    assert bench.shell.last_contact.keys() == {"b"}
    assert sum(bench.shell.dropped.values()) == 10_000
    assert set(bench.shell.dropped) >= {"too_long", "truncated", "checksum", "other_cluster"}


def scrambled(rng: random.Random, value: Any) -> Any:
    """Return the message with one of its inner values replaced by a strange one."""
    if not isinstance(value, list) or not value or rng.random() < 0.2:
        odd = [None, -1, 0, 2**32 - 1, 2**63, 1e308, "", "x", "x:y", ":", "a..b:70000", "\x00:1"]
        return rng.choice([*odd, b"", [], {}, True, "z" * 300, "[::1]:1", "10.0.0.9:0"])
    at = rng.randrange(len(value))
    return [*value[:at], scrambled(rng, value[at]), *value[at + 1 :]]


@pytest.mark.long
def test_valid_datagrams_with_strange_values_do_not_stop_gossip() -> None:
    """The node may believe some of these values. Still no exception is raised, memory stays
    limited, and pings go on."""
    rng = random.Random(2)
    bench = Bench().founded().know(B)
    inners = [msgspec.msgpack.decode(data[9:]) for data in good_datagrams(rng)]
    for turn in range(10_000):
        inner = msgspec.msgpack.encode(scrambled(rng, rng.choice(inners)))
        bench.shell.datagramReceived(sealed(inner), THERE)
        if turn % 100 == 0:
            for _, saving in bench.around.saving:
                saving.called or saving.callback(None)
            bench.clock.advance(0.05)
    assert bench.shell.dropped["malformed"] > 1000
    assert len(bench.shell.last_contact) <= len(bench.swim.members())
    bench.saved() if not bench.around.saving[-1][1].called else None
    bench.done.clear()
    bench.clock.pump([0.1] * 300)
    assert any(kind == "Ping" for kind, _ in bench.done)


def test_a_replayed_datagram_changes_nothing() -> None:
    """Old news and late answers arrive 1000 times each."""
    bench = Bench().founded().know(B, record("b", 5, address="10.0.0.2:7000"))
    members = bench.swim.members()
    for data in good_datagrams(random.Random(3))[2:3] * 1000:
        bench.shell.datagramReceived(data, THERE)
    for _ in range(1000):
        bench.hear(
            News(origin(record("b", 5)), (Update(B), Update(B.with_liveness(Liveness.DEAD))))
        )
    assert bench.swim.members() == members
    assert bench.sent() == []


@pytest.mark.parametrize("size", [0, 1])
def test_a_flood_of_small_datagrams_leaves_time_for_other_work(size: int) -> None:
    bench = Bench().founded()
    left = [5000]

    def receive(_: int) -> tuple[bytes, tuple[str, int]]:
        if not left[0]:
            raise BlockingIOError(errno.EAGAIN, "no datagram is left")
        left[0] -= 1
        return bytes(size), THERE

    port: Any = Port(7000, bench.shell, reactor=bench.clock)
    port.socket = SimpleNamespace(recvfrom=receive)
    bench.shell.transport = port
    for turn in range(1, 11):
        port.doRead()
        assert left[0] == 5000 - turn * READ_BATCH_MAX
        bench.clock.advance(0)


@pytest.mark.skipif(sys.platform != "linux", reason="Only Linux counts lost datagrams.")
def test_a_lasting_flood_is_noticed_by_the_datagrams_that_get_lost() -> None:
    bench = Bench()
    port: Any = Port(0, bench.shell, reactor=bench.clock)
    bench.shell.transport = port
    with (
        socket.socket(type=socket.SOCK_DGRAM) as port.socket,
        socket.socket(type=socket.SOCK_DGRAM) as stranger,
    ):
        port.socket.bind(("127.0.0.1", 0))
        port.socket.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 1)
        for floods, is_flooded in ((True, False), (True, True), (False, False)):
            for _ in range(100 * floods):
                stranger.sendto(b"", port.socket.getsockname())
            bench.shell.count_lost_datagrams()
            assert bench.shell.is_flooded is is_flooded
    assert 0 < bench.shell.dropped["overflow"] < 200


def answers_to_ping(bench: Bench, member: MemberRecord, source: tuple[str, int]) -> list[Any]:
    """Return where the acks go that answer a ping, each with the names in its news."""
    sent: list[Any] = []
    bench.shell.transport = transport(lambda data, to: sent.append((to, bench.codec.decode(data))))
    bench.hear(Ping(origin(member), 1, "me", 7), source)
    return [(to, {u.member.name for u in m.updates}) for to, m in sent if isinstance(m, Ack)]


def test_ack_to_a_member_with_a_host_name_carries_gossip_updates() -> None:
    named, bench = record("b", address="b.lan:7000"), Bench().founded()
    bench.clock.names["b.lan"] = THERE[0]
    bench.know(named).clock.pump([0.1] * 20)
    bench.know(record("c"))
    elsewhere = ("10.0.0.9", 7000)
    for source, has_news in ((elsewhere, False), (THERE, True)):
        ((to, news),) = answers_to_ping(bench, named, source)
        assert (to, "c" in news) == (source, has_news)


def test_a_member_that_is_back_at_another_ip_address_is_found_there_within_seconds() -> None:
    """A pod keeps its host name when it is replaced, but not its IP address."""
    named, bench, moved = record("b", address="b.lan:7000"), Bench().founded(), ("10.0.0.9", 7000)
    bench.clock.names["b.lan"] = THERE[0]
    bench.know(named).clock.pump([0.1] * 20)
    bench.clock.names["b.lan"] = moved[0]
    answers_to_ping(bench, named, moved)
    places: list[Any] = []
    bench.shell.transport = transport(lambda data, to: places.append(to))
    bench.clock.pump([0.1] * 30)
    assert places[-1] == moved
