"""The points in which young S3 servers differ from AWS, so that clients fail or lose data."""

import base64
import hashlib
import json
import zlib
from typing import Any

import pytest

from dynamo.errors import QuorumNotMet
from dynamo.kernel.coordinator.coordinator import Coordinator
from dynamo.kernel.coordinator.requests import WriteResult
from tests.support.cluster import API_PORT, S3_PORT
from tests.support.s3 import BUCKET, MIB, WITH_KEYS, Answer, S3Cluster, request_of
from tests.support.signing import Signer

OLD = b"the old object"


def md5(data: bytes) -> str:
    return hashlib.md5(data).hexdigest()


def crc32(data: bytes) -> str:
    return base64.b64encode(zlib.crc32(data).to_bytes(4, "big")).decode()


def framed(*frames: bytes, trailers: str = "") -> bytes:
    """Return a body in `aws-chunked` frames."""
    whole = b"".join(b"%x\r\n%s\r\n" % (len(frame), frame) for frame in frames)
    return whole + b"0\r\n" + trailers.encode() + b"\r\n"


def send_framed(s3: S3Cluster, key: str, body: bytes, length: int, **headers: str) -> Answer:
    """Send a framed body without a Content-Length, as boto3 does over TLS.

    An empty header is left out.
    """
    fields = {
        "Transfer-Encoding": "chunked",
        "Content-Encoding": "aws-chunked",
        "X-Amz-Decoded-Content-Length": str(length),
        "X-Amz-Content-SHA256": "STREAMING-UNSIGNED-PAYLOAD-TRAILER",
        "X-Amz-Trailer": "x-amz-checksum-crc32",
        **{name.replace("_", "-"): value for name, value in headers.items()},
    }
    lines = [f"PUT /{BUCKET}/{key} HTTP/1.1", "Host: localhost"]
    lines += [f"{name}: {value}" for name, value in fields.items() if value]
    half = len(body) // 2
    chunks = b"".join(b"%x\r\n%s\r\n" % (len(c), c) for c in (body[:half], body[half:]) if c)
    return s3.send("\r\n".join(lines).encode() + b"\r\n\r\n" + chunks + b"0\r\n\r\n")


# Uploads.


def test_a_framed_body_without_a_length_is_stored(s3: S3Cluster) -> None:
    trailer = f"x-amz-checksum-crc32:{crc32(b'hello world')}\r\n"
    answer = send_framed(s3, "framed", framed(b"hello ", b"world", trailers=trailer), 11)
    assert answer.status == 200
    assert answer.headers["x-amz-checksum-crc32"] == crc32(b"hello world")
    found = s3.get("framed")
    assert (found.body, found.headers["content-length"]) == (b"hello world", "11")
    assert "content-encoding" not in found.headers


@pytest.mark.parametrize(
    ("body", "length", "error"),
    [
        (framed(b"new", trailers="x-amz-checksum-crc32:AAAAAA==\r\n"), 3, "BadDigest"),
        (framed(b"new"), 3, "MalformedTrailerError"),
        (framed(b"new", trailers=f"x-amz-checksum-crc32:{crc32(b'new')}\r\n"), 4, "IncompleteBody"),
        (b"6\r\nhel", 6, "IncompleteBody"),
        (b"3\r\nnew\r\n", 3, "IncompleteBody"),
        (b"three\r\nnew\r\n0\r\n\r\n", 3, "InvalidRequest"),
    ],
    ids=["checksum", "no checksum", "length", "in a frame", "no last frame", "no size"],
)
def test_a_wrong_framed_body_leaves_the_old_object(
    s3: S3Cluster, body: bytes, length: int, error: str
) -> None:
    s3.put("kept", OLD)
    assert send_framed(s3, "kept", body, length).error == (400, error)
    assert s3.get("kept").body == OLD


@pytest.mark.parametrize("announced", ["", "x-amz-checksum-sha256"])
def test_trailing_checksum_must_be_declared(s3: S3Cluster, announced: str) -> None:
    s3.put("kept", OLD)
    body = framed(b"new", trailers=f"x-amz-checksum-crc32:{crc32(b'new')}\r\n")
    answer = send_framed(s3, "kept", body, 3, X_Amz_Trailer=announced)
    assert answer.error == (400, "MalformedTrailerError")
    assert s3.get("kept").body == OLD


@pytest.mark.parametrize("body", [b"new", b"old"])
def test_an_announced_checksum_may_be_a_header(s3: S3Cluster, body: bytes) -> None:
    """AWS's SDK for Java sends it so if the frames are signed."""
    answer = send_framed(s3, "java", framed(body), 3, X_Amz_Checksum_CRC32=crc32(b"new"))
    assert answer.code == ("" if body == b"new" else "BadDigest")


@pytest.mark.parametrize(
    ("sent", "kept"),
    [("aws-chunked,gzip", "gzip"), ("gzip, aws-chunked", "gzip"), ("aws-chunked", None)],
)
def test_aws_chunked_encoding_is_not_stored(s3: S3Cluster, sent: str, kept: str | None) -> None:
    trailer = f"x-amz-checksum-crc32:{crc32(b'z')}\r\n"
    body = framed(b"z", trailers=trailer)
    assert send_framed(s3, "encoded", body, 1, Content_Encoding=sent).status == 200
    assert s3.get("encoded").headers.get("content-encoding") == kept


def test_a_body_that_looks_like_a_form_is_stored(s3: S3Cluster) -> None:
    s3.put("form", b"a=b&c=d", Content_Type="application/x-www-form-urlencoded")
    assert s3.get("form").body == b"a=b&c=d"


def test_rejection_is_sent_instead_of_100_continue() -> None:
    s3 = S3Cluster(1)
    assert s3.ask("PUT", f"/v1/buckets/{BUCKET}", port=API_PORT).status == 201  # No conditions.
    head = (
        f"PUT /{BUCKET}/k HTTP/1.1\r\nHost: [::1]\r\nContent-Length: 3\r\nExpect: 100-continue\r\n"
    )
    for more, begins in (("", b"HTTP/1.1 100 "), ("If-None-Match: *\r\n", b"HTTP/1.1 501 ")):
        client = s3.connect()
        client.send((head + more + "\r\n").encode())
        assert client.wire.value().startswith(begins)
        if more:
            assert b"Connection: close" in client.wire.value()
        else:
            client.send(b"abc")
            assert client.responses()[0].status == 200


def test_impossible_content_length_is_rejected(s3: S3Cluster) -> None:
    for length in ("9" * 5000, "-1"):
        headers = {"Content-Encoding": "aws-chunked", "x-amz-decoded-content-length": length}
        answer = s3.ask("PUT", f"/{BUCKET}/endless", b"", headers)
        assert answer.error == (411, "MissingContentLength")


def test_content_type_defaults_to_octet_stream(s3: S3Cluster) -> None:
    s3.put("untyped")
    assert s3.get("untyped").headers["content-type"] == "binary/octet-stream"


def test_an_empty_header_for_tags_means_no_tags(s3: S3Cluster) -> None:
    s3.put("untagged", b"x", x_amz_tagging="")
    assert s3.ask("GET", f"/{BUCKET}/untagged?tagging").texts("TagSet/Tag") == []


# ETags and checksums.


@pytest.mark.parametrize("size", [0, 1, 64 * 1024, 64 * 1024 + 1, MIB, 2 * MIB + 1])
def test_the_etag_of_an_upload_is_its_md5(s3: S3Cluster, size: int) -> None:
    data = bytes(range(251)) * (size // 251 + 1)
    assert s3.put("sized", data[:size]).headers["etag"] == f'"{md5(data[:size])}"'
    assert s3.ask("HEAD", f"/{BUCKET}/sized").headers["etag"] == f'"{md5(data[:size])}"'


def test_multipart_etag_is_derived_from_the_part_etags(s3: S3Cluster) -> None:
    upload = s3.begin("parts")
    etags = [upload.put(1, b"a" * 5 * MIB), upload.put(2, b"b")]
    joint = hashlib.md5(b"".join(bytes.fromhex(etag.strip('"')) for etag in etags)).hexdigest()
    assert upload.complete({1: etags[0], 2: etags[1]}).text("ETag") == f'"{joint}-2"'
    assert s3.get("parts").headers["etag"] == f'"{joint}-2"'


def test_copies_and_folders_have_etags(s3: S3Cluster) -> None:
    s3.put("source", b"copied")
    copied = s3.put("copy", b"", x_amz_copy_source=f"/{BUCKET}/source")
    part = s3.begin("copy of a part").copy(1, f"{BUCKET}/source")
    assert copied.text("ETag") == part.text("ETag") == f'"{md5(b"copied")}"'
    folder = s3.put("folder/", b"")
    for key, etag in (("copy", copied.text("ETag")), ("folder/", folder.headers["etag"])):
        assert s3.ask("HEAD", f"/{BUCKET}/{key}").headers["etag"] == etag


def test_etags_need_no_quotes(s3: S3Cluster) -> None:
    etag = s3.put("bare", b"bare").headers["etag"].strip('"')
    assert s3.get("bare", If_Match=etag).status == 200
    assert s3.get("bare", If_None_Match=etag).status == 304
    upload = s3.begin("bare")
    assert upload.complete({1: upload.put(1, b"x").strip('"')}).status == 200


def test_checksums_are_returned_only_with_the_data_they_cover(s3: S3Cluster) -> None:
    upload = s3.begin("covered")
    parts = {1: upload.put(1, b"a" * 5 * MIB), 2: upload.put(2, b"b")}
    etag = upload.complete(parts).text("ETag")
    wants = {"x_amz_checksum_mode": "ENABLED"}
    assert "x-amz-checksum-crc64nvme" in s3.get("covered", **wants).headers
    some = s3.get("covered", Range="bytes=0-9", **wants)
    assert not [name for name in some.headers if name.startswith("x-amz-checksum")]
    part = s3.ask("GET", f"/{BUCKET}/covered?partNumber=2")
    assert (part.status, part.body, part.headers["etag"]) == (206, b"b", etag)
    assert part.headers["x-amz-mp-parts-count"] == "2"


@pytest.mark.parametrize(
    ("algorithm", "kind", "is_composite"),
    [
        ("crc32", "", True),
        ("crc32", "FULL_OBJECT", False),
        ("crc64nvme", "", False),
        ("crc64nvme", "COMPOSITE", None),
        ("sha256", "", True),
        ("sha1", "FULL_OBJECT", None),
    ],
)
def test_the_checksum_of_a_multipart_object_has_the_type_that_was_asked_for(
    s3: S3Cluster, algorithm: str, kind: str, is_composite: bool | None
) -> None:
    headers = {"x-amz-checksum-algorithm": algorithm}
    if kind:
        headers["x-amz-checksum-type"] = kind
    if is_composite is None:
        refused = s3.ask("POST", f"/{BUCKET}/typed?uploads", headers=headers)
        assert refused.error == (400, "InvalidRequest")
        return
    upload = s3.begin("typed", **headers)
    upload.put(1, b"x")
    done = upload.complete_all()
    value = done.text(f"Checksum{algorithm.upper()}") or ""
    assert value.endswith("-1") == is_composite
    assert done.text("ChecksumType") == ("COMPOSITE" if is_composite else "FULL_OBJECT")


def test_the_source_of_a_copy_is_decoded_once(s3: S3Cluster) -> None:
    for key, sent in (("50%25", "50%2525"), ("a b+ü", "a%20b%2B%C3%BC"), ("q?x=1", "q%3Fx=1")):
        s3.put(key, key.encode())
        s3.put("decoded", b"", x_amz_copy_source=f"{BUCKET}/{sent}")
        assert s3.get("decoded").body == key.encode()
    upload = s3.begin("part")
    assert upload.copy(1, f"{BUCKET}/decoded", "bytes=0-99").error == (400, "InvalidRange")
    assert upload.copy(1, f"{BUCKET}/decoded", "bytes=99-100").error == (400, "InvalidRequest")


# Listings. `test_s3_listing.py` has more.


def test_names_are_encoded_so_that_all_clients_read_them(s3: S3Cluster) -> None:
    s3.make_bucket("names")
    for key in ("a+b c", "\x01", "a\r\nb"):
        s3.put(key, bucket="names")
    encoded = s3.ask("GET", "/names?encoding-type=url&prefix=a&delimiter=%2B")
    assert encoded.texts("CommonPrefixes/Prefix") == ["a%2B"]
    assert encoded.texts("Contents/Key") == ["a%0D%0Ab"]
    assert encoded.text("Delimiter") == "%2B"
    assert s3.ask("GET", "/names?prefix=a").texts("Contents/Key") == ["a\r\nb", "a+b c"]


def test_a_name_that_xml_cannot_contain_is_not_shown_as_another(s3: S3Cluster) -> None:
    s3.make_bucket("unfit")
    for key in ("a\x01/b", "a?", "\x02"):
        s3.put(key, bucket="unfit")
    page = s3.ask("GET", "/unfit?delimiter=/&max-keys=2")
    assert b"<Contents><Key>&#2;</Key>" in page.body
    assert b"<CommonPrefixes><Prefix>a&#1;/</Prefix>" in page.body
    # With a question mark here, the next page would begin behind "a?".
    assert b"<NextMarker>a&#1;/</NextMarker>" in page.body
    assert b"<Key>&#2;</Key>" in s3.ask("GET", "/unfit?versions").body


def test_a_key_hides_no_other(s3: S3Cluster) -> None:
    s3.make_bucket("nested")
    for key in ("a", "a/", "a/b"):
        s3.put(key, key.encode(), "nested")
    assert s3.ask("GET", "/nested").texts("Contents/Key") == ["a", "a/", "a/b"]
    assert s3.ask("DELETE", "/nested/a/").status == 204
    assert s3.get("a", "nested").body == b"a"
    assert s3.get("a/b", "nested").body == b"a/b"


def test_acknowledged_writes_are_visible_through_every_node(s3: S3Cluster) -> None:
    s3.make_bucket("strict")
    for number in range(6):
        node, other = f"n{number % 3 + 1}", f"n{(number + 1) % 3 + 1}"
        assert s3.ask("PUT", "/strict/k", b"x", at=node).status == 200
        assert s3.ask("HEAD", "/strict/k", at=other).status == 200
        assert s3.ask("GET", "/strict", at=other).texts("Contents/Key") == ["k"]
        assert s3.ask("DELETE", "/strict/k", at=node).status == 204
        assert s3.ask("HEAD", "/strict/k", at=other).status == 404
        assert s3.ask("GET", "/strict", at=other).texts("Contents/Key") == []


# Answers.


def test_deleting_a_missing_object_succeeds(s3: S3Cluster) -> None:
    assert s3.ask("DELETE", f"/{BUCKET}/nothing").status == 204
    body = b"<Delete><Object><Key>nothing</Key></Object></Delete>"
    digest = base64.b64encode(hashlib.md5(body).digest()).decode()
    many = s3.ask("POST", f"/{BUCKET}?delete", body, {"Content-MD5": digest})
    assert many.texts("Deleted/Key") == ["nothing"]


def test_transient_bulk_delete_failure_is_retryable(
    s3: S3Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The AWS SDKs try again after a status of 503, but not after an error in the XML."""
    delete = Coordinator.delete

    async def delete_most(self: Coordinator, bucket: str, key: str, **options: Any) -> WriteResult:
        if key == "late":
            raise QuorumNotMet("delete", 0, 2)
        return await delete(self, bucket, key, **options)

    for key in ("late", "soon"):
        s3.put(key)
    body = b"<Delete><Object><Key>late</Key></Object><Object><Key>soon</Key></Object></Delete>"
    digest = {"Content-MD5": base64.b64encode(hashlib.md5(body).digest()).decode()}
    with monkeypatch.context() as failing:
        failing.setattr(Coordinator, "delete", delete_most)
        assert s3.ask("POST", f"/{BUCKET}?delete", body, digest).error == (503, "SlowDown")
    assert (s3.get("late").status, s3.get("soon").status) == (200, 404)
    again = s3.ask("POST", f"/{BUCKET}?delete", body, digest)
    assert again.texts("Deleted/Key") == ["late", "soon"]


@pytest.mark.parametrize(
    ("method", "query", "headers"),
    [
        ("DELETE", "?inventory", {}),
        ("DELETE", "/kept?torrent", {}),
        ("PUT", "/kept?restore", {}),
        ("PUT", "/kept?renameObject", {}),
        ("DELETE", "/kept?annotation&annotationName=a", {}),
        ("DELETE", "?invented-next-year", {}),
        ("DELETE", "/kept?%20", {}),
        ("PUT", "/kept", {"x-amz-if-match-size": "1"}),
        ("POST", "/kept?uploads", {"If-None-Match": "*"}),
        ("DELETE", "/kept", {"If-None-Match": "*"}),
        ("DELETE", "/kept?versionId=null", {"If-Match": "*"}),
        ("PUT", "/kept", {"x-amz-storage-class": "GLACIER"}),
        ("PUT", "/kept", {"x-amz-server-side-encryption": "aws:kms"}),
        ("PUT", "/kept", {"x-amz-write-offset-bytes": "3"}),
        ("PUT", "/kept", {"x-amz-meta-snowball-auto-extract": "true"}),
        ("DELETE", "/kept", {"x-minio-force-delete": "true"}),
    ],
    ids=str,
)
def test_what_is_not_supported_is_rejected_and_changes_nothing(
    s3: S3Cluster, method: str, query: str, headers: dict[str, str]
) -> None:
    s3.put("kept", OLD)
    answer = s3.ask(method, f"/{BUCKET}{query}", b"new", headers)
    assert answer.error == (501, "NotImplemented")
    assert s3.get("kept").body == OLD


def test_retried_delete_spares_newer_writes(s3: S3Cluster) -> None:
    """The AWS SDKs send a request again if the connection broke before the answer."""
    path = f"/{BUCKET}/sent-again"
    tries = [
        {"amz-sdk-invocation-id": "1f2e", "amz-sdk-request": f"attempt={n}; max=3"} for n in (1, 2)
    ]
    s3.ask("PUT", path, OLD)
    assert s3.ask("DELETE", path, headers=tries[0]).status == 204
    s3.ask("PUT", path, b"new", at="n2")
    assert s3.ask("DELETE", path, headers=tries[1], at="n3").status == 204
    assert s3.ask("GET", path).body == b"new"


def test_buckets_are_made_deleted_and_located_as_on_aws(s3: S3Cluster) -> None:
    s3.make_bucket("mine")
    s3.make_bucket("mine")
    assert s3.ask("PUT", "/absent/k", b"x").error == (404, "NoSuchBucket")
    assert s3.ask("HEAD", "/absent").status == 404, "an upload makes no bucket"
    assert s3.ask("GET", "/mine?location").xml.text is None
    s3.put("k", bucket="mine")
    assert s3.ask("DELETE", "/mine").error == (409, "BucketNotEmpty")
    assert s3.get("k", "mine").status == 200
    assert s3.ask("DELETE", "/mine/k").status == 204
    assert s3.ask("DELETE", "/mine").status == 204
    assert s3.ask("HEAD", "/mine").status == 404


@pytest.mark.long
def test_bucket_is_not_deleted_during_an_upload(s3: S3Cluster) -> None:
    outcomes = []
    for step in range(40):
        s3.make_bucket("contested")
        deleted = s3.begin_sending(request_of("DELETE", "/contested"), at="n1")
        s3.cluster.pass_time(step * 0.0004)
        stored = s3.begin_sending(request_of("PUT", "/contested/k", b"x"), at="n2")
        s3.cluster.until(lambda: bool(deleted and stored), "both are answered")  # noqa: B023
        outcomes.append(deleted[0].status)
        if stored[0].status == 200:
            assert s3.get("k", "contested").status == 200
        s3.ask("DELETE", "/contested/k")
        s3.ask("DELETE", "/contested")
    assert set(outcomes) == {204, 409}, "the requests met at different moments"


def test_errors_are_xml(s3: S3Cluster) -> None:
    missing = s3.get("missing")
    assert missing.headers["content-type"] == "application/xml"
    assert missing.text("Message")
    assert missing.text("RequestId") == missing.headers["x-amz-request-id"]
    assert missing.text("Key") == "missing"
    assert s3.ask("GET", "/absent/k").text("BucketName") == "absent"
    assert s3.ask("HEAD", f"/{BUCKET}/missing").body == b""
    posted = s3.ask("POST", f"/{BUCKET}/missing")
    assert posted.error == (405, "MethodNotAllowed")
    assert posted.headers["allow"] == "DELETE, GET, HEAD, PUT"
    s3.put("there", b"123")
    beyond, other = s3.get("there", Range="bytes=3-"), s3.get("there", If_Match='"x"')
    assert (beyond.text("RangeRequested"), beyond.text("ActualObjectSize")) == ("bytes=3-", "3")
    assert other.text("Condition") == "If-Match"
    for broken in (b"GET / HTTP/1.1\r\n\r\n", b"PATCH / HTTP/1.1\r\nHost: localhost\r\n\r\n"):
        assert s3.send(broken).headers["content-type"] == "application/xml"


@pytest.mark.parametrize(
    ("asked", "status", "body"),
    [
        ("bytes=0-4", 206, b"01234"),
        ("bytes=3-99", 206, b"34"),
        ("bytes=-2", 206, b"34"),
        ("bytes=5-", 416, None),
        ("bytes=-0", 416, None),
        ("bytes=4-3", 200, b"01234"),
        ("bytes=a-b", 200, b"01234"),
        ("lines=0-1", 200, b"01234"),
    ],
)
def test_a_range_returns_its_bytes_or_is_rejected(
    s3: S3Cluster, asked: str, status: int, body: bytes | None
) -> None:
    s3.put("range", b"01234")
    answer = s3.get("range", Range=asked)
    assert answer.status == status
    assert answer.body == body if body is not None else answer.code == "InvalidRange"
    described = s3.ask("HEAD", f"/{BUCKET}/range", headers={"Range": asked})
    assert described.status == status
    assert described.headers.get("content-range") == answer.headers.get("content-range")


# Signatures.


class Signed:
    """A cluster that checks signatures, and a client with an access key."""

    def __init__(self) -> None:
        self.s3 = S3Cluster(2, **WITH_KEYS)
        made = self.s3.make_key("tester")
        self.signer = Signer(made["id"], made["secret"], f"localhost:{S3_PORT}")
        assert self.ask("PUT", f"/{BUCKET}").status == 200

    @property
    def now(self) -> float:
        return self.s3.cluster.wall()

    def ask(self, method: str, path: str, body: bytes = b"", **headers: str) -> Answer:
        """Send a signed request. An underscore in a header stands for a hyphen."""
        return self.send(method, path, body, self.sign(method, path, body, **headers))

    def sign(self, method: str, path: str, body: bytes = b"", **headers: str) -> dict[str, str]:
        fields = {name.replace("_", "-"): value for name, value in headers.items()}
        return self.signer.headers(method, path, body, fields, now=self.now)

    def send(self, method: str, path: str, body: bytes, headers: dict[str, str]) -> Answer:
        host = {"Host": self.signer.host}
        return self.s3.ask(method, path, body, {**host, **headers})

    def link(self, method: str, path: str, **query: str) -> str:
        """Return a presigned link. An underscore in a parameter stands for a hyphen."""
        return self.signer.link(method, path, self.now, **query)


@pytest.fixture(scope="module")
def signed() -> Signed:
    return Signed()


@pytest.mark.parametrize("key", ["a//b", "./a", "../a/", "a%2Fb", "a%252Fb", "%C3%BC%2B%20"])
def test_the_path_is_signed_as_it_was_sent(signed: Signed, key: str) -> None:
    path = f"/{BUCKET}/{key}"
    assert signed.ask("PUT", path, key.encode()).status == 200
    assert signed.ask("GET", path).body == key.encode()


def test_presigned_urls_work_however_their_query_is_encoded(signed: Signed) -> None:
    assert signed.ask("PUT", f"/{BUCKET}/link", b"linked").status == 200
    link = signed.link("GET", f"/{BUCKET}/link")
    for sent in (link, link.replace("%2F", "/")):
        assert signed.send("GET", sent, b"", {}).body == b"linked"


def test_only_signed_requests_can_override_response_headers(signed: Signed) -> None:
    assert signed.ask("PUT", f"/{BUCKET}/shown", b"<p>").status == 200
    path = f"/{BUCKET}/shown?response-content-type=text%2Fhtml"
    assert signed.ask("GET", path).headers["content-type"] == "text/html"
    public = json.dumps({"public": "read", "conflicts": "latest", "quorum": "strict"}).encode()
    bearer = f"Bearer {signed.signer.key_id}.{signed.signer.secret}"
    headers = {"Authorization": bearer, "Content-Type": "application/json"}
    changed = signed.s3.ask("PATCH", f"/v1/buckets/{BUCKET}", public, headers, port=API_PORT)
    assert changed.status == 200
    assert signed.send("GET", f"/{BUCKET}/shown", b"", {}).status == 200
    assert signed.send("GET", path, b"", {}).error == (400, "InvalidRequest")


def test_the_host_is_signed_with_its_port(signed: Signed) -> None:
    headers = signed.sign("GET", f"/{BUCKET}")
    assert signed.send("GET", f"/{BUCKET}", b"", headers).status == 200
    other = signed.send("GET", f"/{BUCKET}", b"", {**headers, "Host": "localhost"})
    assert other.error == (403, "SignatureDoesNotMatch")
    assert "Host header, which arrived as 'localhost'" in other.text("Message")
    assert "The path, the query and the other signed headers" in other.text("Message")
    assert "\nhost:localhost\n" in other.text("CanonicalRequest")
    assert other.text("StringToSign").startswith("AWS4-HMAC-SHA256\n")


def test_the_host_of_a_full_url_counts_instead_of_the_header(signed: Signed) -> None:
    headers = {**signed.sign("GET", "/?prefix=b"), "Host": "proxy"}
    assert signed.send("GET", f"http://{signed.signer.host}?prefix=b", b"", headers).status == 200


def test_headers_keys_and_clocks_are_checked(signed: Signed) -> None:
    path = f"/{BUCKET}/checked"
    headers = signed.sign("PUT", path, b"x")
    more = signed.send("PUT", path, b"x", {**headers, "x-amz-meta-a": "b"})
    assert more.status in (400, 403), "this header was not signed"
    late = signed.signer.headers("PUT", path, b"x", now=signed.now - 901)
    assert signed.send("PUT", path, b"x", late).error == (403, "RequestTimeTooSkewed")
    unknown = Signer("DKNOBODY", "secret", signed.signer.host).headers("GET", path, now=signed.now)
    assert signed.send("GET", path, b"", unknown).error == (403, "InvalidAccessKeyId")
    assert signed.ask("GET", path).error == (404, "NoSuchKey"), "nothing was stored"


def test_a_header_that_is_sent_twice_is_signed_as_one(signed: Signed) -> None:
    path, once, twice = (
        f"/{BUCKET}/twice",
        b"x-amz-meta-a: 1,2",
        b"x-amz-meta-a: 1\r\nx-amz-meta-a: 2",
    )
    headers = signed.sign("PUT", path, x_amz_meta_a="1,2")
    request = request_of("PUT", path, headers={"Host": signed.signer.host, **headers})
    assert once in request
    assert signed.s3.send(request.replace(once, twice)).status == 200
    assert signed.ask("GET", path).headers["x-amz-meta-a"] == "1,2"


def test_a_body_must_be_the_one_that_was_signed(signed: Signed) -> None:
    headers = signed.sign("PUT", f"/{BUCKET}/body", b"one")
    answer = signed.send("PUT", f"/{BUCKET}/body", b"two", headers)
    assert answer.error == (400, "XAmzContentSHA256Mismatch")


def test_a_checksum_in_a_presigned_url_is_not_compared_with_the_body(signed: Signed) -> None:
    """Some clients sign the checksum of an empty body into each link for an upload."""
    path = f"/{BUCKET}/uploaded"
    link = signed.link("PUT", path, x_amz_checksum_crc32="AAAAAA==", x_id="PutObject")
    assert signed.send("PUT", link, b"not empty", {}).status == 200
    assert signed.ask("GET", path).body == b"not empty"


# Host names, and settings that programs compare.


def test_virtual_hosted_bucket_name_may_contain_dots(s3: S3Cluster) -> None:
    """Otherwise a DELETE of an object deletes the bucket that has the object's name."""
    for name in ("my.bucket", "logs"):
        s3.make_bucket(name)
    s3.put("logs", b"x", "my.bucket")
    for host in ("my.bucket.localhost:9001", "my.bucket.localhost."):
        assert s3.ask("GET", "/?list-type=2", headers={"Host": host}).texts("Name") == ["my.bucket"]
        assert s3.ask("DELETE", "/logs", headers={"Host": host}).status == 204
    assert s3.ask("HEAD", "/logs").status == 200
    assert s3.get("logs", "my.bucket").status == 404


def test_node_host_names_are_not_parsed_as_buckets() -> None:
    """One of them may end in another."""
    names = ["store.example.com", "n1.store.example.com"]
    s3 = S3Cluster(1, advertise={"names": names, "s3": "s3.example.com:9001"})
    s3.make_bucket()
    for host in (*names, "s3.example.com"):
        for prefix, path in (("", f"/{BUCKET}/k"), (f"{BUCKET}.", "/k")):
            assert s3.ask("PUT", path, b"x", {"Host": f"{prefix}{host}:9001"}).status == 200


def test_an_empty_part_is_read_as_no_bytes(s3: S3Cluster) -> None:
    """Some programs end each upload with an empty part, and others download part by part."""
    upload = s3.begin("ends-empty")
    upload.complete({1: upload.put(1, b"a" * 5 * MIB), 2: upload.put(2, b"")})
    parts = [s3.ask("GET", f"/{BUCKET}/ends-empty?partNumber={n}").body for n in (1, 2)]
    assert [len(part) for part in parts] == [5 * MIB, 0]


def test_settings_without_effect_are_read_as_they_were_set(s3: S3Cluster) -> None:
    """Terraform sets them, and waits until it reads the same."""
    header, rule = (
        "x-amz-transition-default-minimum-object-size",
        (
            "<LifecycleConfiguration><!-- old files --><Rule><ID>r</ID><Status>Enabled</Status>"
            "<Filter/><Expiration><Days>9</Days></Expiration></Rule></LifecycleConfiguration>"
        ),
    )
    for size in ("varies_by_storage_class", "all_storage_classes_128K"):
        s3.ask("PUT", f"/{BUCKET}?lifecycle", rule.encode(), {header: size})
        assert s3.ask("GET", f"/{BUCKET}?lifecycle").headers[header] == size
    for enabled in ("true", "false"):
        encryption = (
            "<ServerSideEncryptionConfiguration><Rule><ApplyServerSideEncryptionByDefault>"
            "<SSEAlgorithm>AES256</SSEAlgorithm></ApplyServerSideEncryptionByDefault>"
            f"<BucketKeyEnabled>{enabled}</BucketKeyEnabled></Rule>"
            "</ServerSideEncryptionConfiguration>"
        )
        assert s3.ask("PUT", f"/{BUCKET}?encryption", encryption.encode()).status == 200
        found = s3.ask("GET", f"/{BUCKET}?encryption")
        assert found.text("Rule/BucketKeyEnabled") == enabled
    s3.ask("DELETE", f"/{BUCKET}?encryption")
    s3.ask("DELETE", f"/{BUCKET}?lifecycle")


def test_scripts_of_a_web_page_run_only_if_its_bucket_has_a_host_name(s3: S3Cluster) -> None:
    """Else they could read other buckets on behalf of the person who opens the page."""
    s3.put("page", b"<script>", Content_Type="text/html")
    own = s3.ask("GET", "/page", headers={"Host": f"{BUCKET}.localhost"})
    assert "content-security-policy" not in own.headers
    assert s3.get("page").headers["content-security-policy"] == "sandbox"


@pytest.mark.long
def test_quota_counts_each_byte_once(s3: S3Cluster) -> None:
    """The parts of an upload have been counted when it is completed, so they may fill the bucket. A
    replaced file goes."""
    limit = b'{"max_bytes": 5242880, "conflicts": "latest", "quorum": "strict"}'
    assert s3.ask("PUT", "/v1/buckets/small", limit, port=API_PORT).status == 201
    upload = s3.begin("k", "small")
    parts = {1: upload.put(1, bytes(5 * MIB))}
    s3.cluster.pass_time(10)
    assert upload.complete(parts).status == 200
    s3.cluster.pass_time(10)
    assert s3.put("k", bytes(5 * MIB), "small").status == 200
    assert s3.ask("PUT", "/small/other", bytes(5 * MIB)).status == 403


def test_versions_and_siblings_exclude_each_other(s3: S3Cluster) -> None:
    versioned = b"<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>"
    assert s3.ask("PUT", "/v1/buckets/with-siblings", b"{}", port=API_PORT).status == 201
    refused = s3.ask("PUT", "/with-siblings?versioning", versioned)
    assert refused.error == (409, "InvalidBucketState")
    s3.make_bucket("with-versions")
    s3.ask("PUT", "/with-versions?versioning", versioned)
    path = "/v1/buckets/with-versions"
    changed = s3.ask("PATCH", path, b'{"max_bytes": 1000}', port=API_PORT)
    assert json.loads(changed.body)["conflicts"] == "latest"
    assert s3.ask("PATCH", path, b'{"conflicts": "siblings"}', port=API_PORT).status == 400


def test_file_without_an_intact_replica_is_not_an_internal_error() -> None:
    s3 = S3Cluster(1)
    s3.make_bucket()
    s3.put("k", bytes(range(256)) * 2000)
    s3.cluster.nodes["n1"].chunks.stored.clear()
    answer = s3.get("k")
    assert answer.error == (500, "InternalError")
    assert "intact replica of a part of this file" in (answer.text("Message") or "")
