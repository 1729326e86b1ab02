"""Encryption of S3 objects: with the client's keys, with the cluster's, and by default."""

from itertools import pairwise

import pytest

from tests.support.cluster import API_PORT
from tests.support.http import multipart
from tests.support.s3 import BUCKET, MIB, PartsUpload, S3Cluster, customer_key

SSE = "x-amz-server-side-encryption"
SOURCE = "x-amz-copy-source-server-side-encryption"
MINE, OTHER = customer_key(1), customer_key(2)
CLUSTERS = {SSE: "AES256"}
SMALL, LARGE = b"secret " * 9, b"secret " * 200_000
V1 = f"/v1/buckets/{BUCKET}/objects/"


def stored_bytes(s3: S3Cluster) -> bytes:
    """Return all records and chunks that are on the disks of the nodes."""
    found: list[bytes] = []
    for node in s3.cluster.nodes.values():
        found += [row for _, row in node.engine.view().scan("records", b"")]
        found += node.drive.chunks.values()
    return b"".join(found)


@pytest.mark.parametrize("body", [SMALL, LARGE], ids=["small", "large"])
@pytest.mark.parametrize("headers", [MINE, CLUSTERS], ids=["customer", "cluster"])
def test_an_encrypted_object_is_read_again(
    s3: S3Cluster, headers: dict[str, str], body: bytes
) -> None:
    path = f"/{BUCKET}/encrypted"
    made = s3.ask("PUT", path, body, headers)
    reads = headers if headers is MINE else {}
    answers = [made, s3.ask("GET", path, headers=reads), s3.ask("HEAD", path, headers=reads)]
    shown = {n.lower(): v for n, v in headers.items() if not n.endswith("-key")}
    for answer in answers:
        assert answer.status == 200
        assert {n: v for n, v in answer.headers.items() if n.startswith(SSE)} == shown
    assert answers[1].body == body
    middle = s3.ask("GET", path, headers={**reads, "Range": "bytes=17-42"})
    assert (middle.status, middle.body) == (206, body[17:43])


@pytest.mark.parametrize(
    ("stored", "sent", "error"),
    [
        (MINE, {}, (400, "InvalidRequest")),
        (MINE, OTHER, (403, "AccessDenied")),
        (CLUSTERS, MINE, (400, "InvalidRequest")),
        ({}, MINE, (400, "InvalidRequest")),
        (CLUSTERS, CLUSTERS, (400, "InvalidArgument")),
    ],
    ids=["no key", "other key", "needless for the cluster's", "needless", "on a read"],
)
def test_an_encrypted_object_is_read_with_its_own_key_only(
    s3: S3Cluster, stored: dict[str, str], sent: dict[str, str], error: tuple[int, str]
) -> None:
    path = f"/{BUCKET}/locked"
    assert s3.ask("PUT", path, SMALL, stored).status == 200
    assert s3.ask("GET", path, headers=sent).error == error
    assert s3.ask("HEAD", path, headers=sent).status == error[0]


def without(name: str, **more: str) -> dict[str, str]:
    """Return the headers of a customer key without one of them, and with `more`."""
    kept = {n: v for n, v in MINE.items() if not n.endswith(name)}
    return kept | {f"{SSE}-customer-{n.replace('_', '-')}": v for n, v in more.items()}


@pytest.mark.parametrize(
    ("headers", "error"),
    [
        (without("-algorithm"), "InvalidArgument"),
        (without("-algorithm", algorithm="DES"), "InvalidEncryptionAlgorithmError"),
        (without("-key"), "InvalidArgument"),
        (without("-key", key="c2hvcnQ="), "InvalidArgument"),
        (without("-MD5"), "InvalidArgument"),
        (without("-MD5", key_MD5="AAAAAAAAAAAAAAAAAAAAAA=="), "InvalidArgument"),
        ({**MINE, **CLUSTERS}, "InvalidArgument"),
        ({SSE: "AES128"}, "InvalidArgument"),
        ({SSE: "aws:kms"}, "NotImplemented"),
        ({**CLUSTERS, f"{SSE}-aws-kms-key-id": "k"}, "InvalidArgument"),
    ],
    ids=str,
)
def test_malformed_encryption_headers_store_nothing(
    s3: S3Cluster, headers: dict[str, str], error: str
) -> None:
    assert s3.ask("PUT", f"/{BUCKET}/malformed", SMALL, headers).code == error
    assert s3.get("malformed").status == 404


def test_a_customer_key_is_rejected_where_others_could_read_it() -> None:
    remote = S3Cluster(2, client_ip="10.1.0.1")
    remote.make_bucket()
    answer = remote.ask("PUT", f"/{BUCKET}/k", SMALL, MINE)
    assert answer.error == (400, "InvalidRequest")


def complete(upload: PartsUpload, headers: dict[str, str]) -> None:
    parts = {}
    for number, body in ((1, b"a" * 5 * MIB), (4, b"lost"), (4, SMALL)):
        answer = upload.s3.ask("PUT", upload.path(number), body, headers)
        assert answer.status == 200, answer
        parts[number] = answer.headers["etag"]
    assert upload.complete(parts).status == 200


@pytest.mark.parametrize("headers", [MINE, CLUSTERS], ids=["customer", "cluster"])
def test_a_multipart_upload_is_encrypted(s3: S3Cluster, headers: dict[str, str]) -> None:
    upload = s3.begin("in parts", **headers)
    reads = headers if headers is MINE else {}
    if headers is MINE:
        for wrong in ({}, OTHER):
            refused = s3.ask("PUT", upload.path(1), SMALL, wrong)
            assert refused.error == (400, "InvalidRequest")
    complete(upload, reads)
    whole = b"a" * 5 * MIB + SMALL
    assert s3.ask("GET", upload.object_path, headers=reads).body == whole
    spans = {"Range": f"bytes={5 * MIB - 3}-{5 * MIB + 5}"}
    border = s3.ask("GET", upload.object_path, headers={**reads, **spans})
    assert border.body == b"aaa" + SMALL[:6]
    second = s3.ask("GET", f"{upload.object_path}?partNumber=4", headers=reads)
    assert second.body == SMALL


def test_a_part_is_copied_into_an_upload_with_a_customer_key(s3: S3Cluster) -> None:
    s3.put("source", LARGE)
    upload = s3.begin("copied part", **MINE)
    part = s3.ask("PUT", upload.path(1), headers={"x-amz-copy-source": f"{BUCKET}/source", **MINE})
    assert part.status == 200, part
    parts = {1: part.text("ETag")}
    assert upload.complete(parts, **OTHER).error == (400, "InvalidRequest")
    assert upload.complete(parts, **MINE).status == 200
    assert s3.ask("GET", upload.object_path, headers=MINE).body == LARGE


@pytest.mark.parametrize("body", [SMALL, LARGE], ids=["small", "large"])
def test_copies_can_change_the_encryption(s3: S3Cluster, body: bytes) -> None:
    """Every form is copied to every form, in a chain."""
    forms = {"plain": {}, "mine": MINE, "other": OTHER, "cluster": CLUSTERS}
    order = ("plain", "mine", "other", "cluster", "plain", "cluster", "mine", "plain")
    path = f"/{BUCKET}/chain"
    assert s3.ask("PUT", path + "0", body).status == 200
    for step, (source, target) in enumerate(pairwise(order)):
        new = forms[target]
        opens = {n.replace(SSE, SOURCE): v for n, v in forms[source].items() if "customer" in n}
        headers = {"x-amz-copy-source": f"{path}{step}", **opens, **new}
        copied = s3.ask("PUT", f"{path}{step + 1}", headers=headers)
        assert copied.status == 200, (source, target, copied)
        reads = {} if new == CLUSTERS else new
        found = s3.ask("GET", f"{path}{step + 1}", headers=reads)
        assert found.body == body, (source, target)
        assert found.headers["etag"] == copied.text("ETag")


@pytest.mark.long
def test_a_bucket_can_encrypt_by_default_on_every_api(s3: S3Cluster) -> None:
    s3.make_bucket("safe")
    rule = f"{'/safe'}?encryption"
    missing = "ServerSideEncryptionConfigurationNotFoundError"
    assert s3.ask("GET", rule).error == (404, missing)
    default = "<ApplyServerSideEncryptionByDefault><SSEAlgorithm>{}</SSEAlgorithm>"
    default += "</ApplyServerSideEncryptionByDefault>"
    for algorithm, status in (("aws:kms", 501), ("DES", 400), ("AES256", 200)):
        told = f"<Rule>{default.format(algorithm)}</Rule>"
        told = f"<ServerSideEncryptionConfiguration>{told}</ServerSideEncryptionConfiguration>"
        assert s3.ask("PUT", rule, told.encode()).status == status
    algorithm = "Rule/ApplyServerSideEncryptionByDefault/SSEAlgorithm"
    assert s3.ask("GET", rule).text(algorithm) == "AES256"
    marks = b"first mark", b"second mark", b"third mark", b"fourth mark"
    assert s3.put("s3", marks[0], "safe").headers[SSE] == "AES256"
    v1 = s3.ask("PUT", "/v1/buckets/safe/objects/v1", marks[1], port=API_PORT)
    assert v1.status == 200
    large = s3.ask("PUT", "/v1/buckets/safe/objects/large", marks[2] + LARGE, port=API_PORT)
    assert large.status == 200
    form, kind = multipart(
        ("file", marks[3], "f"), ("name", b"form", None), ("bucket", b"safe", None)
    )
    made = s3.ask("POST", "/create/file/", form, {"Content-Type": kind}, port=API_PORT)
    assert made.status == 200, made
    bodies = {"s3": marks[0], "v1": marks[1], "large": marks[2] + LARGE, "form": marks[3]}
    for key, body in bodies.items():
        assert s3.get(key, "safe").body == body
        assert s3.ask("GET", f"/v1/buckets/safe/objects/{key}", port=API_PORT).body == body
    assert not [mark for mark in marks if mark in stored_bytes(s3)]
    assert s3.ask("DELETE", rule).status == 204
    s3.put("plain", b"plain mark", "safe")
    assert b"plain mark" in stored_bytes(s3), "this test sees what is not encrypted"


def test_a_bucket_can_block_customer_keys(s3: S3Cluster) -> None:
    s3.make_bucket("blocks")
    assert s3.ask("PUT", "/blocks/mine", LARGE, MINE).status == 200
    rule = (
        "<ServerSideEncryptionConfiguration><Rule><BlockedEncryptionTypes><EncryptionType>{}"
        "</EncryptionType></BlockedEncryptionTypes></Rule></ServerSideEncryptionConfiguration>"
    )
    from_mine = {"x-amz-copy-source": "/blocks/mine", **customer_key(1, SOURCE), **MINE}
    for blocked, status in (("SSE-C", 403), ("NONE", 200)):
        assert s3.ask("PUT", "/blocks?encryption", rule.format(blocked).encode()).status == 200
        told = s3.ask("GET", "/blocks?encryption")
        assert told.text("Rule/BlockedEncryptionTypes/EncryptionType") == blocked
        assert s3.ask("PUT", "/blocks/new", b"x", MINE).status == status
        assert s3.ask("POST", "/blocks/parts?uploads", headers=MINE).status == status
        assert s3.ask("PUT", "/blocks/copy", headers=from_mine).status == status
        assert s3.ask("GET", "/blocks/mine", headers=MINE).body == LARGE
    assert s3.ask("PUT", "/blocks?encryption", rule.format("AES256").encode()).status == 400


def test_files_with_a_customer_key_are_rejected_by_other_apis(s3: S3Cluster) -> None:
    for key, body in (("small", SMALL), ("large", LARGE)):
        assert s3.ask("PUT", f"/{BUCKET}/{key}", body, MINE).status == 200
        answer = s3.ask("GET", V1 + key, port=API_PORT)
        assert answer.status == 400
        assert b'"customer_key_missing"' in answer.body


def test_attributes_need_the_key_too(s3: S3Cluster) -> None:
    assert s3.ask("PUT", f"/{BUCKET}/described", SMALL, MINE).status == 200
    wanted = {"x-amz-object-attributes": "ObjectSize"}
    path = f"/{BUCKET}/described?attributes"
    assert s3.ask("GET", path, headers=wanted).error == (400, "InvalidRequest")
    described = s3.ask("GET", path, headers={**wanted, **MINE})
    assert described.text("ObjectSize") == str(len(SMALL))
