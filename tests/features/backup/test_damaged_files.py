"""A restore repairs the files that the cluster lists but cannot read."""

import pytest

from dynamo.features.record_transfer.ingest import RecordImporter
from dynamo.kernel.coordinator.requests import STRICT, PutRequest, Upload
from tests.features.backup.conftest import Operator
from tests.features.erasure_coding.cluster import content
from tests.features.erasure_coding.test_s3 import wait_until_coded
from tests.support.cluster import API_PORT, Body
from tests.support.s3 import ADMIN, BUCKET, MIB, S3Cluster, customer_key
from tests.support.varied_store import VariedStore

BODY = content(MIB + 70_000)


def corrupt_chunks(*nodes) -> None:
    for node in nodes:
        stored = node.chunks.stored
        assert stored
        stored.update({digest: bytes(len(data)) for digest, data in stored.items()})


@pytest.mark.parametrize("headers", [{}, customer_key(1)])
@pytest.mark.long
def test_an_unreadable_file_is_restored(old, headers):
    old.s3.put("a", BODY, **headers)
    old.run("make dir")
    corrupt_chunks(*old.s3.cluster.up)
    assert old.counts("restore dir --dry-run") == {"restored": 1}
    assert old.counts("restore dir") == {"restored": 1}
    assert old.s3.get("a", **headers).body == BODY
    assert old.counts("restore dir") == {"same": 1}


@pytest.mark.long
def test_an_unreadable_multipart_file_is_restored(old):
    upload = old.s3.begin("a")
    upload.complete({1: upload.put(1, BODY)})
    old.run("make dir")
    corrupt_chunks(*old.s3.cluster.up)
    assert old.counts("restore dir") == {"restored": 1}
    assert old.s3.ask("GET", f"/{BUCKET}/a?partNumber=1").body == BODY


def test_old_version_keeps_its_id_order_and_lock(old):
    store = VariedStore(old.send, ADMIN)
    store.do("", "PUT", "/locked", b"", {"x-amz-bucket-object-lock-enabled": "true"})
    first = old.s3.put("a", BODY, "locked").headers["x-amz-version-id"]
    store.configure("/locked/a", "legal-hold", "ON", "")
    old.s3.put("a", b"second", "locked")
    history = old.s3.history("locked")
    old.run("make dir")
    corrupt_chunks(*old.s3.cluster.up)
    assert old.counts("restore dir") == {"restored": 1, "same": 1}
    assert old.s3.history("locked") == history
    assert old.s3.ask("GET", f"/locked/a?versionId={first}").body == BODY
    assert store.do("", "GET", f"/locked/a?legal-hold&versionId={first}").text("Status") == "ON"


def test_a_newer_sibling_survives_the_repair(old):
    old.s3.call("PUT", "/v1/buckets/carts", status=201)
    old.s3.put("a", BODY, "carts")
    old.run("make dir")
    cluster = old.s3.cluster
    (node,) = cluster.up
    cluster.run(
        node.coordinator.put(
            PutRequest("carts", "a", Upload(body=Body(b"later")), context={}, options=STRICT)
        )
    )
    corrupt_chunks(node)
    assert old.counts("restore dir") == {"restored": 1}
    siblings = cluster.run(node.coordinator.get("carts", "a", options=STRICT)).record.siblings()
    assert [version.size for version in siblings] == [len(b"later"), len(BODY)]


@pytest.mark.long
def test_a_file_whose_only_record_is_corrupt_is_restored(old):
    old.s3.put("a", b"small")
    old.run("make dir")
    old.s3.cluster.up[0].damage("a", bucket=BUCKET)
    old.before = lambda route, body: old.s3.cluster.pass_time(0.25)
    assert old.counts("restore dir") == {"restored": 1}
    assert old.s3.get("a").body == b"small"


@pytest.mark.long
def test_a_file_that_stays_unreadable_is_reported_and_fails_the_restore(old, monkeypatch):
    async def write_nothing(*_):
        pass

    old.s3.put("film", BODY)
    old.run("make dir")
    corrupt_chunks(*old.s3.cluster.up)
    monkeypatch.setattr(RecordImporter, "_write_version", write_nothing)
    assert "film: The cluster still cannot read it" in old.run("restore dir", 1).stderr


@pytest.mark.parametrize("remedy", ["restore", "upload"])
def test_a_file_that_lost_too_many_fragments_is_restored_and_coded_again(remedy):
    s3, body = S3Cluster(3), content(4 * MIB)
    s3.make_bucket()
    code = b'{"code": "2+1", "after_s": 0, "force": true}'
    assert s3.ask("PUT", f"/v1/buckets/{BUCKET}/code", code, port=API_PORT).status == 200
    s3.put("film", body)
    wait_until_coded(s3)
    operator = Operator(s3)
    operator.run("make dir")
    corrupt_chunks(*s3.cluster.up[1:])
    s3.cluster.pass_time(11)
    if remedy == "restore":
        assert operator.counts(f"restore dir {BUCKET}") == {"restored": 1}
    else:
        s3.put("film", body)
    wait_until_coded(s3)
    s3.cluster.pass_time(11)
    assert s3.get("film").body == body
