"""Objects whose lists of chunks are so long that a GET or HEAD leaves them out."""

import random
from typing import Any

import pytest

from dynamo.kernel.storage import row_summaries
from dynamo.kernel.storage.row_codec import RECORD_ROWS
from dynamo.kernel.wire.peer_messages import ChunkListRead
from tests.support.s3 import MIB, S3Cluster

ENABLED = b"<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>"
FIRST, LAST = (random.Random(size).randbytes(size) for size in (5 * MIB + 77, 70_000))


@pytest.mark.parametrize("keeps_versions", [False, True])
@pytest.mark.long
def test_an_encrypted_object_in_uneven_parts_is_read_and_copied(
    monkeypatch: pytest.MonkeyPatch, keeps_versions: bool
) -> None:
    monkeypatch.setattr(row_summaries, "PAGE_CHUNKS", 2)
    monkeypatch.setattr(row_summaries, "ROW_BYTES_MIN", 64)
    s3, whole, asked = S3Cluster(), FIRST + LAST, []
    s3.make_bucket("long")
    if keeps_versions:
        assert s3.ask("PUT", "/long?versioning", ENABLED).status == 200
    upload = s3.begin("k", "long", x_amz_server_side_encryption="AES256")
    assert upload.complete({1: upload.put(1, FIRST), 2: upload.put(2, LAST)}).status == 200
    for node in s3.cluster.nodes.values():
        answer = node.local.handlers[ChunkListRead]
        node.local.handlers[ChunkListRead] = lambda op, real=answer: asked.append(op) or real(op)

    assert s3.ask("HEAD", "/long/k").headers["content-length"] == str(len(whole))
    assert not asked
    for start in (0, 2 * MIB - 1, len(FIRST) - 1, len(FIRST), len(whole) - 3):
        answer = s3.ask("GET", "/long/k", headers={"Range": f"bytes={start}-{start + 2}"})
        assert answer.body == whole[start : start + 3]
    assert asked
    assert s3.ask("GET", "/long/k?partNumber=2").body == LAST

    # A copy needs the whole list.
    headers = {"x-amz-copy-source": "long/k", "x-amz-server-side-encryption": "AES256"}
    assert s3.ask("PUT", "/long/copy", headers=headers).status == 200
    assert s3.ask("GET", "/long/copy").body == whole


@pytest.mark.long
def test_later_parts_of_8_mib_get_large_chunks() -> None:
    s3, body = S3Cluster(1), random.Random(0).randbytes(8 * MIB)
    s3.make_bucket("long")
    upload = s3.begin("k", "long", x_amz_server_side_encryption="AES256")
    parts = {12: body, 13: body, 14: LAST}
    assert upload.complete({n: upload.put(n, part) for n, part in parts.items()}).status == 200
    node = s3.cluster.nodes["n1"]
    (version,) = node.records.read(node.buckets.get("long").bucket_id, b"k").versions
    assert version.sizes[:-1] == (*[MIB] * 8, 4 * MIB, 4 * MIB, len(LAST))
    assert s3.ask("GET", "/long/k").body == body + body + LAST
    headers = {"Range": f"bytes={8 * MIB - 2}-{8 * MIB + 1}"}
    assert s3.ask("GET", "/long/k", headers=headers).body == body[-2:] + body[:2]


def test_part_copies_and_reads_of_attributes_do_not_decode_the_whole_list(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    s3, body, decoded = S3Cluster(), random.Random(0).randbytes(70_000), []
    s3.ask("PUT", "/long", headers={"x-amz-bucket-object-lock-enabled": "true"})
    for node in s3.cluster.up:
        node.coordinator.bodies.chunk_bytes = 500
        node.coordinator.bodies.inline_max = 499
    assert s3.put("k", body, "long", x_amz_object_lock_legal_hold="ON").status == 200
    s3.cluster.pass_time(1)
    codec = type(RECORD_ROWS["records"])
    decode = codec.decode

    def count_digests(*arguments: Any) -> Any:
        value = decode(*arguments)
        decoded.extend(len(version.chunks) for version in getattr(value, "versions", ()))
        return value

    monkeypatch.setattr(codec, "decode", count_digests)
    upload = s3.begin("copy", "long")
    assert upload.copy(1, "long/k", "bytes=1000-1999").status == 200
    for query in ("tagging", "acl", "legal-hold", "attributes"):
        headers = {"x-amz-object-attributes": "ObjectSize"} if query == "attributes" else {}
        assert s3.ask("GET", f"/long/k?{query}", headers=headers).status == 200
    assert max(decoded, default=0) < row_summaries.PAGE_CHUNKS
    assert upload.complete_all().status == 200
    assert s3.get("copy", "long").body == body[1000:2000]
