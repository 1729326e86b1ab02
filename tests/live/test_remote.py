"""Tests of replicas on other nodes: the real client with the real peer API, over loopback."""

from collections.abc import AsyncIterator
from typing import Any

import pytest
import pytest_twisted
from twisted.internet import reactor as _reactor
from twisted.internet.defer import CancelledError, Deferred, DeferredList
from twisted.internet.protocol import Factory, Protocol

from dynamo.errors import (
    Corrupt,
    MissingChunks,
    NotReady,
    PeerProtocolError,
    PeerRefused,
    PeerUnreachable,
    StorageFull,
)
from dynamo.http.site import site
from dynamo.kernel.model.bucket import Bucket, BucketProperties
from dynamo.kernel.model.hybrid_clock import HybridClock
from dynamo.kernel.model.record import Record, make_draft
from dynamo.kernel.peers import peer_agent
from dynamo.kernel.peers.api import BATCH_BYTES_MAX
from dynamo.kernel.peers.remote import RemoteReplica
from dynamo.kernel.peers.treq_client import peer_client
from dynamo.kernel.replica.headroom import HeadroomGuard
from dynamo.kernel.replica.incoming_backlog import IncomingBacklog
from dynamo.kernel.replica.local import LocalReplica
from dynamo.kernel.replica.new_owners import RereplicationTracker
from dynamo.kernel.replica.read_dependencies import ReadDependencies
from dynamo.kernel.replica.tree_responder import MerkleTreeResponder
from dynamo.kernel.replica.write_barrier import LayoutWriteBarrier
from dynamo.kernel.ring.recovery import MerkleComparisonHistory, PartitionPullTracker
from dynamo.kernel.storage.bucket_table import BucketTable
from dynamo.kernel.storage.disk.chunks import digest_of
from dynamo.kernel.storage.disk.group_commit import GroupCommitter
from dynamo.kernel.storage.disk.health import DiskHealthTracker
from dynamo.kernel.storage.state.dot_reservations import DotReserver
from dynamo.kernel.storage.state.node_state import NodeState
from dynamo.kernel.wire import peer_messages
from dynamo.kernel.wire.node_info import NodeInfo
from dynamo.kernel.wire.request_signing import Signer
from dynamo.runtime.worker_threads import run_inline
from tests.support.cluster_node import NoGossip
from tests.support.disk import BUCKET_ID, Disk, draft, record
from tests.support.messages import Loner, dial, peer_api
from tests.support.processes import ASK_S

pytestmark = [pytest.mark.live, pytest.mark.long]
reactor: Any = _reactor
NOW = 1_700_000_000.0
HELLO = NodeInfo("n2", "c", 64, "z", 1.0, "a", "c", "n2", "boot", True, {}, {}, "", 0, 0)


class View:
    """The parts of the member list that a local replica uses."""

    name = "n2"
    second_ring = None

    def hint_holders(self) -> tuple[str, ...]:
        return ("n9",)

    def may_be_read_early(self) -> bool:
        return False

    def downtime_s(self, name: str) -> float:
        return 0.0


class Babble(Protocol):
    """A server that sends the same answer to everything, or none."""

    says: bytes | None = None

    def dataReceived(self, data: bytes) -> None:
        if self.says is not None and self.transport is not None:
            self.transport.write(self.says)
            self.transport.loseConnection()


class Pair:
    """A replica on `disk`, and clients that reach it over the network.

    `heard` collects what they report about the peer.
    """

    def __init__(self) -> None:
        self.disk = Disk()
        buckets = BucketTable(self.disk.engine, GroupCommitter(self.disk.engine, run_inline))
        view: Any = View()
        records, merkle_index = self.disk.records, self.disk.records.merkle_index
        node_state = NodeState(self.disk.engine, records.committer)
        node_state.actor = "n2"
        new_owners = RereplicationTracker(view, buckets, merkle_index, MerkleComparisonHistory())
        waits = ReadDependencies(
            view, merkle_index, node_state, PartitionPullTracker("n2"), new_owners
        )
        exchanges, earlier = new_owners.exchanges, LayoutWriteBarrier(view, records, reactor)
        self.local = LocalReplica(
            "n2",
            records,
            buckets,
            read_dependencies=waits,
            tree_responder=MerkleTreeResponder(
                records,
                merkle_index,
                buckets,
                lambda: NOW,
                waits,
                lambda: 1.0,
                exchanges,
                earlier,
                IncomingBacklog(NoGossip(), reactor),
                HeadroomGuard(records, DiskHealthTracker(reactor.seconds), waits, reactor),
            ),
            reserver=DotReserver(records, lambda: "n2"),
            hybrid=HybridClock(),
            clock=reactor,
        )
        self.heard: list[bool] = []
        self.states: list[bytes] = []
        self.ports: list[Any] = []
        self.http, self.agent = peer_client(reactor)

    def serve(self, signer: Signer, wall: float = NOW) -> str:
        me: Any = Loner()
        me.handle_hello, me.handle_exchange = lambda requester: HELLO, self._state
        face = peer_api(self.local, signer, wall, me)
        limit = 64 * 1024 * 1024
        return self.listen(
            site(face.app, reactor=reactor, wall_clock=lambda: wall, body_limit=limit)
        )

    def _state(self, state: bytes) -> bytes:
        self.states.append(state)
        return state[::-1]

    def listen(self, factory: Any) -> str:
        port = reactor.listenTCP(0, factory, interface="127.0.0.1")
        self.ports.append(port)
        return f"127.0.0.1:{port.getHost().port}"

    def say(self, what: bytes | None) -> str:
        made = type("Says", (Babble,), {"says": what})
        return self.listen(Factory.forProtocol(made))

    def far(
        self, address: str, signer: Signer | None = None, timeout: float = ASK_S
    ) -> RemoteReplica:
        me, signer = Loner(outcomes=self.heard), signer or Signer([])
        return dial(
            address, NOW, me, http=self.http, reactor=reactor, signer=signer, timeout=timeout
        )


@pytest_twisted.async_yield_fixture
async def pair() -> AsyncIterator[Pair]:
    made = Pair()
    yield made
    made.agent.close()
    for port in made.ports:
        await port.stopListening()


@pytest_twisted.ensureDeferred
async def test_a_rejected_operation_does_not_affect_the_others_of_its_batch(pair: Pair) -> None:
    """Its record is larger than a request may be."""
    far = pair.far(pair.serve(Signer([])))
    body = bytes(BATCH_BYTES_MAX)
    large = Record().put(make_draft(write=b"w", size=1, etag="", body=body), actor="a", stamp=1)
    records = [record(str(i)) for i in range(5)]
    ops = [peer_messages.Merge(BUCKET_ID, b"%d" % i, made) for i, made in enumerate(records)]
    ops.insert(2, peer_messages.Merge(BUCKET_ID, b"large", large))
    replies = await far.send_batch(1, ops)  # The queue would not guarantee one batch.
    refused = [reply for reply in replies if isinstance(reply, peer_messages.ErrorReply)]
    assert [reply.code for reply in refused] == [PeerRefused.code]
    assert replies.index(refused[0]) == 2
    assert all(pair.disk.read(b"%d" % i).has_history() for i in range(5))
    outcomes: Any = await DeferredList([far.call(op) for op in ops], consumeErrors=True)
    assert [ok for ok, _ in outcomes] == [True, True, False, True, True, True]
    assert outcomes[2][1].check(PeerRefused)


@pytest.mark.parametrize("secrets", [[], ["a"], ["b", "a"]])
@pytest_twisted.ensureDeferred
async def test_operations_give_the_same_result_over_the_network(
    pair: Pair, secrets: list[str]
) -> None:
    """With and without a secret."""
    far = pair.far(pair.serve(Signer(["a"] if secrets else [])), Signer(secrets[::-1]))
    bucket = Bucket("é/ x", 1, False, 1, 1, BucketProperties(n=2))
    made = record("1")
    merge = await far.call(peer_messages.Merge(BUCKET_ID, b"k\xff", made))
    assert merge == peer_messages.MergeReply(dict(made.context))
    held = await far.call(peer_messages.Merge(BUCKET_ID, b"k\xff", record("2", "b"), hint_for="n3"))
    assert held == peer_messages.MergeReply({"b": 1})
    both = pair.disk.read(b"k\xff")
    assert len(both.versions) == 2
    read = await far.call(peer_messages.Read(BUCKET_ID, b"k\xff", True))
    assert read == peer_messages.ReadReply(both, ("n9",))
    scan = await far.call(peer_messages.Scan(BUCKET_ID, b"", b"k", 10))
    assert scan == peer_messages.ScanReply((), True, ("n9",), rows=((b"k\xff", both.strip()),))
    inspect = await far.call(peer_messages.Inspect(BUCKET_ID, b"k\xff"))
    assert inspect == peer_messages.InspectReply(made.strip(), record("2", "b").strip(), ("n3",))
    told = await far.call(peer_messages.BucketMerge((bucket,)))
    assert told == await far.call(peer_messages.BucketRead(bucket.name))
    assert await far.call(peer_messages.BucketList("")) == peer_messages.BucketsReply((bucket,))
    assert await far.hello(5.0) == HELLO
    assert await far.exchange_state(b"abc", 5.0) == b"cba"
    assert set(pair.heard) == {True}


@pytest_twisted.ensureDeferred
async def test_chunks_are_verified_when_they_are_sent_and_received(pair: Pair) -> None:
    """Missing chunks, corrupt chunks and a full disk each give their own error."""
    far = pair.far(pair.serve(Signer(["a"])), Signer(["a"]))
    body = bytes(range(256)) * 4096
    digest = digest_of(body)
    assert await far.call(peer_messages.ChunksMissing((digest,))) == peer_messages.ChunksReply(
        (digest,)
    )
    with pytest.raises(MissingChunks):
        await far.read_chunk(digest)
    await far.write_chunk(digest, body)
    assert await far.read_chunk(digest) == body
    assert await far.call(peer_messages.ChunksMissing((digest,))) == peer_messages.ChunksReply(())
    pair.disk.chunks.stored[digest] = b"damaged"
    with pytest.raises(Corrupt):
        await far.read_chunk(digest)
    with pytest.raises(PeerProtocolError):
        await far.write_chunk(digest_of(b"other"), b"not it")
    await far.call(peer_messages.ChunksDiscard((digest,)))
    assert pair.disk.chunks.stored == {}
    pair.disk.chunks.bytes_max = 10
    with pytest.raises(StorageFull):
        await far.write_chunk(digest, body)


@pytest_twisted.ensureDeferred
async def test_a_read_does_not_wait_for_a_question_about_chunks(pair: Pair) -> None:
    """The answer to such a question waits for a commit, or for many if the file is large."""
    far = pair.far(pair.serve(Signer([])))
    waiting = Deferred[Any]()
    pair.disk.records.committer.between_commits = lambda call: waiting
    asked = far.call(peer_messages.ChunksMissing((b"d" * 32,), b"upload"))
    read = far.call(peer_messages.Read(BUCKET_ID, b"k", True))
    reply = await read.addTimeout(ASK_S, reactor)
    assert isinstance(reply, peer_messages.ReadReply)
    assert not asked.called
    waiting.callback(peer_messages.ChunksReply(()))
    await asked


@pytest_twisted.ensureDeferred
async def test_an_operation_that_fails_does_not_affect_the_others_of_its_batch(pair: Pair) -> None:
    """This holds for a batch of merges, and for one with other operations among them."""
    far = pair.far(pair.serve(Signer([])))
    lacking = record("lacking", "a", 1, b"absent".ljust(32))
    for extra in ([], [peer_messages.ChunksDiscard(())]):
        calls = [
            far.call(peer_messages.Merge(BUCKET_ID, b"%d" % i, lacking if i == 2 else record("x")))
            for i in range(5)
        ]
        calls += [far.call(op) for op in extra]
        outcomes: Any = await DeferredList(calls, consumeErrors=True)
        assert [ok for ok, _ in outcomes] == [True, True, False, True, True, *(True for _ in extra)]
        assert isinstance(outcomes[2][1].value, MissingChunks)
        assert outcomes[2][1].value.digests == (b"absent".ljust(32),)
    with pytest.raises(NotReady):
        await far.call(peer_messages.BucketClaim("b", 1, "n1/1"))


@pytest_twisted.ensureDeferred
async def test_merges_in_one_batch_give_the_same_result_as_one_by_one(pair: Pair) -> None:
    """This includes several merges of one key, a full disk, and chunks to delete."""
    far = pair.far(pair.serve(Signer([])))
    chunk = pair.disk.chunk(b"c")
    pair.disk.put(b"k", draft("old", b"", chunk), actor="a")
    known = pair.disk.read(b"k")
    newer = known.put(draft("new"), actor="b", stamp=5)
    records = [newer, record("2", "c"), record("3", "d")]
    calls = [far.call(peer_messages.Merge(BUCKET_ID, b"k", r)) for r in records]
    await DeferredList(calls)
    expected = known
    for one in records:
        expected = expected.merge(one)
    assert pair.disk.read(b"k") == expected
    assert pair.disk.chunks.stored == {}
    pair.disk.engine.bytes_max = 0
    gone = expected.put(None, actor="a", stamp=9)
    big = record("big" * 100, "z")
    calls = [
        far.call(peer_messages.Merge(BUCKET_ID, key, r)) for key, r in ((b"k", gone), (b"l", big))
    ]
    outcomes: Any = await DeferredList(calls, consumeErrors=True)
    assert [ok for ok, _ in outcomes] == [True, False]
    assert isinstance(outcomes[1][1].value, StorageFull)
    assert pair.disk.read(b"k") == gone


@pytest.mark.parametrize("signer", [Signer([]), Signer(["b"])])
@pytest_twisted.ensureDeferred
async def test_a_peer_with_another_secret_is_rejected_and_changes_nothing(
    pair: Pair, signer: Signer
) -> None:
    """The error names the secret."""
    far = pair.far(pair.serve(Signer(["a"])), signer)
    digest = digest_of(b"x")
    for ask in (
        lambda: far.call(peer_messages.Merge(BUCKET_ID, b"k", record("1"))),
        lambda: far.write_chunk(digest, b"x"),
        lambda: far.read_chunk(digest),
    ):
        with pytest.raises(PeerProtocolError, match="secret"):
            await ask()
    with pytest.raises(PeerProtocolError, match="secret"):
        await far.hello(5.0)
    with pytest.raises(PeerProtocolError, match="secret"):
        await far.exchange_state(b"x", 5.0)
    assert (pair.disk.read(b"k").versions, pair.disk.chunks.stored, pair.states) == ((), {}, [])


@pytest.mark.parametrize("off", [-86400.0, 86400.0])
@pytest_twisted.ensureDeferred
async def test_a_request_with_a_wrong_time_is_signed_again_with_the_peers_time(
    pair: Pair, off: float
) -> None:
    """A signature is only valid near the time in it."""
    far = pair.far(pair.serve(Signer(["a"]), NOW + off), Signer(["a"]))
    for _ in range(2):
        await far.call(peer_messages.Merge(BUCKET_ID, b"k", record("1")))
    assert pair.disk.read(b"k").has_history()


@pytest_twisted.ensureDeferred
async def test_after_a_refused_connection_the_request_was_certainly_not_sent(pair: Pair) -> None:
    """`sent` is False, so the write can safely go to another node."""
    address = pair.say(None)
    await pair.ports.pop().stopListening()
    with pytest.raises(PeerUnreachable) as caught:
        await pair.far(address).call(peer_messages.BucketRead("b"))
    assert caught.value.sent is False
    assert pair.heard == [False]


@pytest.mark.parametrize(
    ("says", "attempts"),
    [
        (None, 1),
        (b"", 2),
        (b"noise\r\n\r\n", 1),
        (b"HTTP/1.1 200 OK\r\nContent-Length: 10\r\n\r\nshort", 2),
        (b"HTTP/1.1 200 OK\r\nContent-Length: x\r\n\r\n", 1),
    ],
)
@pytest_twisted.ensureDeferred
async def test_a_peer_that_gives_no_complete_response_is_unreachable(
    pair: Pair, says: bytes | None, attempts: int
) -> None:
    """The error comes within the timeout. After a closed connection, the request is sent once more.

    The peer may have executed the request, so `sent` is True.
    """
    far = pair.far(pair.say(says), timeout=2.5)
    with pytest.raises(PeerUnreachable) as caught:
        await far.call(peer_messages.BucketRead("b"))
    assert caught.value.sent is True
    assert pair.heard == [False] * attempts
    if says is None:
        assert "did not respond within 2.5 s" in caught.value.detail


@pytest.mark.parametrize(
    "says",
    [
        b"HTTP/1.1 200 OK\r\nContent-Length: 5\r\n\r\nnoise",
        b"HTTP/1.1 500 No\r\nContent-Length: 0\r\n\r\n",
        b"HTTP/1.1 302 There\r\nLocation: http://127.0.0.1:1/\r\nContent-Length: 0\r\n\r\n",
        b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\n\x01\x90",
        b"HTTP/1.1 401 No\r\nContent-Length: 0\r\n\r\n",
    ],
)
@pytest_twisted.ensureDeferred
async def test_a_response_that_makes_no_sense_is_an_error_of_the_peer(
    pair: Pair, says: bytes
) -> None:
    """Examples are other status codes, redirects, and too few replies."""
    with pytest.raises(PeerProtocolError):
        await pair.far(pair.say(says)).call(peer_messages.BucketRead("b"))
    with pytest.raises(PeerProtocolError):
        await pair.far(pair.say(says)).hello(5.0)


@pytest_twisted.ensureDeferred
async def test_a_response_that_is_too_long_is_cut_off(
    pair: Pair, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Otherwise a peer could fill this node's memory."""
    monkeypatch.setattr(peer_agent, "RESPONSE_BYTES_MAX", 1000)
    far = pair.far(pair.say(b"HTTP/1.1 200 OK\r\n\r\n" + bytes(100_000)))
    with pytest.raises((PeerProtocolError, PeerUnreachable)):
        await far.call(peer_messages.BucketRead("b"))


@pytest_twisted.ensureDeferred
async def test_a_request_can_be_cancelled_immediately(pair: Pair) -> None:
    """This says nothing about the health of the peer."""
    waiting = pair.far(pair.say(None)).read_chunk(b"d" * 32)
    reactor.callLater(0.05, waiting.cancel)
    with pytest.raises(
        (PeerUnreachable, CancelledError), match="did not answer before the request was cancelled"
    ):
        await waiting
    assert pair.heard == []
