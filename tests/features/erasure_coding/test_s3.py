"""Tests that S3 does with coded files all that it does with others."""

import json

import pytest

from tests.features.erasure_coding.cluster import content
from tests.support.cluster import API_PORT
from tests.support.s3 import BUCKET, MIB, S3Cluster, customer_key
from tests.support.sites import make_sites, settle

VERSIONED = b"<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>"
TAGS = b"<Tagging><TagSet><Tag><Key>a</Key><Value>b</Value></Tag></TagSet></Tagging>"
OLD, PART, LAST = (content(n, str(n)) for n in (2 * MIB + 5, 5 * MIB + 7, MIB + 3))


def wait_until_coded(s3: S3Cluster) -> None:
    for _ in range(20):
        s3.cluster.pass_time(2)
        code = json.loads(s3.ask("GET", f"/v1/buckets/{BUCKET}/code", port=API_PORT).body)
        if code["coded_bytes"] and not (code["waiting_bytes"] or code["busy"]):
            return
    raise AssertionError(code)


@pytest.mark.long
def test_versions_parts_keys_tags_and_copies_work_without_a_holder() -> None:
    s3, key = S3Cluster(4), customer_key(1)
    s3.make_bucket()
    assert s3.ask("PUT", f"/{BUCKET}?versioning", VERSIONED).status == 200
    code = b'{"code": "3+1", "after_s": 0, "force": true}'
    assert s3.ask("PUT", f"/v1/buckets/{BUCKET}/code", code, port=API_PORT).status == 200
    old = s3.put("k", OLD).headers["x-amz-version-id"]
    upload = s3.begin("k")
    assert upload.complete({1: upload.put(1, PART), 2: upload.put(2, LAST)}).status == 200
    s3.put("secret", OLD, **key)
    wait_until_coded(s3)

    s3.cluster.apart("n4")
    s3.cluster.pass_time(15)
    assert s3.ask("PUT", f"/{BUCKET}/k?tagging", TAGS).status == 200
    assert s3.get("k").body == PART + LAST
    assert s3.ask("GET", f"/{BUCKET}/k?partNumber=2").body == LAST
    assert s3.get("k", range=f"bytes={5 * MIB}-{5 * MIB + 9}").body == PART[-7:] + LAST[:3]
    assert s3.ask("GET", f"/{BUCKET}/k?versionId={old}").body == OLD
    assert s3.get("secret", **key).body == OLD
    s3.put("copy", b"", x_amz_copy_source=f"/{BUCKET}/k")
    s3.put("k", b"", x_amz_copy_source=f"/{BUCKET}/k?versionId={old}")
    upload = s3.begin("piece")
    assert upload.copy(1, f"/{BUCKET}/copy", f"bytes=9-{2 * MIB}").status == 200
    assert upload.complete_all().status == 200

    s3.cluster.heal()
    s3.cluster.pass_time(30)
    wait_until_coded(s3)
    s3.cluster.apart("n3")
    s3.cluster.pass_time(15)
    assert [s3.get(name).body for name in ("copy", "k")] == [PART + LAST, OLD]
    assert s3.get("piece").body == PART[9 : 2 * MIB + 1]


@pytest.mark.long
def test_a_mirror_copies_coded_files_and_changes_the_tags_of_coded_copies() -> None:
    here, there = make_sites(3, 3)
    code = {"code": "2+1", "after_s": 0, "force": True}
    here.put("k", OLD)
    here.call("PUT", f"/v1/buckets/{BUCKET}/code", code)
    wait_until_coded(here)
    here.mirror_to(there)
    settle(here)
    there.call("PUT", f"/v1/buckets/{BUCKET}/code", code)
    wait_until_coded(there)
    assert here.ask("PUT", f"/{BUCKET}/k?tagging", TAGS).status == 200
    settle(here)
    assert there.ask("GET", f"/{BUCKET}/k?tagging").texts("TagSet/Tag/Value") == ["b"]
    assert there.contents() == {"k": OLD}
