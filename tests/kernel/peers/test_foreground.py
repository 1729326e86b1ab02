"""The time that clients wait for small object requests, up to the first byte of the
answer, is measured."""

from typing import Any

import pytest
from twisted.internet.defer import Deferred
from twisted.internet.task import Clock

from dynamo.http.channel import BUFFERED_BODY_MAX
from dynamo.http.site import site
from dynamo.kernel.wire import peer_messages
from dynamo.kernel.wire.batches import encode_batch
from tests.support.http import Client, multipart, request_bytes
from tests.support.messages import peer_api
from tests.support.rest import Calls, RestCluster

K = "/v1/buckets/b/objects/k"
LARGE = b"x" * (BUFFERED_BODY_MAX + 1)
BUCKET, NAME = ("bucket", b"b", None), ("name", b"k", None)


class Watch:
    """A client of the public APIs, and the waits that were reported, as (now, seconds)."""

    def __init__(self, calls: Calls) -> None:
        self.clock, self.cluster, self._calls = Clock(), RestCluster(), calls
        self.cluster.file("k", b"small")
        self.told: list[tuple[float, float]] = []
        told = lambda *wait: self.told.append(wait)  # noqa: E731
        self.client = self.cluster.connect(reactor=self.clock, foreground=told)

    def held(self, request: bytes, seconds: float) -> None:
        """Send a request for which the coordinator takes this many seconds."""
        with self._calls.held():
            self.client.send(request)
            self.clock.advance(seconds)
        self.cluster.work()


@pytest.fixture
def watch(monkeypatch: pytest.MonkeyPatch) -> Watch:
    return Watch(Calls(monkeypatch))


def posted(path: str, *fields: tuple[str, bytes, str | None]) -> bytes:
    body, kind = multipart(*fields)
    return request_bytes("POST", path, body, {"Content-Type": kind})


@pytest.mark.parametrize(
    "request_",
    [
        request_bytes("GET", K),
        request_bytes("HEAD", K),
        request_bytes("GET", K + "?version=n1.1"),
        request_bytes("GET", "/v1/buckets/b/objects/none"),
        request_bytes("PUT", K, b"x" * BUFFERED_BODY_MAX),
        request_bytes("DELETE", K),
        request_bytes("GET", "/file/b/k"),
        posted("/read/file/", BUCKET, NAME),
        posted("/create/file/", BUCKET, ("name", b"new", None), ("file", b"x", "f")),
        posted("/update/file/", BUCKET, NAME, ("file", b"x", "f")),
        posted("/delete/file/", BUCKET, NAME),
    ],
)
def test_requests_for_objects_are_measured(watch: Watch, request_: bytes) -> None:
    """Each is reported once, with the time that the coordinator took."""
    watch.clock.advance(50)
    watch.held(request_, 0.25)
    assert watch.told == [(50.25, 0.25)]


@pytest.mark.parametrize(
    "request_",
    [
        request_bytes("PUT", "/v1/buckets/new"),
        request_bytes("GET", "/v1/buckets"),
        request_bytes("GET", "/v1/buckets/b/objects"),
        request_bytes("GET", "/v1/buckets/b/objects/"),
        request_bytes("PUT", K, LARGE),
        request_bytes("PUT", K + "?w=0", b"x"),
        request_bytes("GET", K + "?none=1"),
        posted("/create/bucket/", NAME),
        posted("/update/file/", BUCKET, NAME, ("file", LARGE, "f")),
        posted("/status/"),
        request_bytes("GET", "/nowhere"),
    ],
)
def test_other_requests_are_not_measured(watch: Watch, request_: bytes) -> None:
    """Listings, large bodies and requests that never reach the replicas say nothing about
    their load."""
    watch.held(request_, 0.25)
    assert len(watch.client.responses()) == 1
    assert watch.told == []


def test_the_speed_of_the_client_does_not_count(watch: Watch) -> None:
    """One client sends a small body slowly, and one hardly reads a large file."""
    data = request_bytes("PUT", K, b"0123456789")
    watch.client.send(data[:-5])
    watch.clock.advance(3)
    watch.client.send(data[-5:])
    assert watch.told == [(3.0, 0.0)]

    watch.cluster.file("large", LARGE * 10)
    watch.client.wire.always_full = True
    watch.client.send(request_bytes("GET", "/v1/buckets/b/objects/large"))
    assert watch.told == [(3.0, 0.0), (3.0, 0.0)], "the wait is reported at the first byte"


class SlowReplica:
    """A replica that answers a batch when the test says so."""

    def __init__(self) -> None:
        self.held: Deferred[list[Any]] = Deferred()

    def handle_batch(self, ops: list[Any]) -> Deferred[list[Any]]:
        return self.held


READ = peer_messages.Read(b"incarnat", b"k", True)
REPAIR = peer_messages.Read(b"incarnat", b"k", True, is_background=True)
SCAN = peer_messages.Scan(b"incarnat", b"", b"", 10)


@pytest.mark.parametrize(
    ("ops", "counts"),
    [
        ([READ], True),
        ([READ] * 3, True),
        ([SCAN], False),
        ([READ, SCAN], False),
        ([REPAIR], False),
        ([REPAIR, READ], True),
    ],
)
def test_a_batch_from_a_peer_is_measured_if_a_client_waits_for_it(
    ops: list[Any], counts: bool
) -> None:
    """A batch that also has slower kinds of operations in it is not."""
    local: Any = SlowReplica()
    told: list[tuple[float, float]] = []
    clock = Clock()
    face = peer_api(local)
    faces = site(
        face.app,
        reactor=clock,
        wall_clock=lambda: 0.0,
        body_limit=1 << 20,
        foreground=lambda *wait: told.append(wait),
    )
    client = Client(faces)
    client.send(request_bytes("POST", "/peer/ops", encode_batch(ops)))
    clock.advance(0.5)
    local.held.callback([])
    assert client.responses()[0].status == 200
    assert told == ([(0.5, 0.5)] if counts else [])
