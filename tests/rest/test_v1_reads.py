"""Tests of reads through the objects API: versions, conditions, ranges and broken streams."""

from collections.abc import AsyncIterator
from typing import Any
from unittest.mock import ANY

import pytest
from blake3 import blake3
from twisted.internet.defer import Deferred

from dynamo.http.request import SEND_BYTES
from dynamo.kernel.coordinator.bodies.uploads import CHUNK_BYTES
from dynamo.kernel.coordinator.coordinator import Coordinator
from dynamo.rest import object_response
from tests.rest.conftest import three_nodes
from tests.rest.test_v1 import LARGE, B, K, siblings
from tests.support.cluster import body_of
from tests.support.http import Client, problem, read_responses, request_bytes
from tests.support.rest import Calls, RestCluster

# Versions.


@three_nodes
def test_a_read_of_siblings_answers_with_the_list_of_them(
    client: Client, cluster: RestCluster
) -> None:
    siblings(cluster)

    response = client.ask("GET", K)

    assert response.status == 409
    told = response.json()
    assert told["context"] == response.headers["x-dynamo-context"]
    assert told["versions"] == [
        {
            "id": "n2~2.1",
            "node": "n2",
            "modified": ANY,
            "size": 5,
            "etag": blake3(b"three").hexdigest(),
            "clock": {"n2~2": 1},
        },
        {
            "id": "n1.1",
            "node": "n1",
            "modified": ANY,
            "size": 3,
            "etag": blake3(b"one").hexdigest(),
            "clock": {"n1": 1},
        },
    ]
    assert all(each["modified"].startswith("2023-11-14T22:13:20.") for each in told["versions"])
    assert client.ask("HEAD", K).status == 409
    assert client.ask("GET", K + "?version=n1.1").body == b"one"
    assert client.ask("GET", K + "?version=n2~2.1").body == b"three"
    assert problem(client.ask("GET", K + "?version=n9.9")) == (404, "no_such_version")


@three_nodes
def test_a_write_with_a_context_replaces_only_the_siblings_it_covers(
    client: Client, cluster: RestCluster
) -> None:
    siblings(cluster)
    context = client.ask("GET", K).headers["x-dynamo-context"]
    cluster.file("k", b"unseen", at="n3")

    assert client.ask("PUT", K, b"merged", {"X-Dynamo-Context": context}).status == 200

    assert sorted(cluster.content("k")) == [b"merged", b"unseen"]


@three_nodes
def test_a_delete_with_a_context_deletes_only_the_siblings_it_covers(
    client: Client, cluster: RestCluster
) -> None:
    siblings(cluster)
    context = client.ask("GET", K).headers["x-dynamo-context"]
    cluster.file("k", b"unseen", at="n3")
    assert client.ask("DELETE", K, None, {"X-Dynamo-Context": context}).status == 204
    assert cluster.content("k") == [b"unseen"]


@three_nodes
def test_a_write_without_a_context_replaces_all_siblings(
    client: Client, cluster: RestCluster
) -> None:
    siblings(cluster)
    assert client.ask("PUT", K, b"all").status == 200
    assert cluster.content("k") == [b"all"]


@three_nodes
def test_a_write_with_the_context_of_a_missing_object_replaces_nothing(
    client: Client, cluster: RestCluster
) -> None:
    context = client.ask("GET", K).headers["x-dynamo-context"]
    cluster.file("k", b"meanwhile", at="n2")
    assert client.ask("PUT", K, b"mine", {"X-Dynamo-Context": context}).status == 200
    assert len(cluster.content("k")) == 2


@pytest.mark.parametrize("token", ["", "x", "!!", "é", "A" * 20_000])
def test_a_malformed_context_is_rejected(client: Client, cluster: RestCluster, token: str) -> None:
    cluster.file("k", b"x")
    for method in ("PUT", "DELETE"):
        response = client.ask(method, K, b"", {"X-Dynamo-Context": token})
        assert problem(response) == (400, "bad_context")
    assert cluster.content("k") == [b"x"]


def test_a_context_of_another_object_is_rejected(client: Client, cluster: RestCluster) -> None:
    cluster.file("k", b"x")
    cluster.file("other", b"x")
    context = client.ask("GET", B + "/objects/other").headers["x-dynamo-context"]
    response = client.ask("PUT", K, b"", {"X-Dynamo-Context": context})
    assert problem(response) == (400, "bad_context")


# Conditions and ranges.


@pytest.mark.parametrize(
    "header", ["If-Match", "If-None-Match", "If-Modified-Since", "If-Unmodified-Since"]
)
@pytest.mark.parametrize("method", ["PUT", "DELETE"])
@pytest.mark.parametrize("path", [K, B])
def test_a_condition_that_the_bucket_cannot_honour_is_rejected(
    client: Client, cluster: RestCluster, path: str, method: str, header: str
) -> None:
    """If it were ignored, the client would lose data that it meant to keep."""
    cluster.file("k", b"x")
    response = client.ask(method, path, b"", {header: "*"})
    assert problem(response) == (501, "not_implemented")
    assert cluster.content("k") == [b"x"]


@pytest.mark.parametrize(
    ("headers", "status", "body"),
    [
        ({"If-None-Match": "ETAG"}, 304, b""),
        ({"If-None-Match": "*"}, 304, b""),
        ({"If-None-Match": '"x"'}, 200, b"0123456789"),
        ({"If-Match": "ETAG"}, 200, b"0123456789"),
        ({"If-Match": '"x"'}, 412, None),
        ({"If-Modified-Since": "Tue, 14 Nov 2023 22:13:20 GMT"}, 304, b""),
        ({"If-Unmodified-Since": "Tue, 14 Nov 2023 22:13:19 GMT"}, 412, None),
        ({"Range": "bytes=3-"}, 206, b"3456789"),
        ({"Range": "bytes=3-4", "If-Range": "ETAG"}, 206, b"34"),
        ({"Range": "bytes=3-4", "If-Range": "Tue, 14 Nov 2023 22:13:20 GMT"}, 200, b"0123456789"),
        ({"Range": "bytes=0-1,3-4"}, 200, b"0123456789"),
        ({"Range": "lines=1-2"}, 200, b"0123456789"),
        ({"Range": "bytes=99-"}, 416, None),
        ({"Range": "bytes=3-4", "If-None-Match": "ETAG"}, 304, b""),
    ],
)
@pytest.mark.parametrize("inline", [True, False])
def test_a_read_can_have_conditions_and_a_range(
    client: Client,
    cluster: RestCluster,
    headers: dict[str, str],
    status: int,
    body: bytes | None,
    inline: bool,
) -> None:
    etag = f'"{cluster.file("k", b"0123456789", in_chunks=not inline).etag}"'
    sent = {name: value.replace("ETAG", etag) for name, value in headers.items()}

    response = client.ask("GET", K, None, sent)

    assert response.status == status
    if body is not None:
        assert response.body == body
        assert response.headers["etag"] == etag
    if status == 206:
        first = b"0123456789".index(body or b"")
        told = f"bytes {first}-{first + len(body or b'') - 1}/10"
        assert response.headers["content-range"] == told
    if status == 416:
        assert response.headers["content-range"] == "bytes */10"


def test_an_empty_object_has_no_range(client: Client, cluster: RestCluster) -> None:
    cluster.file("k", b"")
    assert client.ask("GET", K, None, {"Range": "bytes=0-"}).status == 416
    assert client.ask("GET", K).body == b""


# Streams that fail, and clients that disconnect.


def test_a_stream_that_fails_before_its_first_byte_answers_with_an_error(
    client: Client, cluster: RestCluster
) -> None:
    cluster.file("k", LARGE)
    cluster.nodes["n1"].chunks.stored.clear()
    assert problem(client.ask("GET", K)) == (500, "missing_chunks")
    assert not client.wire.aborted


def test_a_stream_can_be_closed_while_it_waits_for_a_piece() -> None:
    """Python closes it in this way when the process ends. The stream must not await anything
    then."""

    async def pieces() -> AsyncIterator[bytes]:
        await Deferred()
        yield b""

    nobody: Any = None
    stream = object_response.stream_body(nobody, 200, [], pieces(), 10)
    stream.send(None)
    stream.close()


def replace_after_each_read(
    cluster: RestCluster, monkeypatch: pytest.MonkeyPatch, bodies: list[bytes]
) -> None:
    """Let another client store the next of these bodies whenever a read has found the file."""
    get = Coordinator.get

    async def get_and_replace(*args: Any, **more: Any) -> Any:
        found = await get(*args, **more)
        if bodies:
            await cluster.put_later("n1", "k", bodies.pop(0))
            for digest in found.record.siblings()[0].chunks:
                cluster.nodes["n1"].chunks.stored.pop(digest, None)  # The node takes its time.
        return found

    monkeypatch.setattr(Coordinator, "get", get_and_replace)


def test_a_read_answers_with_the_new_version_if_the_object_is_replaced_meanwhile(
    client: Client, cluster: RestCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The chunks of the old version are deleted, so the read starts again."""
    cluster.file("k", LARGE)
    replace_after_each_read(cluster, monkeypatch, [LARGE[::-1], b"new" * 100_000])
    answer = client.ask("GET", K)
    assert (answer.status, answer.body) == (200, b"new" * 100_000)


def test_a_read_fails_after_some_attempts_if_chunks_are_missing(
    client: Client, cluster: RestCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    cluster.file("k", LARGE)
    left = [bytes([number]) + LARGE for number in range(10)]
    replace_after_each_read(cluster, monkeypatch, left)
    assert problem(client.ask("GET", K)) == (500, "missing_chunks")
    assert len(left) == 7


def test_a_stream_that_fails_after_its_first_byte_breaks_the_connection(
    client: Client, cluster: RestCluster, calls: Calls
) -> None:
    cluster.file("k", body_of(8 * CHUNK_BYTES))
    (version,) = cluster.live("n1", "k")
    cluster.nodes["n1"].rot(version.chunks[-1])
    client.send(request_bytes("GET", K))
    assert client.wire.value().startswith(b"HTTP/1.1 200 OK")
    for _ in version.chunks:  # A long download takes turns.
        client.channel.site.reactor.advance(0)
        cluster.work()
    assert read_responses(client.wire.value()) == []
    assert client.wire.aborted
    assert calls.streams_closed == 1


@pytest.mark.parametrize("size", [200_000, 300_000])
def test_a_stream_of_the_wrong_length_breaks_the_connection(
    client: Client, cluster: RestCluster, monkeypatch: pytest.MonkeyPatch, size: int
) -> None:
    async def stream(*_: object) -> AsyncIterator[bytes]:
        yield bytes(100_000)
        yield bytes(size - 100_000)

    cluster.file("k", LARGE)
    monkeypatch.setattr(Coordinator, "stream", stream)
    client.send(request_bytes("GET", K))
    assert client.wire.aborted


def test_a_stream_ends_when_its_client_disconnects(
    client: Client, cluster: RestCluster, calls: Calls
) -> None:
    cluster.file("k", LARGE * 8)
    client.wire.always_full = True
    client.send(request_bytes("GET", K))
    assert len(client.wire.value()) < 2 * SEND_BYTES
    client.vanish()
    assert calls.streams_closed == 1


@three_nodes
def test_a_read_is_cancelled_when_its_client_disconnects(
    client: Client, cluster: RestCluster, calls: Calls
) -> None:
    cluster.link("n1", "n2").hang = True
    client.send(request_bytes("GET", K))
    client.vanish()
    assert calls.cancelled == 1


def test_an_incomplete_body_stores_nothing(client: Client, cluster: RestCluster) -> None:
    client.send(request_bytes("PUT", K, LARGE)[:-1])
    client.half_close()
    assert problem(client.responses()[0]) == (400, "incomplete_body")
    assert cluster.content("k") == []


def test_an_upload_is_paused_while_the_coordinator_is_busy(
    client: Client, cluster: RestCluster, calls: Calls
) -> None:
    data = request_bytes("PUT", K, LARGE * 8)
    with calls.held():
        at = client.send_until_paused(data, 30_000)
    assert at < 400_000
    client.send_pieces(data[at:], 30_000)
    assert client.responses()[0].status == 200
    assert cluster.content("k") == [LARGE * 8]
