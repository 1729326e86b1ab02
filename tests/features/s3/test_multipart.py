"""Uploads in parts: their ends, repetitions and mistakes.

Young S3 servers differ from AWS here, so that clients fail or lose data.
"""

from collections.abc import Callable
from typing import Any

import pytest
from twisted.internet.task import deferLater

from dynamo.errors import QuorumNotMet
from dynamo.features.s3.multipart import part_writer, pending
from dynamo.kernel.coordinator.bodies import uploads
from dynamo.kernel.coordinator.coordinator import Coordinator
from dynamo.kernel.coordinator.requests import PutRequest, WriteResult
from tests.support.s3 import BUCKET, MIB, PATIENCE_S, S3Cluster

OLD = b"the old object"


@pytest.mark.long
def test_an_upload_that_too_few_nodes_can_complete_fails_by_its_status() -> None:
    """Some clients take an error after status 200 for a success, and the file would be lost."""
    s3 = S3Cluster()
    s3.make_bucket()
    upload = s3.begin("k")
    etags = {1: upload.put(1, b"x")}
    s3.cluster.apart("n1")
    assert upload.complete(etags).error == (503, "SlowDown")
    copy = s3.ask("PUT", f"/{BUCKET}/k", headers={"x-amz-copy-source": f"{BUCKET}/k"})
    assert copy.error == (503, "SlowDown")


def test_completing_again_succeeds_with_the_same_etag(s3: S3Cluster) -> None:
    upload = s3.begin("again")
    parts = {1: upload.put(1, b"again")}
    both = s3.send_together(*(upload.completion(parts) for _ in range(2)))
    later = upload.complete(parts)
    assert {answer.status for answer in (*both, later)} == {200}
    assert len({answer.text("ETag") for answer in (*both, later)}) == 1
    assert s3.get("again").body == b"again"


@pytest.mark.parametrize("etag", ["", "0" * 32, "no MD5"])
def test_completing_again_with_other_parts_fails(s3: S3Cluster, etag: str) -> None:
    """The object does not consist of these parts, and a success would say so."""
    upload = s3.begin("others")
    parts = {1: upload.put(1, b"a" * 5 * MIB), 2: upload.put(2, b"b")}
    other = {1: etag or parts[1]}
    if not etag:
        both = s3.send_together(upload.completion(parts), upload.completion(other))
        assert sorted(answer.status for answer in both) == [200, 404]
    else:
        assert upload.complete(parts).status == 200
        assert upload.complete(other).error == (404, "NoSuchUpload")


def test_completing_again_succeeds_after_half_of_the_parts_were_deleted(
    s3: S3Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A node may fail after it has made the object, while it deletes the parts."""
    upload = s3.begin("cleaned", x_amz_meta_a="b", Content_Type="text/x")
    parts = {1: upload.put(1, b"a" * 5 * MIB), 2: upload.put(2, b"b")}
    delete, deleted = Coordinator.delete, list[str]()

    async def fail_later(self: Coordinator, bucket: str, key: str, **options: Any) -> WriteResult:
        if deleted:
            raise QuorumNotMet("delete", 0, 2)
        deleted.append(key)
        return await delete(self, bucket, key, **options)

    with monkeypatch.context() as failing:
        failing.setattr(Coordinator, "delete", fail_later)
        assert upload.complete(parts).status == 503
    assert upload.complete(parts).status == 200
    found = s3.get("cleaned")
    assert found.body == b"a" * 5 * MIB + b"b"
    assert (found.headers["content-type"], found.headers["x-amz-meta-a"]) == ("text/x", "b")
    assert s3.ask("GET", upload.path()).error == (404, "NoSuchUpload")


@pytest.mark.long
def test_upload_completes_despite_client_disconnect(
    s3: S3Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Its parts would count in the size of the bucket, beside the object."""
    upload = s3.begin("left")
    parts, store = {1: upload.put(1, b"x")}, Coordinator.put

    async def put(self: Coordinator, request: PutRequest) -> WriteResult:
        written = await store(self, request)
        if request.key == "left":
            await deferLater(self.clock, 2 * PATIENCE_S)  # type: ignore[arg-type]
        return written

    with monkeypatch.context() as slow:
        slow.setattr(Coordinator, "put", put)
        answers = s3.begin_sending(upload.completion(parts))
        s3.cluster.pass_time(3 * PATIENCE_S)
    assert [answer.failed for answer in answers] == ["timeout"]
    assert s3.get("left").body == b"x"
    assert s3.ask("GET", upload.path()).error == (404, "NoSuchUpload")


@pytest.mark.parametrize(
    ("change", "error"),
    [
        (lambda parts: {**parts, 2: '"0123456789abcdef0123456789abcdef"'}, "InvalidPart"),
        (lambda parts: {2: parts[2], 1: parts[1]}, "InvalidPartOrder"),
        (lambda parts: {**parts, 3: parts[3], 4: parts[4]}, "EntityTooSmall"),
        (lambda parts: {}, "MalformedXML"),
    ],
    ids=["etag", "order", "size", "nothing"],
)
def test_a_wrong_list_of_parts_leaves_the_upload_as_it_was(
    s3: S3Cluster, change: Callable[[dict[int, str]], dict[int, str]], error: str
) -> None:
    s3.put("second try", OLD)
    upload = s3.begin("second try")
    parts = {n: upload.put(n, b"%d" % n * (5 * MIB if n == 1 else 1)) for n in range(1, 5)}
    assert upload.complete(change(parts)).error == (400, error)
    assert s3.get("second try").body == OLD
    assert upload.complete({1: parts[1], 2: parts[2]}).status == 200
    assert s3.get("second try").body == b"1" * 5 * MIB + b"2"


def test_oversized_part_number_is_rejected(s3: S3Cluster) -> None:
    upload = s3.begin("endless")
    part = f"<Part><PartNumber>{'1'.zfill(9)}{'1' * 5000}</PartNumber></Part>"
    body = f"<CompleteMultipartUpload>{part}</CompleteMultipartUpload>"
    assert s3.ask("POST", upload.path(), body.encode()).error == (400, "MalformedXML")


def test_parts_may_have_gaps_and_be_sent_again(s3: S3Cluster) -> None:
    upload = s3.begin("gaps")
    upload.put(3, b"first try")
    parts = {3: upload.put(3, b"a" * 5 * MIB), 9000: upload.put(9000, b"end")}
    wrong = s3.ask("PUT", upload.path(5), b"lost", {"Content-MD5": "AAAAAAAAAAAAAAAAAAAAAA=="})
    assert wrong.error == (400, "BadDigest")
    assert s3.ask("GET", upload.path()).texts("Part/PartNumber") == ["3", "9000"]
    assert upload.complete(parts).status == 200
    assert s3.get("gaps").body == b"a" * 5 * MIB + b"end"


def test_parts_that_exceed_the_largest_object_are_rejected_immediately(
    s3: S3Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The client would otherwise send terabytes before it learns that nobody can store them."""
    monkeypatch.setattr(part_writer, "CHUNKS_MAX", 11)
    upload, body = s3.begin("huge"), b"a" * 5 * MIB
    etags = {1: upload.put(1, body), 3: upload.put(3, body)}
    assert upload.put(3, body) == etags[3]  # It replaces the first one.
    assert s3.ask("PUT", upload.path(4), body).error == (400, "EntityTooLarge")
    assert s3.ask("PUT", upload.path(4), b"a short last part").error == (400, "EntityTooLarge")
    assert s3.ask("PUT", upload.path(3), body + b"a").error == (400, "EntityTooLarge")
    monkeypatch.setattr(uploads, "CHUNKS_MAX", 10)  # With the list of parts there is one more.
    assert upload.complete(etags).error == (400, "EntityTooLarge")
    monkeypatch.setattr(uploads, "CHUNKS_MAX", 11)
    assert upload.complete(etags).status == 200


def test_upload_listing_passes_a_prefix_with_the_highest_code_point(
    s3: S3Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The next page of uploads must not begin before the last one."""
    monkeypatch.setattr(pending, "_LIST_MAX", 2)
    s3.make_bucket("grouped")
    for number in range(5):
        s3.begin(f"group/\U0010ffff{number}", "grouped")
    listed = s3.ask("GET", "/grouped?uploads&delimiter=/")
    assert listed.texts("CommonPrefixes/Prefix") == ["group/"]


def test_a_malformed_checksum_is_rejected_before_the_parts_are_compared(s3: S3Cluster) -> None:
    upload = s3.begin("malformed", x_amz_checksum_algorithm="SHA256")
    etags = {1: upload.put(1, b"part")}
    assert upload.complete(etags).error == (400, "InvalidRequest"), "no checksum of the part"
    assert upload.complete(etags, x_amz_checksum_sha256="bad").error == (400, "BadDigest")
