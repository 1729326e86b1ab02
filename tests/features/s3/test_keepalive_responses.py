"""S3 operations during which something else happens: time passes, or an upload ends."""

from collections.abc import Callable
from typing import Any
from xml.etree import ElementTree

import pytest
from twisted.internet.defer import Deferred, succeed
from twisted.internet.task import Clock

from dynamo.errors import QuorumNotMet
from dynamo.features.s3.api import EARLY_RESPONSE, KEEPALIVE_S
from dynamo.features.s3.error_responses import xml_error_response
from dynamo.features.s3.xml import xml_response
from dynamo.http.errors import HttpResponse
from dynamo.http.keepalive_responses import respond_with_keepalive
from dynamo.http.request import Request
from dynamo.http.routes import ApiRoutes
from dynamo.http.site import site
from dynamo.kernel.coordinator.coordinator import Coordinator
from dynamo.kernel.coordinator.requests import PutRequest, Upload
from dynamo.kernel.model.formats.upload_names import marker_key, parts_prefix, receipts_key
from tests.support.cluster import Body
from tests.support.http import Client, logged_errors, request_bytes
from tests.support.rest import Calls
from tests.support.s3 import BUCKET, S3Cluster

__all__ = ["logged_errors"]


class Slow:
    """An API whose only operation waits for `outcome`."""

    app = ApiRoutes()

    def __init__(self) -> None:
        self.outcome = Deferred[HttpResponse]()

    @app.route("/")
    async def serve(self, request: Request) -> HttpResponse | None:
        return await respond_with_keepalive(
            request,
            self.outcome,
            lambda e: xml_error_response(e, "/", "id"),
            EARLY_RESPONSE,
            KEEPALIVE_S,
        )


@pytest.mark.parametrize("fails", [False, True])
@pytest.mark.long
def test_a_slow_response_keeps_its_connection_alive(fails: bool) -> None:
    slow, clock = Slow(), Clock()
    client = Client(site(slow.app, reactor=clock, wall_clock=float, body_limit=0))
    client.send(request_bytes("GET", "/"))
    clock.advance(KEEPALIVE_S - 1)
    assert client.wire.value() == b""
    clock.pump([1, KEEPALIVE_S, KEEPALIVE_S])
    head, _, body = client.wire.value().partition(b"\r\n\r\n")
    assert head.startswith(b"HTTP/1.1 200 ")
    assert body.endswith(b"?>\n\r\n" + b"1\r\n \r\n" * 2), "blanks follow the first line"
    if fails:
        slow.outcome.errback(QuorumNotMet("write", 1, 2))
    else:
        slow.outcome.callback(xml_response("Done", ()))
    body = unchunked(client.wire.value().partition(b"\r\n\r\n")[2])
    found = ElementTree.fromstring(body)
    assert found.findtext("Code") == ("SlowDown" if fails else None)
    assert found.tag.endswith("Error" if fails else "Done")
    client.send(request_bytes("GET", "/absent"))
    assert b" 404 " in client.wire.value(), "the connection can be used again"


def test_under_http_1_0_a_slow_response_is_padded_so_that_a_crash_shows() -> None:
    slow, clock = Slow(), Clock()
    client = Client(site(slow.app, reactor=clock, wall_clock=float, body_limit=0))
    client.send(request_bytes("GET", "/").replace(b"HTTP/1.1", b"HTTP/1.0"))
    clock.pump([KEEPALIVE_S] * 3)
    assert client.wire.value().endswith(b"\r\n\r\n" + EARLY_RESPONSE.body + b"  ")
    slow.outcome.callback(xml_response("Done", ()))
    head, _, body = client.wire.value().partition(b"\r\n\r\n")
    assert {b"Content-Length: %d" % len(body), b"X-Accel-Buffering: no"} <= set(head.splitlines())
    assert ElementTree.fromstring(body).tag.endswith("Done")


def unchunked(data: bytes) -> bytes:
    """Return the content of a complete body in chunked coding."""
    whole = b""
    while True:
        size, _, data = data.partition(b"\r\n")
        if not int(size, 16):
            assert data == b"\r\n"
            return whole
        whole, data = whole + data[: int(size, 16)], data[int(size, 16) + 2 :]


@pytest.fixture
def s3() -> S3Cluster:
    s3 = S3Cluster(1, advertise={"names": ["node"]})
    s3.make_bucket()
    return s3


def test_client_disconnect_logs_no_error(s3: S3Cluster, monkeypatch: pytest.MonkeyPatch) -> None:
    """The fixture `logged_errors` would find one in the log."""
    s3.put("k")
    calls, copy = Calls(monkeypatch), {"x-amz-copy-source": f"{BUCKET}/k"}
    for cancelled, (method, headers) in enumerate((("GET", {}), ("PUT", copy)), 1):
        with calls.held():
            client = s3.connect()
            client.send(request_bytes(method, f"/{BUCKET}/k", b"", headers))
            s3.cluster.pass_time(KEEPALIVE_S)
            client.vanish()
        assert calls.cancelled == cancelled


class Race:
    """An upload that ends just while a part of it arrives. The node goes on when `answer` fires."""

    def __init__(self, s3: S3Cluster, monkeypatch: pytest.MonkeyPatch) -> None:
        self.id, self.answer = s3.begin("k").id, succeed(None)
        self.part, self.list = f"{parts_prefix('k', self.id)}00001", receipts_key("k", self.id)
        self._node, self._monkeypatch = s3.cluster.nodes["n1"], monkeypatch

    def while_storing(self) -> bytes:
        """Return a request for a part, behind whose write the upload ends."""
        put = Coordinator.put

        async def put_and_end(node: Coordinator, request: PutRequest):
            written = await put(node, request)
            if request.key == self.part:
                await node.delete(
                    request.bucket_name, marker_key("k", self.id), options=request.options
                )
            await self.answer
            return written

        self._monkeypatch.setattr(Coordinator, "put", put_and_end)
        return request_bytes("PUT", f"/{BUCKET}/k?partNumber=1&uploadId={self.id}", b"part")

    def while_aborting(self) -> bytes:
        """Return a request to abort, right before which a part and the list of parts arrive."""
        delete = Coordinator.delete

        async def store_and_delete(node: Coordinator, bucket: str, key: str, **more: Any):
            if key == marker_key("k", self.id):
                for late in (self.part, self.list):
                    await node.put(
                        PutRequest(bucket, late, Upload(body=Body(b"x")), options=more["options"])
                    )
                await self.answer
            return await delete(node, bucket, key, **more)

        self._monkeypatch.setattr(Coordinator, "delete", store_and_delete)
        return request_bytes("DELETE", f"/{BUCKET}/k?uploadId={self.id}", b"")

    def is_stored(self, key: str) -> bool:
        return bool(self._node.held(key, BUCKET).siblings())


@pytest.mark.parametrize(("how", "status"), [(Race.while_storing, 404), (Race.while_aborting, 204)])
def test_finished_upload_leaves_no_orphaned_part(
    s3: S3Cluster, monkeypatch: pytest.MonkeyPatch, how: Callable[[Race], bytes], status: int
) -> None:
    race = Race(s3, monkeypatch)
    assert s3.send(how(race)).status == status
    assert not race.is_stored(race.part)
    assert not race.is_stored(race.list)


@pytest.mark.parametrize("how", [Race.while_storing, Race.while_aborting])
def test_client_disconnect_leaves_no_orphaned_part(
    s3: S3Cluster, monkeypatch: pytest.MonkeyPatch, how: Callable[[Race], bytes]
) -> None:
    """Nobody else would find the part of an upload that was aborted meanwhile."""
    race, client = Race(s3, monkeypatch), s3.connect()
    race.answer = Deferred()
    client.send(how(race))
    client.vanish()
    assert race.is_stored(race.part)
    race.answer.callback(None)
    s3.cluster.pass_time(0.2)
    assert not race.is_stored(race.part)
