"""Versions and tags over S3, as clients see them."""

import base64
import hashlib
import itertools

import pytest

from dynamo.kernel.model.formats.versions import NULL, record_key
from tests.support.s3 import S3Cluster
from tests.support.versioned_s3 import ENABLED, SUSPENDED, Store


@pytest.fixture(scope="module")
def store() -> Store:
    return Store()


def test_versioning_status_can_be_read_and_changed(store: Store) -> None:
    path = store.bucket(b"")
    assert store.ask("GET", f"{path}?versioning").text("Status") is None
    for body, status in ((ENABLED, "Enabled"), (SUSPENDED, "Suspended")):
        assert store.ask("PUT", f"{path}?versioning", body).status == 200
        assert store.ask("GET", f"{path}?versioning", at="n2").text("Status") == status
    for body, error in (
        (b"<VersioningConfiguration/>", (400, "IllegalVersioningConfigurationException")),
        (ENABLED.replace(b"Enabled", b"on"), (400, "MalformedXML")),
        (
            ENABLED.replace(b"<Status>", b"<MfaDelete>Enabled</MfaDelete><Status>"),
            (501, "NotImplemented"),
        ),
    ):
        assert store.ask("PUT", f"{path}?versioning", body).error == error


def test_a_deleted_object_reports_its_delete_marker(store: Store) -> None:
    path = f"{store.bucket()}/k"
    first = store.put(path, b"1")
    marker = store.ask("DELETE", path)
    marker_id = marker.headers["x-amz-version-id"]
    assert (marker.status, marker.headers["x-amz-delete-marker"]) == (204, "true")
    for method in ("GET", "HEAD"):
        gone, named = store.ask(method, path), store.ask(method, f"{path}?versionId={marker_id}")
        assert (gone.status, named.status) == (404, 405)
        assert named.headers["allow"] == "DELETE"
        for answer in (gone, named):
            assert answer.headers["x-amz-delete-marker"] == "true"
            assert answer.headers["x-amz-version-id"] == marker_id
    assert store.ask("GET", f"{path}?versionId={first}").body == b"1"
    undone = store.ask("DELETE", f"{path}?versionId={marker_id}")
    assert undone.headers["x-amz-delete-marker"] == "true"
    assert store.ask("GET", path, at="n3").headers["x-amz-version-id"] == first


def test_a_deleted_delete_marker_is_gone_through_every_node(store: Store) -> None:
    path = f"{store.bucket()}/k"
    for maker, remover in itertools.permutations(("n1", "n2", "n3"), 2):
        made = store.ask("DELETE", path, at=maker)
        marker = f"{path}?versionId={made.headers['x-amz-version-id']}"
        assert store.ask("DELETE", marker, at=remover).status == 204
        assert store.ask("GET", marker, at=maker).error == (404, "NoSuchVersion")


@pytest.mark.long
def test_objects_and_versions_can_be_deleted_if_all_disks_are_full() -> None:
    s3 = S3Cluster(3)
    for bucket, versioning in (("plain", b""), ("versioned", ENABLED)):
        s3.make_bucket(bucket)
        if versioning:
            assert s3.ask("PUT", f"/{bucket}?versioning", versioning).status == 200
    s3.put("k", bucket="plain")
    version = s3.put("k", bucket="versioned").headers["x-amz-version-id"]
    for node in s3.cluster.nodes.values():
        node.engine.bytes_max = 0
    for path in ("/plain/k", f"/versioned/k?versionId={version}"):
        assert s3.ask("DELETE", path).status == 204
        assert s3.ask("GET", path, at="n2").status == 404


def test_deleting_many_objects_fails_if_no_disk_has_space_for_the_markers() -> None:
    """Many clients do not look for errors in an answer with status 200."""
    s3 = S3Cluster(3)
    s3.make_bucket("box")
    assert s3.ask("PUT", "/box?versioning", ENABLED).status == 200
    s3.put("k")
    for node in s3.cluster.nodes.values():
        node.engine.bytes_max = 0
        node.engine.has_reserve = lambda: False
    body = b"<Delete><Object><Key>k</Key></Object></Delete>"
    digest = {"content-md5": base64.b64encode(hashlib.md5(body).digest()).decode()}
    assert s3.ask("POST", "/box?delete", body, digest).error == (507, "SlowDown")


def test_a_wrong_version_is_rejected(store: Store) -> None:
    path = f"{store.bucket()}/k"
    store.put(path)
    for version_id, error in (
        ("", (400, "InvalidArgument")),
        ("1", (400, "InvalidArgument")),
        ("null", (404, "NoSuchVersion")),
        ("0" * 24, (404, "NoSuchVersion")),
    ):
        assert store.ask("GET", f"{path}?versionId={version_id}").error == error
    assert store.ask("PUT", f"{path}?versionId=null", b"x").error == (501, "NotImplemented")


def test_attributes_include_the_version_id(store: Store) -> None:
    path = f"{store.bucket()}/k"
    first, second = store.put(path, b"1"), store.put(path, b"22")
    asked = {"x-amz-object-attributes": "ObjectSize"}
    for query, version_id, size in (("", second, "2"), (f"&versionId={first}", first, "1")):
        answer = store.ask("GET", f"{path}?attributes{query}", headers=asked)
        assert (answer.headers["x-amz-version-id"], answer.text("ObjectSize")) == (version_id, size)


def test_copies_are_made_of_any_version(store: Store) -> None:
    bucket = store.bucket()
    first, _ = store.put(f"{bucket}/k", b"1"), store.put(f"{bucket}/k", b"2")
    source = {"x-amz-copy-source": f"{bucket}/k?versionId={first}"}
    made = store.ask("PUT", f"{bucket}/k", headers=source)
    assert (made.status, made.headers["x-amz-copy-source-version-id"]) == (200, first)
    assert store.ask("GET", f"{bucket}/k").body == b"1"
    marker = store.ask("DELETE", f"{bucket}/k").headers["x-amz-version-id"]
    source = {"x-amz-copy-source": f"{bucket}/k?versionId={marker}"}
    assert store.ask("PUT", f"{bucket}/x", headers=source).error == (400, "InvalidRequest")


def test_a_repeated_complete_names_the_version_that_it_made(store: Store) -> None:
    """Even if somebody has written the object since."""
    path = f"{store.bucket()}/k"
    upload_id = store.ask("POST", f"{path}?uploads").text("UploadId")
    etag = store.ask("PUT", f"{path}?partNumber=1&uploadId={upload_id}", b"x").headers["etag"]
    part = f"<Part><PartNumber>1</PartNumber><ETag>{etag}</ETag></Part>"
    body = f"<CompleteMultipartUpload>{part}</CompleteMultipartUpload>".encode()
    made = store.ask("POST", f"{path}?uploadId={upload_id}", body)
    store.put(path, b"newer")
    again = store.ask("POST", f"{path}?uploadId={upload_id}", body, at="n2")
    assert again.headers["x-amz-version-id"] == made.headers["x-amz-version-id"]
    assert store.ask("GET", path).body == b"newer"


def test_version_listing_pages_are_contiguous(store: Store) -> None:
    bucket = store.bucket()
    made = [(key, store.put(f"{bucket}/{key}")) for key in ("a", "a", "b/1", "b/2", "c")]
    shown, groups, after = list[tuple[str, str]](), list[str](), ""
    while True:
        page = store.ask("GET", f"{bucket}?versions&max-keys=1&delimiter=/{after}")
        keys, ids = page.texts("Version/Key"), page.texts("Version/VersionId")
        shown += zip(keys, ids, strict=True)
        groups += page.texts("CommonPrefixes/Prefix")
        if page.text("IsTruncated") == "false":
            break
        key, version_id = page.text("NextKeyMarker"), page.text("NextVersionIdMarker") or ""
        after = f"&key-marker={key}&version-id-marker={version_id}"
    assert shown == [made[1], made[0], made[4]]
    assert groups == ["b/"]
    wrong = store.ask("GET", f"{bucket}?versions&version-id-marker=null")
    assert wrong.error == (400, "InvalidArgument")


def test_a_bucket_with_old_versions_is_not_empty(store: Store) -> None:
    bucket = store.bucket()
    version_id = store.put(f"{bucket}/k")
    marker = store.ask("DELETE", f"{bucket}/k").headers["x-amz-version-id"]
    for each in (version_id, marker):
        assert store.ask("DELETE", bucket).error == (409, "BucketNotEmpty")
        assert store.ask("DELETE", f"{bucket}/k?versionId={each}").status == 204
    assert store.ask("DELETE", bucket).status == 204


def test_tags_are_stored_changed_and_copied(store: Store) -> None:
    bucket = store.bucket(b"")
    path = f"{bucket}/k"
    store.put(path, b"x" * 70_000, x_amz_tagging="a=1&b=")
    before = store.ask("HEAD", path)
    assert before.headers["x-amz-tagging-count"] == "2"
    tags = b"<Tagging><TagSet><Tag><Key>c</Key><Value>3</Value></Tag></TagSet></Tagging>"
    assert store.ask("PUT", f"{path}?tagging", tags, at="n2").status == 200
    after = store.ask("HEAD", path, at="n3")
    assert after.headers["x-amz-tagging-count"] == "1"
    assert after.headers["last-modified"] == before.headers["last-modified"]
    for directive, keys in (("COPY", ["c"]), ("REPLACE", ["d"])):
        headers = {
            "x-amz-copy-source": path,
            "x-amz-tagging-directive": directive,
            "x-amz-tagging": "d=4",
        }
        assert store.ask("PUT", f"{bucket}/copy", headers=headers).status == 200
        assert store.ask("GET", f"{bucket}/copy?tagging").texts("TagSet/Tag/Key") == keys
    assert store.ask("DELETE", f"{path}?tagging").status == 204
    assert store.ask("GET", f"{path}?tagging").texts("TagSet/Tag/Key") == []
    doubled = tags.replace(b"</TagSet>", b"<Tag><Key>c</Key><Value/></Tag></TagSet>")
    assert store.ask("PUT", f"{path}?tagging", doubled).error == (400, "InvalidTag")
    wrong = store.ask("PUT", path, b"", {"x-amz-tagging": "a=1&a=2"})
    assert wrong.error == (400, "InvalidArgument")


def test_a_bucket_keeps_its_tags_until_they_are_deleted(store: Store) -> None:
    bucket = store.bucket(b"")
    assert store.ask("GET", f"{bucket}?tagging").error == (404, "NoSuchTagSet")
    tags = b"<Tagging><TagSet><Tag><Key>c</Key><Value>3</Value></Tag></TagSet></Tagging>"
    assert store.ask("PUT", f"{bucket}?tagging", tags).status == 204
    assert store.ask("GET", f"{bucket}?tagging").texts("TagSet/Tag/Value") == ["3"]
    assert store.ask("DELETE", f"{bucket}?tagging").status == 204
    assert store.ask("GET", f"{bucket}?tagging").error == (404, "NoSuchTagSet")


@pytest.mark.parametrize("versioning", [ENABLED, b""])
@pytest.mark.long
def test_an_unreadable_version_can_be_deleted(versioning: bytes) -> None:
    """Otherwise its bucket could never be emptied."""
    store = Store()
    path, cluster = store.bucket(versioning), store.s3.cluster
    version_id = store.put(f"{path}/k") or NULL
    cluster.pass_time(1)
    for node in cluster.nodes.values():
        node.damage(record_key("k", version_id), bucket=path[1:])
    assert store.ask("GET", f"{path}?versions").texts("Version/VersionId") == [version_id]
    cluster.pass_time(10)  # The owners learn that none of them has it.
    assert store.ask("DELETE", f"{path}/k?versionId={version_id}").status == 204
    assert store.ask("GET", f"{path}?versions").texts("Version/VersionId") == []
    assert store.ask("DELETE", path).status == 204


def test_tags_can_change_although_nobody_can_read_an_older_version() -> None:
    """SDKs send an id. With it, the node looks for the version that an earlier try has changed."""
    store = Store()
    path, cluster = store.bucket(), store.s3.cluster
    old, new = store.put(f"{path}/k"), store.put(f"{path}/k")
    cluster.pass_time(1)
    for node in cluster.nodes.values():
        node.damage(record_key("k", old), bucket=path[1:])
    tags = b"<Tagging><TagSet><Tag><Key>a</Key><Value>b</Value></Tag></TagSet></Tagging>"
    sdk = {"amz-sdk-invocation-id": "1", "amz-sdk-request": "attempt=1; max=5"}
    changed = store.ask("PUT", f"{path}/k?tagging", tags, sdk)
    assert (changed.status, changed.headers["x-amz-version-id"]) == (200, new)


@pytest.mark.long
def test_an_unreadable_version_stays_if_it_may_be_locked() -> None:
    store = Store()
    path = store.bucket(b"", x_amz_bucket_object_lock_enabled="true")
    cluster, version_id = store.s3.cluster, store.put(f"{path}/k")
    cluster.pass_time(1)
    for node in cluster.nodes.values():
        node.damage(record_key("k", version_id), bucket=path[1:])
    cluster.pass_time(10)
    assert store.ask("DELETE", f"{path}/k?versionId={version_id}").status == 503
    assert store.ask("GET", f"{path}?versions").texts("Version/VersionId") == [version_id]
