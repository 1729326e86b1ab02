"""S3 operations during which something else happens: time passes, or an upload ends."""

from __future__ import annotations

from typing import Any
from xml.etree import ElementTree

import pytest
from twisted.internet.defer import Deferred, succeed
from twisted.internet.task import Clock

from dynamo.errors import QuorumNotMet
from dynamo.features.s3.s3_api import S3Api
from dynamo.features.s3.slow_answers import BEAT_S, answer_in_time
from dynamo.features.s3.store import S3Store
from dynamo.features.s3.xml import answer_error, xml_answer
from dynamo.http.errors import Answer
from dynamo.http.request import Request
from dynamo.http.site import ApiRoutes, site
from dynamo.kernel.model.formats.upload_names import list_key, marker, parts_prefix
from tests.support.fake_coordinator import FakeCoordinator
from tests.support.http import Client, logged_errors, request_bytes
from tests.support.s3 import BUCKET

__all__ = ["logged_errors"]

ID = "0123456789abcdef"
PART = f"{parts_prefix('k', ID)}00001"


class Slow:
    """An API whose only operation waits for `outcome`."""

    app = ApiRoutes()

    def __init__(self) -> None:
        self.outcome = Deferred[Answer]()

    @app.route("/")
    async def serve(self, request: Request) -> Answer | None:
        return await answer_in_time(request, self.outcome, lambda e: answer_error(e, "/", "id"))


@pytest.mark.parametrize("fails", [False, True])
def test_a_slow_answer_keeps_its_connection_alive(fails: bool) -> None:
    slow, clock = Slow(), Clock()
    client = Client(site(slow.app, reactor=clock, wall_clock=float, body_limit=0))
    client.send(request_bytes("GET", "/"))
    clock.advance(BEAT_S - 1)
    assert client.wire.value() == b""
    clock.pump([1, BEAT_S, BEAT_S])
    head, _, body = client.wire.value().partition(b"\r\n\r\n")
    assert head.startswith(b"HTTP/1.1 200 ")
    assert body.endswith(b"?>\n\r\n" + b"1\r\n \r\n" * 2), "blanks follow the first line"
    if fails:
        slow.outcome.errback(QuorumNotMet("write", 1, 2))
    else:
        slow.outcome.callback(xml_answer("Done", ()))
    body = unchunked(client.wire.value().partition(b"\r\n\r\n")[2])
    found = ElementTree.fromstring(body)
    assert found.findtext("Code") == ("SlowDown" if fails else None)
    assert found.tag.endswith("Error" if fails else "Done")
    client.send(request_bytes("GET", "/absent"))
    assert b" 404 " in client.wire.value(), "the connection can be used again"


def unchunked(data: bytes) -> bytes:
    """Return the content of a complete body in chunked coding."""
    whole = b""
    while True:
        size, _, data = data.partition(b"\r\n")
        if not int(size, 16):
            assert data == b"\r\n"
            return whole
        whole, data = whole + data[: int(size, 16)], data[int(size, 16) + 2 :]


def test_a_client_that_leaves_is_no_error() -> None:
    """The fixture `logged_errors` would find one in the log."""
    fake = FakeCoordinator()
    fake.file(fake.bucket(BUCKET).name, "k", b"x")
    api, clock = S3Api(S3Store(fake, str, {}, float), None, frozenset(), str), Clock()
    whole = site(api.app, reactor=clock, wall_clock=float, body_limit=1 << 24)
    copy = {"x-amz-copy-source": f"{BUCKET}/k"}
    for cancelled, (method, headers) in enumerate((("GET", {}), ("PUT", copy)), 1):
        client, fake.hold = Client(whole), Deferred()
        client.send(request_bytes(method, f"/{BUCKET}/k", b"", headers))
        clock.advance(BEAT_S)
        client.vanish()
        assert fake.cancelled == cancelled


class SlowCoordinator(FakeCoordinator):
    """A coordinator that answers some requests late, when `answer` fires."""

    def __init__(self) -> None:
        super().__init__()
        self.answer: Deferred[None] = succeed(None)


class EndingUpload(SlowCoordinator):
    """A coordinator where an upload ends while a client stores a part of it."""

    async def put(self, bucket: str, key: str, *args: Any, **options: Any) -> Any:
        written = await super().put(bucket, key, *args, **options)
        if key == PART:
            await self.delete(bucket, marker("k", ID), options=options["options"])
        await self.answer
        return written


class LatePart(SlowCoordinator):
    """A coordinator where a part and the list of parts arrive right before their upload is
    deleted."""

    async def delete(self, bucket: str, key: str, **options: Any) -> Any:
        if key == marker("k", ID):
            self.file(bucket, PART, b"late")
            self.file(bucket, list_key("k", ID), b"late")
            await self.answer
        return await super().delete(bucket, key, **options)


def client_of_upload(fake: FakeCoordinator) -> Client:
    """Return a client of a node that has begun an upload."""
    fake.bucket(BUCKET)
    fake.file(BUCKET, marker("k", ID), b"")
    api = S3Api(S3Store(fake, str, {}, float), None, frozenset(), str)
    return Client(site(api.app, reactor=Clock(), wall_clock=float, body_limit=1 << 24))


def test_no_part_stays_behind_an_upload_that_ends() -> None:
    for fake, method, query, status in (
        (EndingUpload(), "PUT", "partNumber=1&", 404),
        (LatePart(), "DELETE", "", 204),
    ):
        client = client_of_upload(fake)
        assert client.ask(method, f"/{BUCKET}/k?{query}uploadId={ID}", b"part").status == status
        assert fake.content(BUCKET, PART) == []
        assert fake.content(BUCKET, list_key("k", ID)) == []


@pytest.mark.parametrize(
    ("fake", "method", "query"),
    [(EndingUpload(), "PUT", "partNumber=1&"), (LatePart(), "DELETE", "")],
    ids=["storing", "aborting"],
)
def test_no_part_stays_behind_a_client_that_leaves(
    fake: SlowCoordinator, method: str, query: str
) -> None:
    """Nobody else would find the part of an upload that was aborted meanwhile."""
    client, fake.answer = client_of_upload(fake), Deferred()
    client.send(request_bytes(method, f"/{BUCKET}/k?{query}uploadId={ID}", b"part"))
    client.vanish()
    assert fake.content(BUCKET, PART) != []
    fake.answer.callback(None)
    assert fake.content(BUCKET, PART) == []
