"""The parts of a node that are fuzzed.

Each has a corpus, and raises `AssertionError` if an input does harm.
"""

import zlib
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from random import Random
from typing import Any, Protocol

import msgspec
from twisted.logger import LogEvent, LogLevel

from dynamo.http.site import site
from dynamo.kernel.gossip.datagram_codec import (
    CLUSTER_BYTES,
    CRC_BYTES,
    VERSION,
    BadDatagram,
    GossipCodec,
)
from dynamo.kernel.gossip.swim.member import Update
from dynamo.kernel.gossip.swim.messages import Ack, GossipMessage, Message, Nack, Ping, PingRequest
from dynamo.kernel.model.record import EMPTY
from dynamo.kernel.wire import peer_messages, tree_messages
from dynamo.kernel.wire.batches import encode_batch
from dynamo.kernel.wire.message import PeerRequest
from tests.fuzz.changes import change, cut
from tests.support.cluster import TestCluster
from tests.support.http import Client, Clock
from tests.support.logs import hearing
from tests.support.messages import peer_api
from tests.support.rest import RestCluster
from tests.support.swim_machine import Bed, origin, record, sent

CORPUS = Path(__file__).parent / "corpus"
BODY_MAX = 1 << 20
SILENCE_S = 100.0
OF = b"incarnat"
OPS: list[PeerRequest] = [
    peer_messages.Read(OF, b"k", True),
    peer_messages.Merge(OF, b"k", EMPTY, False, "n2"),
    peer_messages.Reserve(OF, b"k", b"write", {"n1": 3}),
    peer_messages.Scan(OF, b"", b"a", 10),
    peer_messages.BucketRead("photos"),
    peer_messages.BucketList(""),
    peer_messages.BucketClaim("photos", 1, "n2/1"),
    peer_messages.BucketSizes(),
    peer_messages.ChunksMissing((b"d" * 32,)),
    peer_messages.ChunksDiscard((b"d" * 32,)),
    peer_messages.Inspect(OF, b"k"),
    tree_messages.TreeRoots("n2", 64, 3, (0, 1), (b"r" * 8, b"s" * 8)),
    tree_messages.TreeLevel(3, 1, 0, (0,)),
    tree_messages.TreeKeys(3, 1, (0, 5), b""),
    tree_messages.Pull(((OF, b"k"),)),
]


class Target(Protocol):
    """A part of a node that takes bytes from strangers."""

    inputs: list[bytes]

    def feed(self, rng: Random, data: bytes) -> None:
        """Take one input. Raise `AssertionError` if it does harm."""


@contextmanager
def noting_mistakes() -> Iterator[list[Any]]:
    """Collect what is logged at level error or above. No input may cause such a line."""
    seen: list[Any] = []

    def look(event: LogEvent) -> None:
        if event["log_level"] >= LogLevel.error:
            seen.append(event.get("log_failure") or event.get("log_format"))

    with hearing(look):
        yield seen


def converse(
    client: Client, pass_time: Callable[[float], object], rng: Random, data: bytes
) -> list[int]:
    """Send bytes, cut at random, and check that the connection ends cleanly. Return statuses."""
    faces = client.channel.site
    with noting_mistakes() as mistakes:
        for piece in cut(rng, data):
            if piece and not client.closed:
                client.send(piece)
        if rng.randrange(2):
            client.half_close()
        pass_time(SILENCE_S)
        client.expects(data)
        statuses = [answer.status for answer in client.responses()]
        client.vanish()
        pass_time(SILENCE_S)
    assert not mistakes, mistakes
    assert 500 not in statuses, statuses
    assert faces.budget.used == 0, f"{faces.budget.used} bytes are counted for nobody"
    assert not faces.connections.open, "a connection is left over"
    return statuses


class Clients:
    """The HTTP parser, the forms and both APIs for clients."""

    def __init__(self) -> None:
        self.inputs = [path.read_bytes() for path in sorted(CORPUS.glob("*.http"))]
        self._cluster: RestCluster | None = None

    def feed(self, rng: Random, data: bytes) -> None:
        if self._cluster is None:
            self._cluster = RestCluster()
            self._cluster.add_bucket("photos")
        clock = Clock()
        client = self._cluster.connect(reactor=clock, body_limit=BODY_MAX)
        if any(status < 300 for status in converse(client, clock.advance, rng, data)):
            self._cluster = None  # Each input finds an empty bucket, so that it can be repeated.


class Members:
    """Batches of peer operations, sent to a node that keeps its data in memory."""

    def __init__(self) -> None:
        self.inputs = [encode_batch([op]) for op in OPS] + [encode_batch(OPS)]
        self._cluster = TestCluster(1)
        local = self._cluster.nodes["n1"].local
        self._face = peer_api(local)

    def feed(self, rng: Random, data: bytes) -> None:
        clock = self._cluster.clock
        head = b"POST /peer/ops HTTP/1.1\r\nHost: n1\r\nContent-Length: %d\r\n\r\n" % len(data)
        faces = site(self._face.app, reactor=clock, wall_clock=lambda: 0.0, body_limit=BODY_MAX)
        converse(Client(faces), self._cluster.pass_time, rng, head + data)


class Datagrams:
    """Gossip with a correct checksum, close to what a member with a bug could send."""

    def __init__(self) -> None:
        of = origin(record("b", 3))
        news = tuple(Update(record(f"m{number}")) for number in range(5))
        known: list[Message] = [
            Ping(of, 1, "c", 5),
            PingRequest(of, 7, "c", 5, "c:7000", 400, news),
            Ack(of, 0, news),
            Nack(of, 7),
            GossipMessage(of, news),
        ]
        self.inputs = [msgspec.msgpack.encode(message) for message in known]
        self._codec = GossipCodec("test", (), lambda: b"n" * 12)
        self._cluster = self._codec.encode(known[0])[1 + CRC_BYTES :][:CLUSTER_BYTES]
        self._bed = Bed().know(record("b"), record("c"))

    def feed(self, rng: Random, data: bytes) -> None:
        inner = self._cluster + data
        checked = bytes([VERSION]) + zlib.crc32(inner).to_bytes(CRC_BYTES) + inner
        try:
            message = self._codec.decode(checked)
        except BadDatagram:
            return
        for _, answer in sent(self._bed.receive(message)):
            self._codec.encode(answer)
        self._bed.now += 0.001


TARGETS: dict[str, type[Target]] = {
    "clients": Clients,
    "members": Members,
    "datagrams": Datagrams,
}


def make_input(rng: Random, inputs: Sequence[bytes]) -> bytes:
    """Return one or two inputs of a corpus, changed at random."""
    data = change(rng, rng.choice(inputs), inputs)
    if rng.randrange(4) == 0:
        data += change(rng, rng.choice(inputs), inputs)
    return data
