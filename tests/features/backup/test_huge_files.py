"""Backups and restores of huge files, with all sizes scaled down."""

import pytest

from dynamo.cli.backup.engine import bucket_restore, restore_verification
from dynamo.client.failure import Failure
from dynamo.features.record_transfer.content_comparison import has_same_content
from dynamo.features.record_transfer.rules import protocol
from dynamo.kernel.coordinator.replicas import Replicas
from tests.features.backup.test_damaged_files import corrupt_chunks
from tests.features.erasure_coding.cluster import content
from tests.support.cluster import TestCluster
from tests.support.s3 import ADMIN, BUCKET
from tests.support.varied_store import VariedStore

CHUNK = 100
BODY = content(41 * CHUNK)


def scale_down(cluster, large_body_bytes=8 * CHUNK) -> None:
    for node in cluster.up:
        bodies = node.coordinator.bodies
        bodies.inline_max = CHUNK - 1
        bodies.chunk_bytes = CHUNK
        bodies.large_body_bytes = large_body_bytes


def stored_version(operator):
    return operator.s3.cluster.up[0].owned("a", BUCKET).versions[0]


@pytest.fixture(autouse=True)
def _small_segments(monkeypatch) -> None:
    monkeypatch.setattr(protocol, "SEGMENT_BYTES", 4 * CHUNK)
    monkeypatch.setattr(protocol, "HUGE_SEGMENT_BYTES", 16 * CHUNK)
    monkeypatch.setattr(protocol, "SEGMENTS_MAX", 5)
    monkeypatch.setattr(bucket_restore, "SMALL_CHUNK_BYTES", CHUNK)
    monkeypatch.setattr(bucket_restore, "LONG_JOIN_BYTES", len(BODY))
    monkeypatch.setattr(restore_verification, "RANGE_BYTES", 4 * CHUNK)


@pytest.mark.parametrize("large_body_bytes", [8 * CHUNK, 100 * CHUNK])
def test_a_restored_file_has_the_same_chunks(old, new, large_body_bytes):
    scale_down(old.s3.cluster, large_body_bytes)
    scale_down(new.s3.cluster)
    old.s3.put("a", BODY)
    old.run("make dir")
    assert new.counts("restore dir") == {"restored": 1}
    assert new.asked["segments"] == 2
    assert new.s3.get("a").body == BODY
    assert stored_version(new).chunks == stored_version(old).chunks


def test_segments_are_not_sent_again_after_a_lost_response(old, new):
    scale_down(old.s3.cluster)
    old.s3.put("a", BODY)
    old.run("make dir")

    def lose_response(route, body):
        if route == "files":
            raise Failure("The node did not respond.")
        return body

    new.cut = lose_response
    assert new.counts("restore dir") == {"restored": 1}
    assert (new.asked["segments"], new.asked["files"]) == (2, 1)
    assert new.s3.get("a").body == BODY


def test_verifying_a_range_does_not_read_the_whole_list(old, monkeypatch):
    scale_down(old.s3.cluster)
    old.s3.put("a", BODY)
    old.run("make dir")
    read = Replicas.read
    are_brief = []

    def note_read(replicas, bucket, key, options, *more):
        are_brief.append(options.brief)
        return read(replicas, bucket, key, options, *more)

    monkeypatch.setattr(Replicas, "read", note_read)
    assert old.counts("restore dir") == {"same": 1}
    assert are_brief.count(False) <= 1 < old.asked["verify"] <= are_brief.count(True)


def test_a_locked_version_is_repaired_although_it_is_chunked_differently(old):
    scale_down(old.s3.cluster, 100 * CHUNK)
    store = VariedStore(old.send, ADMIN)
    store.do("", "PUT", "/locked", b"", {"x-amz-bucket-object-lock-enabled": "true"})
    old.s3.put("a", BODY[: 3 * CHUNK], "locked")
    store.configure("/locked/a", "legal-hold", "ON", "")
    old.run("make dir")
    corrupt_chunks(*old.s3.cluster.up)
    scale_down(old.s3.cluster, 2 * CHUNK)
    assert old.counts("restore dir") == {"restored": 1}
    assert old.s3.ask("GET", "/locked/a").body == BODY[: 3 * CHUNK]


@pytest.mark.parametrize("other", [BODY, b"x" + BODY[1:], BODY[:-1] + b"x", BODY[:-1]], ids=len)
def test_only_the_same_bytes_match_the_digests_of_other_chunks(other):
    cluster = TestCluster(1)
    node = cluster.nodes["n1"]
    for key, body, large_body_bytes in (("a", BODY, 100 * CHUNK), ("b", other, CHUNK)):
        scale_down(cluster, large_body_bytes)
        cluster.put("n1", key, body)
    small, large = (node.owned(key).versions[0] for key in "ab")
    for versions in ((small, large), (large, small)):
        assert cluster.run(has_same_content(node.coordinator, *versions)) == (other == BODY)
