"""With a secret, a node reads no large request of a client that is not a member."""

from typing import Any, cast

import pytest
from twisted.internet.defer import Deferred

from dynamo.http.site import site
from dynamo.kernel.wire.request_signing import ANNOUNCED, ANNOUNCED_FROM, HEADER, TIME, Signer
from dynamo.runtime.memory_budget import MemoryBudget
from tests.support.http import Client, Clock, logged_errors
from tests.support.messages import peer_api

__all__ = ["logged_errors"]

NOW = 1000.0
MEMBER, STRANGER = Signer(["secret"]), Signer(["guess"])
CHUNK = b"x" * 500_000
PATH = b"/peer/chunks/" + b"0" * 64


class Local:
    """A replica that notes the chunks that reach it."""

    def __init__(self) -> None:
        self.written: list[bytes] = []

    async def write_chunk(self, digest: bytes, data: bytes, upload: bytes) -> None:
        self.written.append(data)


@pytest.fixture
def local() -> Local:
    return Local()


@pytest.fixture
def client(local: Any) -> Client:
    face = peer_api(local, MEMBER, NOW)
    return Client(site(face.app, reactor=Clock(), wall_clock=lambda: NOW, body_limit=1 << 26))


def head(signer: Signer, *, length: int = len(CHUNK), said: int | None = None) -> bytes:
    """Return the head of a PUT of a chunk, with both signatures. `said` is the length that is
    signed."""
    announced = signer.sign_length(NOW, b"PUT", PATH, length if said is None else said)
    return b"PUT %s HTTP/1.1\r\nHost: n1\r\nContent-Length: %d\r\n%s: %s\r\n%s: %s\r\n\r\n" % (
        PATH,
        length,
        ANNOUNCED,
        announced,
        HEADER,
        signer.sign(NOW, b"PUT", PATH, CHUNK),
    )


def test_a_members_request_is_read_to_the_end(client: Client, local: Local) -> None:
    client.send(head(MEMBER) + CHUNK)
    assert [answer.status for answer in client.responses()] == [200]
    assert local.written == [CHUNK]


def test_chunks_waiting_for_the_disk_apply_backpressure() -> None:
    writes: list[Deferred[None]] = []

    class SlowDisk:
        def write_chunk(self, digest: bytes, data: bytes, upload: bytes) -> Deferred[None]:
            writes.append(Deferred())
            return writes[-1]

    clock, local = Clock(), cast(Any, SlowDisk())
    budget = MemoryBudget(clock, 8 * len(CHUNK))
    app = peer_api(local, MEMBER, NOW).app
    port = site(app, reactor=clock, wall_clock=lambda: NOW, body_limit=1 << 26, budget=budget)
    clients = [Client(port) for _ in range(10)]
    for client in clients:
        client.send(head(MEMBER))
        client.send(CHUNK)
    assert len(writes) < 6
    assert len(writes) * len(CHUNK) <= budget.used <= budget.limit
    for write in writes:  # The list grows, because each write makes room for another.
        write.callback(None)
    assert (len(writes), budget.used) == (10, 0)


@pytest.mark.parametrize(
    "sent",
    [
        head(STRANGER),
        head(MEMBER, said=10),
        b"PUT %s HTTP/1.1\r\nHost: n1\r\nContent-Length: 500000\r\n\r\n" % PATH,
        b"PUT %s HTTP/1.1\r\nHost: n1\r\nTransfer-Encoding: chunked\r\n\r\n" % PATH,
        b"POST /peer/ops HTTP/1.1\r\nHost: n1\r\nContent-Length: 500000\r\n\r\n",
        b"POST /peer/state HTTP/1.1\r\nHost: n1\r\nContent-Length: 500000\r\n\r\n",
    ],
)
def test_unauthenticated_request_is_rejected_before_its_body_arrives(
    client: Client, local: Local, sent: bytes
) -> None:
    """The answer tells the node's time, in case the client is a member with a wrong clock."""
    client.send(sent)
    [answer] = client.responses()
    assert (answer.status, answer.headers["connection"]) == (401, "close")
    assert answer.headers[TIME.decode().lower()] == "1000.000"
    assert answer.headers["www-authenticate"]
    assert local.written == []


def test_a_copied_signature_does_not_admit_other_bytes(client: Client, local: Local) -> None:
    """A client that repeats a member's headers with another body is refused once the body has
    arrived."""
    client.send(head(MEMBER) + b"y" * len(CHUNK))
    assert [answer.status for answer in client.responses()] == [401]
    assert local.written == []


def test_requests_that_fit_into_the_buffer_need_no_signed_length() -> None:
    """A second signature would cost each of them time, and the buffer of a connection is small."""
    from dynamo.http.channel import BUFFERED_BODY_MAX

    assert ANNOUNCED_FROM == BUFFERED_BODY_MAX
