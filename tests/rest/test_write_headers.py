"""Headers of writes: each is stored and returned, checked, or refused. None is ignored silently."""

import base64
import gzip
import hashlib
from collections.abc import Mapping
from typing import Any
from urllib.parse import urlencode

import pytest

from tests.support.http import Client, Response, logged_errors, multipart
from tests.support.rest import RestCluster

__all__ = ["logged_errors"]

URLENCODED = "application/x-www-form-urlencoded"
K = "/v1/buckets/b/objects/k"
PACKED = gzip.compress(b"hello " * 100, mtime=0)
LARGE = bytes(range(256)) * 1000
SENT = {
    "Content-Type": "text/html; charset=utf-8",
    "Content-Encoding": "gzip",
    "Content-Language": "de, en",
    "Content-Disposition": "attachment; filename*=UTF-8''b%C3%BCro.html",
    "Cache-Control": "public, max-age=60",
    "Expires": "Thu, 01 Dec 2033 16:00:00 GMT",
    "X-Dynamo-Meta-Colour": "blue",
}


def returned(response: Response) -> dict[str, str | None]:
    return {name: response.headers.get(name.lower()) for name in SENT}


@pytest.mark.parametrize("body", [PACKED, LARGE])
@pytest.mark.parametrize("path", [K, "/file/b/k"])
def test_headers_that_describe_an_object_are_returned(
    client: Client, path: str, body: bytes
) -> None:
    assert client.ask("PUT", K, body, SENT).status == 200
    for method, headers in (("GET", {}), ("HEAD", {}), ("GET", {"Range": "bytes=1-3"})):
        got = client.ask(method, path, headers=headers)
        assert got.status == (206 if headers else 200)
        assert returned(got) == SENT
        assert method == "HEAD" or got.body == (body[1:4] if headers else body)


def test_a_304_has_the_headers_for_caches(client: Client) -> None:
    etag = client.ask("PUT", K, b"x", SENT).headers["etag"]
    got = client.ask("GET", K, headers={"If-None-Match": etag})
    told = {name: value for name, value in returned(got).items() if value is not None}
    assert got.status == 304
    assert set(told) == {"Cache-Control", "Expires", "X-Dynamo-Meta-Colour"}


def test_an_overwrite_removes_the_old_headers(client: Client) -> None:
    client.ask("PUT", K, PACKED, SENT)
    client.ask("PUT", K, b"plain")
    got = client.ask("GET", K)
    assert "content-encoding" not in got.headers
    assert "cache-control" not in got.headers


def _form(headers: Mapping[str, str], data: bytes = PACKED) -> tuple[bytes, str]:
    """Return a form with a file whose part has these headers."""
    body, kind = multipart(("name", b"k", None), ("bucket", b"b", None), ("file", data, "x"))
    lines = "".join(f"\r\n{name}: {value}" for name, value in headers.items())
    return body.replace(b"\r\nContent-Type: text/x-test", lines.encode()), kind


@pytest.mark.parametrize("data", [PACKED, LARGE])
def test_the_headers_of_a_file_in_a_form_are_returned(client: Client, data: bytes) -> None:
    sent = {name: value for name, value in SENT.items() if name != "Content-Disposition"}
    body, kind = _form({**sent, "Content-Transfer-Encoding": "binary"}, data)
    about_the_form = {"Content-Type": kind, "Cache-Control": "no-cache", "X-Dynamo-Meta-Of": "me"}
    assert client.ask("POST", "/create/file/", body, about_the_form).status == 200
    got = client.ask("GET", K)
    assert returned(got) == {**sent, "Content-Disposition": None}
    assert got.headers["x-dynamo-meta-of"] == "me"


@pytest.mark.parametrize(
    ("headers", "expected"),
    [
        ({"Content-Encoding": "aws-chunked"}, 501),
        ({"Content-Encoding": "gzip, aws-chunked"}, 501),
        ({"X-Amz-Content-SHA256": "STREAMING-AWS4-HMAC-SHA256-PAYLOAD"}, 501),
        ({"Content-Transfer-Encoding": "base64"}, 501),
        ({"Content-Features": "color"}, 501),
        ({"Trailer": "Content-MD5"}, 501),
        ({"X-Amz-Copy-Source": "/b/other"}, 501),
        ({"X-Amz-Meta-Colour": "blue"}, 501),
        ({"X-Amz-Checksum-CRC32": "AAAAAA=="}, 501),
        ({"X-Delete-After": "60"}, 501),
        ({"X-HTTP-Method-Override": "DELETE"}, 501),
        ({"If": "(<opaquelocktoken:1>)"}, 501),
        ({"X-Dynamo-Contxt": "x"}, 400),
        ({"X-Dynamo-SHA-256": "00"}, 400),
        ({"Cache-Control": b"\xff"}, 400),
        ({"Cache-Control": "x" * 9000}, 413),
    ],
)
def test_headers_that_are_not_supported_are_rejected(
    client: Client, cluster: RestCluster, headers: dict[str, str], expected: int
) -> None:
    """If they were ignored, the object would not be what the client meant to store."""
    assert client.ask("PUT", K, b"x", headers).status == expected
    assert not cluster.nodes["n1"].held("k").has_history()


@pytest.mark.parametrize(
    "headers",
    [
        {"User-Agent": "x", "Accept": "*/*", "Accept-Encoding": "gzip", "Pragma": "no-cache"},
        {"X-Forwarded-For": "192.0.2.1", "Via": "1.1 x", "Traceparent": "00-1", "Cookie": "a=b"},
        {"X-Amz-Date": "20260101T000000Z", "X-Amz-Content-SHA256": "UNSIGNED-PAYLOAD"},
        {"Content-Location": "/x", "Content-Transfer-Encoding": "binary", "Trailer": "X-Time"},
        {"Content-Encoding": ""},
    ],
)
def test_headers_that_do_not_describe_the_object_are_ignored(
    client: Client, headers: dict[str, str]
) -> None:
    assert client.ask("PUT", K, b"x", headers).status == 200
    assert not set(client.ask("GET", K).headers) & {name.lower() for name in headers}


SHA = hashlib.sha256(b"x").digest()
MD5 = hashlib.md5(b"x").digest()


def _base64(data: bytes) -> str:
    return base64.b64encode(data).decode()


@pytest.mark.parametrize(
    ("name", "right", "wrong"),
    [
        ("Content-Digest", f"sha-256=:{_base64(SHA)}:", f"sha-256=:{_base64(bytes(32))}:"),
        ("Repr-Digest", f"sha-512=:AA==:, md5=:{_base64(MD5)}:", f"md5=:{_base64(bytes(16))}:"),
        ("Digest", f"SHA-256={_base64(SHA)}", f"SHA-256={_base64(bytes(32))}"),
        ("X-Amz-Content-SHA256", SHA.hex(), bytes(32).hex()),
        ("X-Amz-Checksum-SHA256", _base64(SHA), _base64(bytes(32))),
        ("Content-Digest", f"md5=:{_base64(MD5)}:", "sha-512=:AA==:"),
    ],
)
def test_every_digest_is_checked(client: Client, name: str, right: str, wrong: str) -> None:
    assert client.ask("PUT", K, b"x", {name: wrong}).status == 400
    assert client.ask("GET", K).status == 404
    assert client.ask("PUT", K, b"x", {name: right}).status == 200


def test_digests_must_not_contradict_each_other(client: Client) -> None:
    headers = {"X-Dynamo-SHA256": SHA.hex(), "Content-Digest": f"sha-256=:{_base64(bytes(32))}:"}
    assert client.ask("PUT", K, b"x", headers).json()["code"] == "digest_mismatch"


@pytest.mark.parametrize(
    ("method", "path", "headers", "expected"),
    [
        ("PUT", "/v1/buckets/c", {"X-Dynamo-Meta-A": "1"}, 400),
        ("PUT", "/v1/buckets/c", {"Content-Encoding": "gzip"}, 415),
        ("DELETE", K, {"X-Dynamo-SHA256": "00"}, 400),
        ("DELETE", K, {"If-Match": "*"}, 501),
        ("POST", "/delete/file/", {"If-Match": "*"}, 501),
        ("POST", "/delete/file/", {"X-Dynamo-Context": "x"}, 400),
        ("POST", "/delete/file/", {"Content-Encoding": "gzip"}, 415),
        ("POST", "/delete/file/?w=3", {}, 400),
        ("POST", "/delete/bucket/", {"If-Unmodified-Since": "x"}, 501),
    ],
)
def test_other_requests_with_unsupported_headers_are_rejected_too(
    client: Client,
    cluster: RestCluster,
    method: str,
    path: str,
    headers: dict[str, str],
    expected: int,
) -> None:
    cluster.file("k", b"kept")
    body = urlencode({"name": "b" if "bucket" in path else "k", "bucket": "b"}).encode()
    form = {"Content-Type": "application/x-www-form-urlencoded"}
    if method == "POST":
        assert client.ask(method, path, body, {**form, **headers}).status == expected
    else:
        assert client.ask(method, path, headers=headers).status == expected
    assert cluster.content("k") == [b"kept"]


@pytest.mark.parametrize("field", ["w", "quorum", "version"])
def test_a_form_field_that_is_an_option_of_the_other_api_is_rejected(
    client: Client, field: str
) -> None:
    body = urlencode({"name": "k", "bucket": "b", field: "3"}).encode()
    headers = {"Content-Type": "application/x-www-form-urlencoded"}
    assert client.ask("POST", "/read/file/", body, headers).json()["error"] == "bad_form"
    assert client.ask("GET", f"/file/b/k?{field}=3").json()["error"] == "bad_form"


def test_a_file_with_another_transfer_encoding_is_rejected_in_a_form(client: Client) -> None:
    body, kind = _form({"Content-Transfer-Encoding": "base64"})
    assert client.ask("POST", "/create/file/", body, {"Content-Type": kind}).status == 501


@pytest.mark.parametrize(
    ("key", "headers", "kind"),
    [
        ("notes.txt.gz", {}, "application/gzip"),
        ("notes.txt.gz", {"Content-Encoding": "gzip"}, "text/plain"),
        ("notes.txt", {"Content-Encoding": "gzip"}, "text/plain"),
        ("all.tar.xz", {}, "application/x-xz"),
        ("page.html.br", {}, "application/octet-stream"),
    ],
)
def test_the_guessed_type_of_a_compressed_file_fits_its_encoding(
    client: Client, key: str, headers: dict[str, str], kind: str
) -> None:
    """Otherwise a browser would show compressed bytes as text."""
    client.ask("PUT", f"/v1/buckets/b/objects/{key}", PACKED, headers)
    assert client.ask("GET", f"/file/b/{key}").headers["content-type"] == kind


def signed_bodies() -> list[Any]:
    """Return requests of each kind that has a body and stores no file as it is."""
    place = (("name", b"new", None), ("bucket", b"b", None))
    small, form = multipart(*place, ("file", b"x", "x.bin"))
    large, large_form = multipart(*place, ("file", LARGE, "x.bin"))
    early, early_form = multipart(("file", LARGE, "x.bin"), *place)
    names, names_form = multipart(("name", b"new", None))
    return [
        pytest.param("PUT", "/v1/buckets/new", b'{"n":1}', "application/json", id="json"),
        pytest.param("POST", "/create/bucket/", b"name=new", URLENCODED, id="fields"),
        pytest.param("POST", "/create/bucket/", names, names_form, id="parts"),
        pytest.param("POST", "/create/file/", small, form, id="small file"),
        pytest.param("POST", "/create/file/", large, large_form, id="large file"),
        pytest.param("POST", "/create/file/", early, early_form, id="large file first"),
    ]


@pytest.mark.parametrize(("method", "path", "body", "kind"), signed_bodies())
def test_a_body_that_was_not_signed_changes_nothing(
    client: Client, method: str, path: str, body: bytes, kind: str
) -> None:
    """Otherwise somebody on the way could put another body behind the signature."""
    known = client.ask("GET", "/v1/buckets").body
    for signed in (b"", body + b" "):
        headers = {"Content-Type": kind, "X-Amz-Content-SHA256": hashlib.sha256(signed).hexdigest()}
        refused = client.ask(method, path, body, headers)
        assert (refused.status, b"digest_mismatch" in refused.body) == (400, True)
    assert client.ask("GET", "/v1/buckets").body == known
    assert client.ask("GET", "/v1/buckets/b/objects/new").status == 404
    headers["X-Amz-Content-SHA256"] = hashlib.sha256(body).hexdigest()
    assert client.ask(method, path, body, headers).status in (200, 201)


@pytest.mark.parametrize("path", [K, "/file/b/k"])
def test_a_program_may_send_back_all_headers_that_it_got(client: Client, path: str) -> None:
    assert client.ask("PUT", K, PACKED, SENT).status == 200
    got = client.ask("GET", path)
    assert {"x-dynamo-replicas", "content-security-policy"} <= set(got.headers)
    sent = {name: value for name, value in got.headers.items() if name != "content-length"}
    assert client.ask("PUT", K, got.body, sent).status == 200
    assert returned(client.ask("GET", K)) == SENT
