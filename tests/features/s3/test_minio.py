"""MinIO's health checks, listings with metadata, and its second storage class."""

import json

import pytest

from tests.support.s3 import WITH_KEYS, S3Cluster
from tests.support.s3_users import Users


@pytest.fixture(scope="module")
def users() -> Users:
    return Users()


def health(s3: S3Cluster) -> list[int]:
    s3.cluster.pass_time(15)
    checks = ("live", "ready", "cluster", "cluster/read", "cluster?maintenance=true")
    return [s3.ask("GET", f"/minio/health/{check}").status for check in checks]


@pytest.mark.long
def test_health_checks_follow_the_quorum() -> None:
    s3 = S3Cluster(3, **WITH_KEYS)
    assert health(s3) == [200] * 5
    assert s3.ask("HEAD", "/minio/health/cluster").headers["x-minio-write-quorum"] == "2"
    s3.cluster.nodes["n3"].kill()
    assert health(s3) == [200, 200, 200, 200, 412]
    s3.cluster.nodes["n2"].kill()
    assert health(s3) == [200, 503, 503, 503, 503]


@pytest.mark.long
def test_a_ready_node_reports_partitions_without_a_strict_quorum() -> None:
    s3 = S3Cluster(4)
    for name in ("n3", "n4"):
        s3.cluster.nodes[name].kill()
    assert health(s3) == [200, 200, 503, 503, 412]


def test_a_burst_of_health_checks_that_wait_for_one_survey_is_served() -> None:
    s3 = S3Cluster(3)
    s3.cluster.cut("n3")
    check = b"GET /minio/health/cluster HTTP/1.1\r\nHost: localhost\r\n\r\n"
    assert [response.status for response in s3.send_together(*[check] * 300)] == [200] * 300
    assert s3.send(check).status == 200


def test_a_single_node_is_healthy_but_cannot_be_stopped() -> None:
    assert health(S3Cluster(1)) == [200, 200, 200, 200, 412]


@pytest.mark.long
def test_a_bucket_named_minio_keeps_its_objects(users: Users) -> None:
    admin = "/minio/admin/v3/add-user"
    assert "dynamo key" in json.loads(users.ask("main", "PUT", admin).body)["Message"]
    assert users.ask("main", "PUT", "/minio").status == 200
    for path in ("/minio/health/live", admin, "/minio/v2/metrics/node"):
        assert users.ask("main", "PUT", path, b"mine").status == 200
        assert users.ask("main", "GET", path).body == b"mine"
    probe = users.ask("", "GET", "/minio/health/live")
    assert (probe.status, probe.body) == (200, b"")
    assert users.ask("main", "PUT", admin, b"x", {"User-Agent": "madmin-go/3"}).status == 501


@pytest.mark.parametrize("listing", ["list-type=2", "versions", "marker="])
def test_a_listing_has_the_tags_and_metadata_that_may_be_read(users: Users, listing: str) -> None:
    bucket = users.make_bucket()
    headers = {"x-amz-tagging": "keep=yes&a=b", "x-amz-meta-my-id": "<7>", "x-amz-meta-a+b": "c"}
    users.ask("main", "PUT", f"{bucket}/k", b"x", headers | {"content-type": "text/plain"})
    path = f"{bucket}?{listing}&metadata=true"
    answer = users.ask("main", "GET", path)
    assert answer.texts("*/UserTags") == ["keep=yes&a=b"]
    assert {each.tag: each.text for each in answer.xml.findall("*/UserMetadata/*")} == {
        "content-type": "text/plain",
        "X-Amz-Meta-My-Id": "<7>",
        "X-Amz-Meta-A_x002B_b": "c",
    }
    resources = [f"arn:aws:s3:::{bucket[1:]}{end}" for end in ("", "/*")]
    for allowed, visible in (
        ("GetObject", ["UserMetadata"]),
        ("GetObjectTagging", ["UserTags"]),
        ("GetObject* DeleteObject", ["UserMetadata", "UserTags"]),
        ("GetObject DeleteObject", None),
        ("GetObjectTagging DeleteObjectVersion", None),
    ):
        actions = ["s3:ListBucket*", *(f"s3:{action}" for action in allowed.split())]
        allow = {"Effect": "Allow", "Principal": "*", "Action": actions, "Resource": resources}
        policy = json.dumps({"Version": "2012-10-17", "Statement": [allow]}).encode()
        assert users.ask("main", "PUT", f"{bucket}?policy", policy).status == 204
        assert users.ask("alt", "GET", f"{bucket}?{listing}").status == 200
        answer = users.ask("alt", "GET", path)
        assert answer.status == (200 if visible else 403)
        assert [e.tag for e in answer.xml.iter() if e.tag.startswith("User")] == (visible or [])


def test_reduced_redundancy_is_recorded() -> None:
    s3, reduced = S3Cluster(1), "REDUCED_REDUNDANCY"
    s3.make_bucket()
    s3.put("a", x_amz_storage_class=reduced)
    upload = s3.begin("b", x_amz_storage_class=reduced)
    upload.complete({1: upload.put(1, b"x")})
    s3.put("c", b"", x_amz_copy_source="box/a")
    s3.put("d", b"", x_amz_copy_source="box/c", x_amz_storage_class=reduced)
    for listing in ("/box", "/box?versions"):
        classes = s3.ask("GET", listing).texts("*/StorageClass")
        assert classes == [reduced, reduced, "STANDARD", reduced]
    assert s3.get("b").headers["x-amz-storage-class"] == reduced
