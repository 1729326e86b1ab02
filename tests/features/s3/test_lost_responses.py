"""Requests that a client of S3 sends again through another node, because an answer was lost.

The AWS SDKs give all tries of a request the same `amz-sdk-invocation-id`, and number them. A try
may also be late, and arrive when the client has made newer changes.
"""

import json
from itertools import count
from types import SimpleNamespace
from typing import Any

import pytest

from dynamo.rest.parameters import read_idempotent_attempt
from tests.support.cluster import API_PORT
from tests.support.s3 import ADMIN, BUCKET, WITH_KEYS, Answer, S3Cluster

VERSIONED = b"<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>"
TAGS = b"<Tagging><TagSet><Tag><Key>k</Key><Value>%b</Value></Tag></TagSet></Tagging>"

_ids = count(1)


class Invocation:
    """A request that can be sent several times."""

    def __init__(self, s3: S3Cluster, method: str, path: str, body: bytes = b"") -> None:
        self._s3, self._request, self._id = s3, (method, path, body), f"id-{next(_ids)}"

    def send(self, attempt: int) -> Answer:
        """Send the request through a node that depends on the number of the try."""
        headers = {
            "amz-sdk-invocation-id": self._id,
            "amz-sdk-request": f"attempt={attempt}" + "; max=3" * (attempt > 1),
        }
        return self._s3.ask(*self._request, headers, at=f"n{attempt}")


@pytest.mark.parametrize(
    ("header", "first"),
    [
        ("attempt=1", True),
        ("attempt=1; max=3", True),
        ("ttl=20261220T170000Z; attempt=1; max=3", True),
        ("attempt=2; max=3", False),
        ("attempt=11", False),
        ("", False),
    ],
)
def test_the_first_attempt_is_known_by_its_number(header: str, first: bool) -> None:
    """It needs no search for earlier ones. boto3 sends no `max` with it."""
    fields = {b"amz-sdk-invocation-id": b"id", b"amz-sdk-request": header.encode()}
    request: Any = SimpleNamespace(head=SimpleNamespace(method=b"PUT", fields=fields))
    attempt = read_idempotent_attempt(request)
    assert attempt is not None
    assert attempt.first == first


def test_deleting_a_bucket_succeeds_again(s3: S3Cluster) -> None:
    s3.make_bucket("gone")
    deletion = Invocation(s3, "DELETE", "/gone")
    assert [deletion.send(1).status, deletion.send(2).status] == [204, 204]
    s3.make_bucket("gone")
    assert deletion.send(3).status == 204
    assert s3.ask("HEAD", "/gone").status == 200
    assert Invocation(s3, "DELETE", "/absent").send(1).error == (404, "NoSuchBucket")


def test_retried_upload_creation_returns_the_same_upload_id(s3: S3Cluster) -> None:
    s3.begin("begun")
    beginning = Invocation(s3, "POST", f"/{BUCKET}/begun?uploads")
    one, again = beginning.send(1), beginning.send(2)
    assert one.text("UploadId") == again.text("UploadId")
    assert len(s3.ask("GET", f"/{BUCKET}?uploads&prefix=begun").texts("Upload")) == 2


def test_aborting_an_upload_succeeds_again(s3: S3Cluster) -> None:
    abortion = Invocation(s3, "DELETE", s3.begin("aborted").path())
    assert [abortion.send(1).status, abortion.send(2).status] == [204, 204]
    assert abortion.send(1).error == (404, "NoSuchUpload")


def test_aborting_a_completed_upload_fails(s3: S3Cluster) -> None:
    upload = s3.begin("completed")
    upload.complete({1: upload.put(1, b"x")})
    assert Invocation(s3, "DELETE", upload.path()).send(2).error == (404, "NoSuchUpload")


@pytest.mark.parametrize("part", ["versioning", "tagging"])
def test_a_late_configuration_of_a_bucket_does_not_undo_a_newer_one(
    s3: S3Cluster, part: str
) -> None:
    def change(value: bytes) -> Invocation:
        body = VERSIONED.replace(b"Enabled", value) if part == "versioning" else TAGS % value
        return Invocation(s3, "PUT", f"/{BUCKET}?{part}", body)

    older, newer = change(b"Enabled"), change(b"Suspended")
    assert older.send(2).status in (200, 204)
    assert newer.send(1).status in (200, 204)
    assert older.send(1).status in (200, 204)
    assert b"Suspended" in s3.ask("GET", f"/{BUCKET}?{part}").body


def test_an_upload_is_not_rejected_because_of_its_own_bytes(s3: S3Cluster) -> None:
    """The first try has filled the bucket, which keeps all versions."""
    limit = b'{"max_bytes": 15, "conflicts": "latest", "quorum": "strict"}'
    assert s3.ask("PUT", "/v1/buckets/narrow", limit, port=API_PORT).status == 201
    assert s3.ask("PUT", "/narrow?versioning", VERSIONED).status == 200
    upload = Invocation(s3, "PUT", "/narrow/k", b"ten bytes.")
    stored = upload.send(1)
    s3.cluster.pass_time(10)
    again = upload.send(2)
    assert (again.status, again.headers["x-amz-version-id"]) == (
        200,
        stored.headers["x-amz-version-id"],
    )
    assert s3.ask("PUT", "/narrow/k", b"ten others").error == (403, "QuotaExceeded")


def test_a_late_part_does_not_replace_a_newer_one(s3: S3Cluster) -> None:
    upload = s3.begin("parts")
    older = Invocation(s3, "PUT", upload.path(1), b"older")
    assert older.send(2).status == 200
    etag = upload.put(1, b"newer")
    assert older.send(1).status == 409
    assert upload.complete({1: etag}).status == 200
    assert s3.get("parts").body == b"newer"


def test_a_retried_tagging_stays_with_the_version_that_it_was_for(s3: S3Cluster) -> None:
    s3.make_bucket("kept")
    s3.ask("PUT", "/kept?versioning", VERSIONED)
    s3.put("k", b"old", "kept")
    tagging = Invocation(s3, "PUT", "/kept/k?tagging", TAGS % b"for the old")
    assert tagging.send(1).status == 200
    s3.put("k", b"new", "kept", x_amz_tagging="k=for+the+new")
    for attempt in (1, 2):
        assert tagging.send(attempt).status == 200
        assert s3.ask("GET", "/kept/k?tagging").texts("TagSet/Tag/Value") == ["for the new"]


def test_a_retried_delete_of_one_version_spares_a_newer_file(s3: S3Cluster) -> None:
    """Programs that empty a bucket delete each version that is listed. It is `null` here."""
    s3.put("null", b"old")
    deletion = Invocation(s3, "DELETE", f"/{BUCKET}/null?versionId=null")
    assert deletion.send(1).status == 204
    s3.put("null", b"new")
    assert deletion.send(2).status == 204
    assert s3.get("null").body == b"new"


def test_late_request_neither_restores_nor_revokes_a_grant() -> None:
    s3 = S3Cluster(**WITH_KEYS)
    owner = {"Authorization": f"Bearer {ADMIN}", "Content-Type": "application/json"}
    key = s3.make_key("friend")["id"]
    assert s3.ask("PUT", "/v1/buckets/b", b"{}", owner, port=API_PORT).status == 201

    def ask(method: str, retry_key: str, at: str) -> int:
        body = b'{"right": "read"}' if method == "PUT" else b""
        headers = {**owner, "Idempotency-Key": retry_key}
        path = f"/v1/buckets/b/keys/{key}"
        return s3.ask(method, path, body, headers, at=at, port=API_PORT).status

    def rights() -> int:
        answer = s3.ask("GET", "/v1/buckets/b/keys", headers=owner, port=API_PORT)
        return len(json.loads(answer.body)["rights"])

    assert (ask("PUT", "give", "n1"), rights()) == (200, 1)
    assert (ask("DELETE", "take", "n1"), rights()) == (204, 0)
    assert (ask("PUT", "give", "n2"), rights()) == (409, 0)
    assert (ask("PUT", "give again", "n1"), rights()) == (200, 1)
    assert (ask("DELETE", "take", "n3"), rights()) == (204, 1)
