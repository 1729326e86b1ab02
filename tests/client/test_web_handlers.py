"""What a web handler needs from the Python client, on a node in memory."""

import io
import json
import os
import random
import socket
import zipfile
from collections.abc import Iterator

import pytest

from dynamo.client import Client, Conflict, Failure, NotFound
from dynamo.client.node_client import BLOCK_BYTES
from dynamo.client.upload_limits import MIB
from dynamo.text.cache_control import DEFAULT_CACHE_CONTROL
from tests.cli.conftest import _own_environment, store
from tests.support.scripted_node import FakeTime, Reply, ScriptedNode, problem

__all__ = ["_own_environment", "store"]

FILE = "/v1/buckets/photos/objects/f"
CONTENT = random.Random(1).randbytes(2 * BLOCK_BYTES + 10)
MODIFIED = {"Last-Modified": "Thu, 01 Jan 2026 00:00:00 GMT"}


@pytest.fixture
def client(store: ScriptedNode) -> Iterator[Client]:
    with Client(store.url, timing=FakeTime().timing) as client:
        yield client


def error_code(function, *arguments, **options) -> str:
    with pytest.raises(Failure) as raised:
        function(*arguments, **options)
    return raised.value.code


@pytest.mark.parametrize("content", [b"", b"a\nb", CONTENT], ids=len)
def test_open_describes_and_reads_a_file_with_one_request(client, store, content) -> None:
    stored = client.put("photos", "f", content, content_type="video/webm", metadata={"a": "é"})
    store.seen.clear()
    with client.open("photos", "f") as file:
        assert (file.size, file.content_type) == (len(content), "video/webm")
        assert (file.etag, file.version, file.metadata) == (stored.etag, stored.version, {"a": "é"})
        assert (file.seek(0, os.SEEK_END), file.seek(0)) == (len(content), 0)
        assert file.read(1) + file.readline() + file.read() == content
    assert file.closed
    assert len(store.seen) == 1
    file = client.open("photos", "f")
    assert b"".join(file.blocks()) == content
    assert file.closed


def test_open_fails_at_once_and_a_version_selects_a_sibling(client) -> None:
    with pytest.raises(NotFound):
        client.open("photos", "f")
    with pytest.raises(NotFound) as missing:
        client.get("photos", "f")
    first = client.put("photos", "f", b"one", context=missing.value.context)
    client.put("photos", "f", b"two", context=missing.value.context)
    with pytest.raises(Conflict):
        client.open("photos", "f")
    assert client.exists("photos", "f")
    assert client.open("photos", "f", version=first.version).read() == b"one"
    sibling = client.get("photos", "f", version=first.version)
    assert (sibling.data, sibling.context) == (b"one", "")
    assert client.get("photos", "f", version=first.version, offset=1).data == b"ne"
    assert error_code(client.get, "photos", "f", version="") == "missing_field"
    client.put("photos", "f", b"three")
    assert not client.exists("photos", "f", version=first.version)
    with pytest.raises(NotFound):
        client.get("photos", "f", version=first.version)


def test_a_library_can_seek_in_an_open_file(client) -> None:
    buffer = io.BytesIO()
    with zipfile.ZipFile(buffer, "w") as archive:
        archive.writestr("a", CONTENT)
        archive.writestr("b", b"last")
    client.put("photos", "f", buffer.getvalue())
    with client.open("photos", "f") as file, zipfile.ZipFile(file) as archive:
        assert (archive.read("b"), archive.read("a")) == (b"last", CONTENT)


@pytest.mark.parametrize("new_content", [b"", b"short", CONTENT[::-1]], ids=len)
def test_an_open_file_never_mixes_versions(client, new_content) -> None:
    client.put("photos", "f", CONTENT)
    with client.open("photos", "f") as file:
        file.read()
        client.put("photos", "f", new_content)
        file.seek(100)
        assert error_code(file.read) == "contended"


def test_an_open_file_resumes(client, store) -> None:
    first = Reply(200, b"abcd", {"ETag": '"e"', **MODIFIED}, breaks_after=1)
    store.prepare(f"GET {FILE}", first, Reply(206, b"bcd", {"Content-Range": "bytes 1-3/4"}))
    assert client.open("photos", "f").read(4) == b"abcd"


def test_a_damaged_download_never_looks_complete(client, store) -> None:
    store.prepare(f"GET {FILE}", Reply(200, b"abcd", {"ETag": f'"{"0" * 64}"', **MODIFIED}))
    file = client.open("photos", "f")
    assert [error_code(file.read, 4), error_code(file.read, 4)] == ["contended"] * 2


def test_exists_hides_no_error(client, store) -> None:
    assert not client.exists("photos", "f")
    assert error_code(client.exists, "other", "f") == "no_such_bucket"
    store.prepare(f"GET {FILE}", problem(403, "access_denied", "No."))
    assert error_code(client.exists, "photos", "f") == "access_denied"


@pytest.mark.parametrize("make_source", [io.BytesIO, lambda data: [data]], ids=["file", "stream"])
@pytest.mark.parametrize(
    ("size", "part_size"),
    [
        (1, None),
        (BLOCK_BYTES, None),
        pytest.param(9 * MIB, None, marks=pytest.mark.long),
        pytest.param(6 * MIB, 5 * MIB, marks=pytest.mark.long),
    ],
)
def test_put_stores_only_the_given_length(client, make_source, size, part_size) -> None:
    def put(length: int):
        source = make_source(bytes(size))
        return client.put("photos", "f", source, length=length, part_size=part_size)

    client.put("photos", "f", b"old")
    assert [error_code(put, size + 1), error_code(put, size - 1)] == ["wrong_length"] * 2
    assert client.get("photos", "f").data == b"old"
    assert client.request("GET", "/v1/buckets/photos/uploads").json()["uploads"] == []
    assert put(size).size == size


def test_a_length_counts_from_the_position_of_a_file_in_each_attempt(client, store) -> None:
    stored = Reply(200, b'{"id": "1", "etag": "e", "size": 3}')
    store.prepare(f"PUT {FILE}", problem(503, "overloaded", "Busy."), stored)
    file = io.BytesIO(b"abcd")
    file.seek(1)
    client.put("photos", "f", file, length=3)
    assert [request.body for request in store.requests("PUT")] == [b"bcd", b"bcd"]


def test_put_reads_no_further_than_the_length_from_a_connection(client) -> None:
    visitor, server = socket.socketpair()
    with visitor, server, server.makefile("rb") as body:
        visitor.sendall(b"bodyNEXT")
        assert client.put("photos", "f", body, length=4).size == 4
        assert body.read(4) == b"NEXT"


def test_put_stores_headers_for_browsers(client) -> None:
    value = 'attachment; filename="☃.txt"'
    client.put("photos", "f", b"", cache_control="max-age=60", content_disposition=value)
    headers = client.open("photos", "f").headers
    assert headers["cache-control"] == "max-age=60"
    assert headers["content-disposition"].encode("latin-1").decode() == value
    assert error_code(client.put, "photos", "f", b"", cache_control="a\r\nb: c") == "bad_header"


def test_presign_sends_its_options(client, store) -> None:
    store.prepare("POST /v1/links", Reply(200, {"url": "link"}))
    client.presign("photos", "f", method="PUT", max_bytes=0)
    client.presign("photos", "f", download_name="é")
    upload, download = (json.loads(request.body) for request in store.requests("POST"))
    file = {"bucket": "photos", "key": "f", "seconds": 3600}
    assert upload == {**file, "method": "PUT", "max_bytes": 0}
    assert download == {**file, "download_name": "é"}


def test_move(client) -> None:
    client.put("photos", "f", b"new", metadata={"a": "b"})
    client.put("photos", "g", b"old")
    assert error_code(client.move, "photos", "f", "photos", "g", overwrite=False) == "file_exists"
    assert error_code(client.move, "photos", "f", "photos", "f")
    moved = client.move("photos", "f", "photos", "g")
    file = client.get("photos", "g")
    assert (file.data, file.metadata, file.etag) == (b"new", {"a": "b"}, moved.etag)
    with pytest.raises(NotFound):
        client.move("photos", "f", "photos", "g")


def test_a_move_fails_if_its_source_stays(client, store) -> None:
    result = {"id": "1", "etag": "e", "size": 1, "source_deleted": False}
    store.prepare("POST /v1/buckets/photos/move/g", Reply(200, json.dumps(result).encode()))
    assert error_code(client.move, "photos", "f", "photos", "g") == "source_changed"


@pytest.mark.parametrize("is_deleted", [False, True])
def test_a_seek_reads_the_opened_version_after_a_change(client, is_deleted) -> None:
    client.create_bucket("kept", conflicts="latest", quorum="strict")
    client.request("PUT", "/v1/buckets/kept/settings", b'{"versioning": "on"}')
    client.put("kept", "f", CONTENT)
    with client.open("kept", "f") as file:
        file.read()
        if is_deleted:
            client.delete("kept", "f")
        else:
            client.put("kept", "f", b"short")
        for offset in (100, 1):
            file.seek(offset)
            assert file.read() == CONTENT[offset:]


def test_an_open_file_resumes_with_its_version_after_an_overwrite(client, store) -> None:
    headers = {"ETag": '"e"', "X-Dynamo-Version": "v", **MODIFIED}
    newer = Reply(200, b"new", {"ETag": '"f"'})
    newer_rest = Reply(206, b"ew", {"ETag": '"f"', "Content-Range": "bytes 1-2/3"})
    rest = Reply(206, b"bcd", {"Content-Range": "bytes 1-3/4", **headers})
    store.prepare(
        f"GET {FILE}", Reply(200, b"abcd", headers, breaks_after=1), newer, newer_rest, rest
    )
    assert client.open("photos", "f").read() == b"abcd"


@pytest.mark.parametrize("value", [DEFAULT_CACHE_CONTROL, f"{DEFAULT_CACHE_CONTROL}, ", ""])
def test_the_default_cache_control_is_not_a_header_of_the_file(client, store, value) -> None:
    store.prepare(
        f"GET {FILE}", Reply(200, b"", {"ETag": '"e"', "Cache-Control": value, **MODIFIED})
    )
    with client.open("photos", "f") as file:
        assert "cache-control" not in file.headers


@pytest.mark.parametrize("content_type", ["text/plain\nA: b", "текст/plain"])
def test_a_bad_content_type_is_explained(client, content_type) -> None:
    with pytest.raises(Failure, match="must be one line of ASCII"):
        client.put("photos", "f", b"", content_type=content_type)
    assert error_code(client.put, "photos", "f", b"", content_type=content_type) == "bad_header"


def test_presign_warns_of_a_public_address_that_the_node_refuses(client) -> None:
    with pytest.warns(UserWarning, match="advertise.names"):
        client.presign("photos", "f", public_url="https://files.example.com")
