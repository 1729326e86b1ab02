"""The handshake with a member that appears. The node relies on it only after bucket states were
exchanged."""

from collections.abc import Callable
from types import SimpleNamespace
from typing import Any

import attrs
import msgspec
import pytest
from twisted.internet.defer import Deferred, fail, succeed
from twisted.internet.task import Clock

from dynamo.api.model import DiskSpace
from dynamo.errors import PeerProtocolError, PeerUnreachable
from dynamo.kernel.gossip.swim.member import Liveness, MemberRecord, Role
from dynamo.kernel.interfaces import MemberStatus
from dynamo.kernel.membership.handshake import CONCURRENCY, POLL_S, RETRY_S, Handshakes
from dynamo.kernel.membership.peer_table import PeerState, PeerTable
from dynamo.kernel.membership.protocol_versions import ProtocolVersionTracker
from dynamo.kernel.model.bucket import Bucket, BucketProperties
from dynamo.kernel.ring.layout.layout import Layout
from dynamo.kernel.ring.ring import RingMember
from dynamo.kernel.storage.bucket_table import BucketTable
from dynamo.kernel.storage.disk.group_commit import GroupCommitter
from dynamo.kernel.storage.state.protocol_store import ProtocolVersionStore
from dynamo.kernel.wire import peer_messages
from dynamo.kernel.wire.node_info import NodeInfo
from dynamo.kernel.wire.protocol import SPEAKS
from dynamo.kernel.wire.traffic import TrafficReport
from sim.world.memory_engine import MemoryEngine
from tests.support.swim_machine import record


def at_once(call: Callable[[], Any]) -> Deferred[Any]:
    return succeed(call())


def table(*buckets: Bucket) -> BucketTable:
    engine = MemoryEngine()
    made = BucketTable(engine, GroupCommitter(engine, at_once))
    made.merge(buckets)
    return made


def hello(who: str, buckets: str, **more: Any) -> NodeInfo:
    said = NodeInfo(
        name=who,
        cluster_name="test",
        partitions=8,
        zone="",
        weight=1.0,
        api="",
        cluster="",
        actor=who,
        boot="1",
        joined=True,
        actors={},
        hints={},
        buckets=buckets,
        objects=0,
        bytes=0,
        speaks=SPEAKS,
    )
    return msgspec.structs.replace(said, **more)


@attrs.define(eq=False)
class Scripted:
    """A peer whose answers the test controls. Each `hello` is a Deferred in `asked`. Other requests
    are answered from the peer's own table."""

    name: str
    buckets: BucketTable = attrs.field(factory=table)
    asked: list[Deferred[NodeInfo]] = attrs.field(factory=list)
    called: list[Any] = attrs.field(factory=list)
    answer: Callable[[Any], Any] | None = None
    refuses: bool = False
    is_batching: bool = False

    async def hello(self, timeout: float, *, requester: str = "") -> NodeInfo:
        assert requester == "me"
        if self.refuses:
            raise PeerUnreachable(self.name, "refused", sent=False)
        self.asked.append(Deferred())
        return await self.asked[-1]

    def call(self, op: Any) -> Deferred[Any]:
        self.called.append(op)
        if self.answer is not None:
            reply = self.answer(op)
            is_valid = isinstance(reply, op.reply_type)
            return (
                succeed(reply)
                if is_valid
                else fail(PeerProtocolError(self.name, "sent another reply"))
            )
        if isinstance(op, peer_messages.BucketMerge):
            return self.buckets.merge(op.buckets).addCallback(
                lambda held: peer_messages.BucketsReply(tuple(held))
            )
        names = sorted(n for n in self.buckets.states if n > op.after)[:2]
        done = len(names) < 2
        return succeed(
            peer_messages.BucketsReply(tuple(self.buckets.states[n] for n in names), done)
        )

    def fail_pending(self) -> None: ...

    def says(self, **more: Any) -> None:
        """Answer the last `hello`."""
        self.asked[-1].callback(hello(self.name, self.buckets.digest(), **more))

    def is_silent(self) -> None:
        self.asked[-1].errback(PeerUnreachable(self.name, "said nothing"))


LAYOUT = Layout(
    2,
    1,
    tuple(RingMember(name) for name in ("b", "gone", "me", "stopped")),
    tuple(RingMember(name) for name in ("b", "coming", "gone", "me", "stopped")),
    True,
)


class Bench:
    """The peers of a node named "me". `changes` and `settled` record what the table reports."""

    def __init__(self, *buckets: Bucket) -> None:
        self.clock = Clock()
        self.buckets = table(*buckets)
        self.remotes: dict[str, Scripted] = {}
        self.changes = 0
        self.settled: list[str] = []
        self.learnt: list[tuple[str, int]] = []
        store = ProtocolVersionStore(self.buckets.engine, self.buckets.committer)
        layouts: Any = SimpleNamespace(layout=Layout())
        protocol, mine = ProtocolVersionTracker("me", SPEAKS, store, layouts), hello("me", "")
        self.peers = peers = PeerTable("me", protocol, self.clock, self)
        self.handshakes = Handshakes(mine, peers, protocol, self.buckets, self.clock, 1.0, self)
        self.peers.use_layout(LAYOUT)

    def dial(self, name: str, address: str) -> Any:
        return self.remotes.setdefault(address, Scripted(name))

    def update_readiness(self, peer: PeerState | None) -> None:
        self.changes += 1

    def notify_watchers(self, name: str) -> None:
        self.settled.append(name)

    def admit(self, hello: NodeInfo) -> bool:
        return True

    awaits_cluster = False

    def record_sync(self, name: str) -> None: ...

    def report_unreachable(self, name: str) -> None: ...

    def report_refused(self, peer: PeerState) -> None: ...

    async def learn_layout(self, replica: Any, hello: NodeInfo) -> None:
        self.learnt.append((replica.name, hello.layout))

    def status(self) -> MemberStatus:
        """Return the status of the only other member."""
        (told,) = self.peers.statuses(Layout(), {})
        return told

    def hint_holders(self) -> tuple[str, ...]:
        return self.peers.hint_holders()

    def take(self, member: MemberRecord, appeared: bool = True) -> tuple[PeerState, Scripted]:
        known = self.handshakes.update_member(member, appeared=appeared)
        return known, self.remotes[member.address]


B = record("b", role=Role.ACTIVE)
ME = RingMember("me", "z1", 2.0)
ONE, TWO, THREE = (
    Bucket(n).create(1, i, BucketProperties()) for i, n in enumerate(("one", "two", "three"))
)


def test_peer_is_unresponsive_if_it_receives_a_request_but_never_replies() -> None:
    """If it refuses the connection, it did not get the question."""
    bench = Bench()
    known, b = bench.take(B)
    b.is_silent()
    assert known.is_silent
    b.refuses = True
    bench.clock.advance(RETRY_S)
    assert not known.is_silent
    b.refuses = False
    bench.clock.advance(RETRY_S)
    b.is_silent()
    assert known.is_silent
    bench.clock.advance(RETRY_S)
    b.says()
    assert not known.is_silent


def test_moved_member_needs_a_handshake_at_its_new_address() -> None:
    """An earlier question to the old address may fail later."""
    bench = Bench()
    _, before = bench.take(B)
    _, now = bench.take(record("b", 2, role=Role.ACTIVE, address="elsewhere:1"))
    before.is_silent()
    assert bench.peers.awaiting_handshake == {"b"}
    now.says()
    assert bench.peers.awaiting_handshake == set()


def test_a_new_peer_is_settled_after_the_exchange_of_bucket_states() -> None:
    """Then both know all buckets that either knew."""
    bench = Bench(ONE)
    known, b = bench.take(B)
    b.buckets = table(TWO, THREE, Bucket("four").create(1, 9, BucketProperties()))
    assert not known.health.has_handshake
    b.says()
    assert known.health.has_handshake
    assert bench.settled == ["b"]
    assert bench.buckets.digest() == b.buckets.digest() != ""
    assert len(bench.buckets.states) == 4


def test_bucket_states_with_equal_digests_are_not_sent() -> None:
    bench = Bench(ONE)
    known, b = bench.take(B)
    b.buckets = table(ONE)
    b.says()
    assert known.health.has_handshake
    assert b.called == []


def test_an_unresponsive_peer_is_asked_again_while_gossip_sees_it_alive() -> None:
    """It counts as asked then, but not as settled."""
    bench = Bench()
    known, b = bench.take(B)
    for turn in range(1, 5):
        b.is_silent()
        assert (known.handshake_attempted, known.health.has_handshake, len(b.asked)) == (
            True,
            False,
            turn,
        )
        bench.clock.advance(RETRY_S)
        assert len(b.asked) == turn + 1
    bench.take(B.with_liveness(Liveness.DEAD), appeared=False)
    b.is_silent()
    bench.clock.advance(10 * RETRY_S)
    assert len(b.asked) == 5
    assert bench.clock.getDelayedCalls() == []


def test_a_peer_that_returns_during_a_handshake_gets_another() -> None:
    """Its answers from before it went down do not count."""
    bench = Bench()
    known, b = bench.take(B)
    bench.take(B.with_liveness(Liveness.DEAD), appeared=False)
    bench.take(B)
    b.says()
    assert not known.health.has_handshake
    assert bench.settled == []
    bench.clock.advance(0)
    b.says()
    assert known.health.has_handshake
    assert bench.settled == ["b"]


def test_a_peer_has_one_handshake_at_a_time() -> None:
    """Other callers wait for the same handshake."""
    bench = Bench()
    known, b = bench.take(B)
    waits = [bench.handshakes.ensure_handshake(known) for _ in range(3)]
    assert len(b.asked) == 1
    b.says()
    assert all(wait.called for wait in waits)


def test_a_handshake_that_fails_immediately_has_ended() -> None:
    """Otherwise the peer would never get another one."""
    bench = Bench()
    known, b = bench.take(B)
    b.says()
    b.refuses = True
    assert bench.handshakes.ensure_handshake(known).called
    assert known.handshake is None


@pytest.mark.parametrize(
    ("said", "word"),
    [
        ({"name": "c"}, "answers as"),
        ({"cluster_name": "other"}, "cluster"),
        ({"partitions": 16}, "partitions"),
        ({"speaks": (98, 99), "version": "0.3"}, "runs release 0.3, which is too new for"),
    ],
)
def test_a_peer_that_does_not_belong_to_the_cluster_is_not_settled(
    said: dict[str, Any], word: str
) -> None:
    """No buckets are exchanged, and the reason is kept. The peer is asked again, because its
    configuration may have been corrected."""
    bench = Bench(ONE)
    known, b = bench.take(B)
    b.says(**said)
    assert not known.health.has_handshake
    assert word in known.problem
    assert b.called == []
    bench.clock.advance(RETRY_S)
    b.says()
    assert known.health.has_handshake
    assert known.problem == ""


@pytest.mark.parametrize(
    "answer",
    [
        lambda op: peer_messages.ChunksReply(()),
        lambda op: peer_messages.BucketsReply((TWO,), False),
        lambda op: (_ for _ in ()).throw(PeerProtocolError("b", "nonsense")),
    ],
)
def test_a_peer_with_invalid_responses_is_not_settled(answer: Callable[[Any], Any]) -> None:
    """It sends a reply of the wrong kind, the same page again and again, or bytes that cannot be
    read. It is asked again later."""
    bench = Bench(ONE)
    known, b = bench.take(B)
    b.answer = answer
    b.says()
    assert not known.health.has_handshake
    assert len(b.called) < 5
    b.answer = None
    bench.clock.advance(RETRY_S)
    b.says()
    assert known.health.has_handshake


def test_a_peer_with_hints_for_this_node_is_asked_until_it_has_none() -> None:
    bench = Bench()
    known, b = bench.take(B)
    assert bench.hint_holders() == ("b",)
    b.says(hints={"me": 3, "x": 9})
    assert known.health.has_handshake
    for left in (2, 1):
        assert bench.hint_holders() == ("b",)
        bench.clock.advance(POLL_S)
        b.says(hints={"me": left})
    bench.clock.advance(POLL_S)
    b.says(hints={"me": 0})
    assert bench.hint_holders() == ()
    bench.clock.advance(10)
    assert len(b.asked) == 4


@pytest.mark.parametrize(
    ("end", "hints", "was_suspected", "holders"),
    [
        (Liveness.LEFT, 0, False, ()),
        (Liveness.LEFT, 1, False, ("b",)),
        (Liveness.LEFT, 0, True, ("b",)),
        (Liveness.DEAD, 0, False, ("b",)),
    ],
)
def test_no_read_waits_for_a_peer_that_was_stopped_without_hints(
    end: Liveness, hints: int, was_suspected: bool, holders: tuple[str, ...]
) -> None:
    """It is back in gossip, but its host name still leads to the pod that it had before."""
    bench = Bench()
    _, b = bench.take(B)
    b.says(hints={"me": hints})
    bench.take(B.with_liveness(end), appeared=False)
    if was_suspected:
        bench.handshakes.expect_hints_from_all()
    b.refuses = True
    bench.take(B)
    assert bench.hint_holders() == holders
    b.refuses = False
    bench.clock.advance(RETRY_S)
    b.says(hints={"me": 2})
    assert bench.hint_holders() == ("b",)


def test_a_node_that_was_declared_dead_asks_all_peers_for_hints_again() -> None:
    """A peer may have stored hints since it was last asked. An answer to an earlier question does
    not count."""
    bench = Bench()
    known, b = bench.take(B)
    b.says()
    assert bench.hint_holders() == ()
    bench.handshakes.expect_hints_from_all()
    assert bench.hint_holders() == ("b",)
    assert known.health.has_handshake
    bench.handshakes.expect_hints_from_all()
    b.says()
    assert bench.hint_holders() == ("b",)
    bench.clock.advance(0)
    b.says(hints={"me": 3})
    assert bench.hint_holders() == ("b",)
    bench.clock.advance(POLL_S)
    b.says(hints={"me": 0})
    assert bench.hint_holders() == ()
    bench.clock.advance(10)
    assert len(b.asked) == 4


def test_a_peer_that_does_not_respond_about_hints_is_not_waited_for() -> None:
    bench = Bench()
    _, b = bench.take(B)
    b.says()
    bench.handshakes.expect_hints_from_all()
    b.is_silent()
    assert bench.hint_holders() == ()
    bench.clock.advance(RETRY_S)
    b.says(hints={"me": 1})
    assert bench.hint_holders() == ("b",)


def test_running_peers_of_the_ring_may_hold_hints_until_they_were_asked() -> None:
    """A peer that is down does not count, because nobody could wait for it. A peer outside the ring
    holds no hints."""
    bench = Bench()
    _, b = bench.take(B)
    bench.take(record("gone", liveness=Liveness.DEAD, role=Role.ACTIVE), appeared=False)
    bench.take(record("stopped", liveness=Liveness.LEFT, role=Role.ACTIVE), appeared=False)
    _, c = bench.take(record("new", role=Role.JOINING))
    _, d = bench.take(record("coming", role=Role.JOINING))
    assert bench.hint_holders() == ("b", "coming")
    c.is_silent()
    d.is_silent()
    assert bench.hint_holders() == ("b",)
    b.is_silent()
    assert bench.hint_holders() == ("b",)
    bench.take(B.with_liveness(Liveness.SUSPECT), appeared=False)
    assert bench.hint_holders() == ("b",)
    bench.take(B.with_liveness(Liveness.DEAD), appeared=False)
    assert bench.hint_holders() == ()
    bench.take(B)
    assert bench.hint_holders() == ("b",)


def test_a_peer_with_a_new_address_gets_another_handshake() -> None:
    """An answer from the old address does not count."""
    bench = Bench()
    _, b = bench.take(B)
    moved = record("b", 2, address="b2:7000", role=Role.ACTIVE)
    known, b2 = bench.take(moved, appeared=False)
    assert b2 is not b
    b.says()
    assert not known.health.has_handshake
    b2.says()
    assert known.health.has_handshake


def test_a_stopped_node_asks_no_peer() -> None:
    bench = Bench()
    known, b = bench.take(B)
    bench.handshakes.stop()
    b.is_silent()
    bench.clock.advance(10)
    assert bench.handshakes.ensure_handshake(known).called
    assert len(b.asked) == 1
    assert bench.clock.getDelayedCalls() == []


def test_a_peers_layout_is_learnt_before_the_peer_is_settled() -> None:
    bench = Bench()
    known, b = bench.take(B)
    b.says(layout=7)
    assert (bench.learnt, known.health.has_handshake) == ([("b", 7)], True)


def test_the_first_running_node_by_name_bootstraps_the_cluster() -> None:
    """Its layout has all running nodes, with the zones and weights that they announce."""
    bench = Bench()
    assert bench.peers.founders(ME) == [ME]
    _, z = bench.take(record("z", zone="z9", weight=0.5))
    assert bench.peers.founders(ME) == [], "z may have a layout"
    z.says()
    assert bench.peers.founders(ME) == [ME, RingMember("z", "z9", 0.5)]
    _, dead = bench.take(record("a", liveness=Liveness.DEAD))
    assert not dead.asked
    assert len(bench.peers.founders(ME)) == 2, "a dead node is left out"


@pytest.mark.parametrize(
    ("name", "more"),
    [
        ("b", {}),
        ("z", {"layout": 1}),
        ("z", {"actor": ""}),
        ("z", {"cluster_name": "other"}),
    ],
)
def test_a_node_bootstraps_no_cluster_if_another_node_prevents_it(
    name: str, more: dict[str, Any]
) -> None:
    """The other node comes first by name, has a layout, has no actor yet, or belongs to another
    cluster."""
    bench = Bench()
    _, other = bench.take(record(name))
    other.says(**more)
    assert bench.peers.founders(ME) == []


def test_a_node_bootstraps_no_cluster_beside_one_whose_members_are_down() -> None:
    """It may have lost its disk, and the others may only be slow."""
    bench = Bench()
    bench.take(record("z", layout=1))
    bench.take(record("z", layout=1, liveness=Liveness.DEAD))
    assert bench.peers.absent_cluster() == ["z"]
    assert bench.peers.founders(ME) == []


def test_the_number_of_parallel_handshakes_is_limited() -> None:
    """A new node has to ask all members of a large cluster, and each handshake takes a
    connection."""
    bench = Bench()
    talks = [bench.take(record(f"m{i}"))[1] for i in range(CONCURRENCY + 2)]
    assert [len(talk.asked) for talk in talks] == [1] * CONCURRENCY + [0, 0]
    talks[7].says()
    talks[3].is_silent()
    assert [len(talk.asked) for talk in talks] == [1] * (CONCURRENCY + 2)
    assert bench.settled == ["m7"]


def test_a_peer_that_waits_for_its_handshake_is_asked_once() -> None:
    bench = Bench()
    talks = [bench.take(record(f"m{i}")) for i in range(CONCURRENCY + 1)]
    late, peer = talks[-1]
    told: list[bool] = []
    for _ in range(3):
        bench.handshakes.ensure_handshake(late).addCallback(lambda _: told.append(True))
    talks[0][1].says()
    assert len(peer.asked) == 1
    assert told == []
    peer.says()
    assert told == [True] * 3
    assert len(peer.asked) == 1


def test_a_peer_that_waits_for_its_handshake_is_not_asked_after_a_stop() -> None:
    bench = Bench()
    talks = [bench.take(record(f"m{i}"))[1] for i in range(CONCURRENCY + 1)]
    bench.handshakes.stop()
    talks[0].says()
    assert talks[-1].asked == []


def test_a_member_reports_its_release_disk_and_traffic_while_it_is_up() -> None:
    """An older release reports none of them."""
    bench = Bench()
    known, b = bench.take(B)
    b.says()
    told = bench.status()
    assert (told.version, told.started, told.disk, told.traffic) == (None, None, None, None)
    bench.handshakes.ensure_handshake(known)
    facts = {"disk": DiskSpace(100, 40), "traffic": TrafficReport(2.5, 0.1, 3), "started": 7.5}
    b.says(version="1.2", **facts)
    told = bench.status()
    assert told.version == "1.2"
    assert {name: getattr(told, name) for name in facts} == facts
    bench.handshakes.update_member(B.with_liveness(Liveness.DEAD), appeared=False)
    told = bench.status()
    assert (told.version, told.started, told.disk, told.traffic) == (None, None, None, None)


def test_the_clock_of_a_peer_does_not_seem_to_stop_while_its_handshakes_do_not_end() -> None:
    """Its disk may hang with the bucket states that it was sent."""
    bench = Bench(ONE)
    known, b = bench.take(B)
    b.says(time=1000.0)
    bench.clock.advance(80)
    b.buckets, b.answer = table(), lambda op: peer_messages.ChunksReply(())
    bench.handshakes.ensure_handshake(known)
    b.says(time=1080.0)
    assert known.clock_offset(1080.0, 80.0) == 0


def test_a_peer_gets_only_the_bucket_states_that_it_lacks() -> None:
    bench = Bench(ONE, TWO)
    _, b = bench.take(B)
    b.buckets = table(TWO, THREE)
    b.says()
    assert [op.buckets for op in b.called if isinstance(op, peer_messages.BucketMerge)] == [(ONE,)]
