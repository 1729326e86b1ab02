"""Nodes whose wall clocks differ: signed requests between them, and the time for access."""

from typing import Any

import attrs
import pytest
from twisted.internet.defer import Deferred, succeed
from twisted.internet.task import Clock
from twisted.python.failure import Failure
from twisted.web.client import ResponseDone
from twisted.web.http_headers import Headers

from dynamo.errors import PeerProtocolError
from dynamo.kernel.membership.cluster_clock import compute_clock_correction
from dynamo.kernel.peers.remote import RemoteReplica
from dynamo.kernel.wire.request_signing import FRESH_S, HEADER, TIME, Signer
from tests.support.messages import dial

NOW = 1_800_000_000.0
HOUR_S = 3600.0


@attrs.define
class Answered:
    """The parts of a response that treq reads."""

    code: int
    headers: Headers
    length: int = 5

    def deliverBody(self, protocol: Any) -> None:
        protocol.dataReceived(b"chunk")
        protocol.connectionLost(Failure(ResponseDone()))


@attrs.define
class SignedPeer:
    """A peer that checks signatures by its own clock. It is used in place of treq's client."""

    signer: Signer
    now: float
    tells_time: bool = True
    refused: int = 0

    def request(self, method: str, url: Any, **given: Any) -> Deferred[Answered]:
        path = b"/" + url.to_text().encode().split(b"/", 3)[3]
        signature = given["headers"].getRawHeaders(HEADER)[0]
        body = given["data"] or b""
        if self.signer.verify(self.now, signature, method.encode(), path, body):
            return succeed(Answered(206 if b"?range=" in path else 200, Headers()))
        self.refused += 1
        told = {TIME: [b"%.3f" % self.now]} if self.tells_time else {}
        return succeed(Answered(401, Headers(told)))


def replica(peer: SignedPeer, secret: str = "s", now: float = NOW) -> RemoteReplica:
    return dial(
        "127.0.0.1:1", now, http=peer, reactor=Clock(), signer=Signer([secret]), timeout=1.0
    )


@pytest.mark.parametrize("off", [-3600.0, 3600.0, 10 * 365 * 86400.0])
def test_a_wrong_clock_costs_one_extra_request(off: float) -> None:
    """The peer refuses the first request and tells its time. From then on, requests are signed with
    that time."""
    peer = SignedPeer(Signer(["s"]), NOW + off)
    asker = replica(peer)
    results: list[bytes] = []
    for _ in range(3):
        asker.read_chunk(b"d").addCallback(results.append)
    assert (results, peer.refused) == ([b"chunk"] * 3, 1)


def test_a_small_difference_of_clocks_costs_nothing() -> None:
    peer = SignedPeer(Signer(["s"]), NOW + FRESH_S - 1)
    results: list[bytes] = []
    replica(peer).read_chunk(b"d").addCallback(results.append)
    assert (results, peer.refused) == ([b"chunk"], 0)


@pytest.mark.parametrize("tells_time", [True, False])
def test_a_request_signed_with_another_secret_fails(tells_time: bool) -> None:
    """If the peer tells its time, the request is tried once more, and no further."""
    peer = SignedPeer(Signer(["other"]), NOW, tells_time)
    failures: list[Failure] = []
    replica(peer).read_chunk(b"d").addErrback(failures.append)
    assert failures[0].check(PeerProtocolError)
    assert peer.refused == 1 + tells_time


@pytest.mark.parametrize(
    ("others", "correction"),
    [
        ([], 0.0),
        ([HOUR_S], 0.0),
        ([HOUR_S, HOUR_S + 2], HOUR_S),
        ([-HOUR_S, -HOUR_S - 2], -HOUR_S),
        ([HOUR_S, -HOUR_S], 0.0),
        ([HOUR_S, 0.5, -0.5], 0.0),
        ([0.9, 0.9], 0.0),
        ([HOUR_S, HOUR_S, 0.0], 0.0),
        ([HOUR_S, HOUR_S, 9e9, 0.0], HOUR_S),
    ],
)
def test_a_clock_is_corrected_only_if_a_majority_of_members_agree(
    others: list[float], correction: float
) -> None:
    assert compute_clock_correction(others) == correction


def test_a_range_is_signed() -> None:
    results: list[bytes] = []
    replica(SignedPeer(Signer(["s"]), NOW)).read_chunk(b"d", 1, 6).addCallback(results.append)
    assert results == [b"chunk"]
