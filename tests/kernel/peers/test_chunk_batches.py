"""Chunks for one peer share a request, and each has an outcome of its own."""

import sys
from typing import Any

import pytest
from twisted.internet.defer import Deferred, succeed
from twisted.internet.error import ConnectionDone, ConnectionLost
from twisted.internet.task import Clock as PlainClock
from twisted.web.http_headers import Headers

from dynamo.errors import Corrupt, PeerProtocolError, PeerUnreachable, StorageFull
from dynamo.http.site import site
from dynamo.kernel.peers.chunk_queue import BATCH_BYTES
from dynamo.kernel.peers.peer_agent import PeerResponse
from dynamo.kernel.wire.chunk_batches import (
    CHUNK_BYTES_MAX,
    CHUNKS_MAX,
    ListedChunk,
    encode_batch_header,
)
from dynamo.kernel.wire.request_signing import Signer
from dynamo.runtime.memory_budget import MemoryBudget
from tests.support.http import Client, Clock, logged_errors
from tests.support.messages import Loner, dial, peer_api

__all__ = ["logged_errors"]

MIB = 1 << 20


class Peer:
    """The routes of a peer on a disk that the test plays. It also stands in for treq."""

    def __init__(self, secrets: tuple[str, ...] = (), memory: int = 64 * MIB) -> None:
        self.written: list[tuple[bytes, int, bytes]] = []
        self.paths: list[str] = []
        self.slow: list[Deferred[Any]] | None = None
        """If this is a list, the disk answers when the test fires its Deferreds."""
        self.resets = 0
        self.reset_error: type[Exception] = ConnectionLost
        clock = Clock()
        self.budget = MemoryBudget(clock, memory)
        app = peer_api(self, Signer(secrets)).app
        self.site = site(
            app, reactor=clock, wall_clock=float, body_limit=1 << 26, budget=self.budget
        )

    async def write_chunk(self, digest: bytes, data: bytes, upload: bytes) -> None:
        if error := {b"full": StorageFull(), b"wrong": Corrupt("wrong")}.get(digest):
            raise error
        self.written.append((digest, len(data), upload))
        await self.read_chunk()

    def read_chunk(self, *_: object) -> Deferred[Any]:
        if self.slow is None:
            return succeed(b"")
        self.slow.append(Deferred())
        return self.slow[-1]

    def request(self, method: str, url: Any, data: Any, **given: Any) -> Deferred[Any]:
        self.paths.append("/" + url.to_text().split("/", 3)[3])
        if self.resets:
            self.resets -= 1
            raise self.reset_error
        body = data if isinstance(data, bytes) else b"".join(data.pieces)
        fields = (given["headers"] or Headers()).getAllRawHeaders()
        headers = {name.decode(): values[0] for name, values in fields}
        answer = Client(self.site).ask(method, self.paths[-1], body, headers)
        return succeed(PeerResponse(answer.status, Headers(), answer.body))

    def send(self, *chunks: tuple[bytes, int], secrets: Any = (), me: Any = None) -> list[Any]:
        """Write chunks of these names and sizes in one turn. Return the type of each error."""
        clock, outcomes = PlainClock(), list[Any]()
        far = dial("n2:1", 0, me, http=self, reactor=clock, signer=Signer(secrets), timeout=1.0)
        for digest, size in chunks:
            written = far.write_chunk(digest, bytes(size), b"u" + digest)
            written.addCallbacks(outcomes.append, lambda failure: outcomes.append(failure.type))
        clock.advance(0)
        return outcomes


def test_each_chunk_of_a_request_has_its_own_outcome() -> None:
    peer = Peer()
    outcomes = peer.send((b"a", 1), (b"full", 5), (b"b", MIB), (b"wrong", 9), (b"c", 200_000))
    assert outcomes == [None, StorageFull, None, PeerProtocolError, None]
    assert peer.written == [(b"a", 1, b"ua"), (b"b", MIB, b"ub"), (b"c", 200_000, b"uc")]
    assert (peer.paths, peer.budget.used) == (["/peer/chunks"], 0)


@pytest.mark.parametrize(("count", "size"), [(CHUNKS_MAX, 10), (BATCH_BYTES // MIB, MIB)])
def test_a_request_has_a_limit(count: int, size: int) -> None:
    peer = Peer()
    assert peer.send(*[(b"a", size)] * (count + 1)) == [None] * (count + 1)
    assert len(peer.paths) == 2


@pytest.mark.parametrize(("resets", "outcome"), [(1, None), (2, PeerUnreachable)])
@pytest.mark.parametrize("error", [ConnectionLost, ConnectionDone])
def test_chunks_are_sent_once_more_after_a_reset_or_close(resets, outcome, error) -> None:
    peer = Peer()
    peer.resets = resets
    peer.reset_error = error
    assert peer.send((b"a", 1), (b"b", 1)) == [outcome] * 2


def test_the_error_of_a_lost_request_does_not_keep_its_chunk() -> None:
    peer, clock, chunk = Peer(), PlainClock(), bytes(1000)
    peer.resets, errors, alone = 2, list[BaseException](), sys.getrefcount(chunk)
    far = dial("n2:1", 0, http=peer, reactor=clock, signer=Signer(()), timeout=1.0)

    async def copy(data: bytes) -> None:
        await far.write_chunk(b"a", data)

    async def transfer() -> None:
        with peer.budget.hold(len(chunk)):
            await copy(chunk)

    Deferred.fromCoroutine(transfer()).addErrback(lambda failure: errors.append(failure.value))
    clock.advance(0)
    assert isinstance(errors[0], PeerUnreachable)
    left = sys.getrefcount(chunk)
    assert left == alone


def test_no_chunk_is_sent_to_a_refused_member(monkeypatch) -> None:
    peer, me = Peer(), Loner()
    monkeypatch.setattr(me.protocol, "is_refused", lambda name: True)
    for secrets in ((), ("secret",)):
        assert peer.send((b"a", 1), (b"b", 1), secrets=secrets, me=me) == [PeerUnreachable] * 2
    assert peer.paths == []


def test_with_a_secret_and_without_tls_each_chunk_is_signed() -> None:
    peer = Peer(("secret",))
    assert peer.send((b"a", 1), (b"b", 1)) == [PeerProtocolError] * 2
    assert peer.written == []
    assert peer.send((b"a", 1), (b"b", 1), secrets=("secret",)) == [None] * 2


@pytest.mark.parametrize(
    "body",
    [
        b"",
        b"\xff\xff\xff\xffjunk",
        encode_batch_header([ListedChunk(b"a", b"", 2)]) + b"x",
        encode_batch_header([ListedChunk(b"a", b"", 2)]) + b"xyz",
        encode_batch_header([ListedChunk(b"a", b"", 2), ListedChunk(b"b", b"", -1)]) + b"x",
        encode_batch_header([ListedChunk(b"a", b"", CHUNK_BYTES_MAX + 1)]),
        encode_batch_header([ListedChunk(b"a", b"", 0)] * (CHUNKS_MAX + 1)),
    ],
    ids=range(7),
)
def test_a_body_that_does_not_fit_its_list_is_rejected(body: bytes) -> None:
    peer = Peer()
    assert Client(peer.site).ask("POST", "/peer/chunks", body).status == 400
    assert peer.written == []


def test_a_request_that_is_larger_than_the_memory_is_read_as_the_disk_takes_it() -> None:
    peer = Peer(memory=3 * MIB)
    peer.slow, client = [], Client(peer.site)
    body = encode_batch_header([ListedChunk(b"a", b"", MIB)] * 4) + bytes(4 * MIB)
    left = b"POST /peer/chunks HTTP/1.1\r\nHost: n\r\nContent-Length: %d\r\n\r\n" % len(body) + body
    while left:
        if client.wire.paused:
            assert MIB < peer.budget.used <= peer.budget.limit
            peer.slow.pop(0).callback(None)
        else:
            client.send(left[:65536])
            left = left[65536:]
    assert len(peer.slow) <= 2
    assert client.responses() == []
    for write in peer.slow:
        write.callback(None)
    assert ([each.status for each in client.responses()], peer.budget.used) == ([200], 0)


def test_reads_of_chunks_wait_for_memory() -> None:
    peer = Peer(memory=16 * MIB)  # Each read reserves the size of the largest chunk.
    peer.slow, clients = [], [Client(peer.site) for _ in range(10)]
    for client in clients:
        client.send(b"GET /peer/chunks/00 HTTP/1.1\r\nHost: n\r\n\r\n")
    assert len(peer.slow) == 3
    for read in peer.slow:  # The list grows, because each read makes room for another.
        read.callback(b"chunk")
    assert [client.responses()[0].body for client in clients] == [b"chunk"] * 10
