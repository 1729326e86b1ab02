"""Versions, tags, locks and lifecycle rules over S3, as clients see them."""

from __future__ import annotations

import base64
import hashlib
import itertools
from functools import partial

import pytest

from dynamo.kernel.model.formats.versions import NULL, record_key
from tests.support.s3 import Answer, S3Cluster, request_of

DAY_S = 2.0
FUTURE = "2999-01-01T00:00:00Z"
ENABLED = b"<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>"
SUSPENDED = ENABLED.replace(b"Enabled", b"Suspended")


class Store:
    """A cluster on which a day of the lifecycle rules lasts two seconds."""

    def __init__(self) -> None:
        self.s3 = S3Cluster(3, lifecycle={"day_seconds": DAY_S})
        self.ask = self.s3.ask
        self._numbers = itertools.count()

    def bucket(self, versioning: bytes = ENABLED, **headers: str) -> str:
        """Make a bucket and return its path. An underscore in a header stands for a hyphen."""
        path = f"/bucket{next(self._numbers)}"
        fields = {name.replace("_", "-"): value for name, value in headers.items()}
        assert self.ask("PUT", path, headers=fields).status == 200
        if versioning:
            assert self.ask("PUT", f"{path}?versioning", versioning).status == 200
        return path

    def put(self, path: str, body: bytes = b"x", **headers: str) -> str:
        """Store an object and return the id of its version, "" if the answer names none."""
        fields = {name.replace("_", "-"): value for name, value in headers.items()}
        answer = self.ask("PUT", path, body, fields)
        assert answer.status == 200, answer
        return answer.headers.get("x-amz-version-id", "")


@pytest.fixture(scope="module")
def store() -> Store:
    return Store()


def test_versioning_is_told_and_changed(store: Store) -> None:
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


def test_a_deleted_object_tells_of_its_delete_marker(store: Store) -> None:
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


def test_deleting_many_objects_fails_if_no_disk_has_room_for_the_markers() -> None:
    """Many clients do not look for errors in an answer with status 200."""
    s3 = S3Cluster(3)
    s3.make_bucket("box")
    assert s3.ask("PUT", "/box?versioning", ENABLED).status == 200
    s3.put("k")
    for node in s3.cluster.nodes.values():
        node.engine.bytes_max = 0
    body = b"<Delete><Object><Key>k</Key></Object></Delete>"
    digest = {"content-md5": base64.b64encode(hashlib.md5(body).digest()).decode()}
    assert s3.ask("POST", "/box?delete", body, digest).error == (507, "SlowDown")


def test_a_wrong_version_is_refused(store: Store) -> None:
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


def test_attributes_tell_of_which_version_they_are(store: Store) -> None:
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


def test_pages_of_versions_continue_each_other(store: Store) -> None:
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


def lock_of(days: str) -> bytes:
    rule = f"<Rule><DefaultRetention><Mode>GOVERNANCE</Mode>{days}</DefaultRetention></Rule>"
    body = f"<ObjectLockEnabled>Enabled</ObjectLockEnabled>{rule}"
    return f"<ObjectLockConfiguration>{body}</ObjectLockConfiguration>".encode()


def test_a_lock_keeps_versions_from_being_deleted(store: Store) -> None:
    bucket = store.bucket(b"", x_amz_bucket_object_lock_enabled="true")
    suspended = store.ask("PUT", f"{bucket}?versioning", SUSPENDED)
    assert suspended.error == (409, "InvalidBucketState")
    assert store.ask("PUT", f"{bucket}?object-lock", lock_of("<Days>1</Days>")).status == 200
    governed = store.put(f"{bucket}/k")
    fixed = store.put(
        f"{bucket}/k",
        x_amz_object_lock_mode="COMPLIANCE",
        x_amz_object_lock_retain_until_date=FUTURE,
        x_amz_object_lock_legal_hold="ON",
    )
    shown = store.ask("HEAD", f"{bucket}/k").headers
    assert shown["x-amz-object-lock-mode"] == "COMPLIANCE"
    assert shown["x-amz-object-lock-retain-until-date"].startswith("2999-01-01")
    assert shown["x-amz-object-lock-legal-hold"] == "ON"
    bypass = {"x-amz-bypass-governance-retention": "true"}
    for version_id, headers, status in (
        (governed, {}, 403),
        (governed, bypass, 204),
        (fixed, bypass, 403),
    ):
        assert store.ask(
            "DELETE", f"{bucket}/k?versionId={version_id}", headers=headers
        ).status == (status)
    assert store.ask("DELETE", f"{bucket}/k").status == 204


def test_of_allowing_locks_and_suspending_versioning_at_once_one_is_refused(store: Store) -> None:
    bucket = store.bucket()
    suspended = store.s3.begin_sending(request_of("PUT", f"{bucket}?versioning", SUSPENDED))
    allowed = store.ask("PUT", f"{bucket}?object-lock", lock_of("<Days>1</Days>"), at="n2")
    store.s3.cluster.until(partial(bool, suspended), "the other change is answered")
    assert sorted([suspended[0].status, allowed.status]) == [200, 409]


def test_a_bucket_with_locks_keeps_its_versions_although_somebody_suspended_that(
    store: Store,
) -> None:
    """A node of an earlier release takes no turn, so it may suspend versioning at the moment when
    a client allows locks."""
    bucket, cluster = store.bucket(), store.s3.cluster
    assert store.ask("PUT", f"{bucket}?object-lock", lock_of("<Days>1</Days>")).status == 200
    coordinator = cluster.nodes["n2"].coordinator
    cluster.run(coordinator.change_documents(bucket[1:], lambda _: {"versioning": "Suspended"}))
    locked = store.put(f"{bucket}/k", b"locked")
    store.put(f"{bucket}/k", b"newer")
    assert store.ask("GET", f"{bucket}/k?versionId={locked}").body == b"locked"
    assert store.ask("GET", f"{bucket}?versioning").text("Status") == "Enabled"


def test_a_lock_that_was_acknowledged_holds_although_a_delete_was_under_way(store: Store) -> None:
    """The delete has checked the version before it was locked, and deletes it afterwards.

    The lock may also be refused, because the version or its chunks are gone.
    """
    bucket = store.bucket(b"", x_amz_bucket_object_lock_enabled="true")
    locks = {
        "legal-hold": b"<LegalHold><Status>ON</Status></LegalHold>",
        "retention": b"<Retention><Mode>COMPLIANCE</Mode><RetainUntilDate>%s</RetainUntilDate>"
        b"</Retention>" % FUTURE.encode(),
    }
    outcomes = set()
    for number, name, size in itertools.product(range(10), locks, (1, 1000, 70_000)):
        path, body = f"{bucket}/{name}{number}-{size}", bytes([number]) * size
        version = f"versionId={store.put(path, body)}"
        deleted = store.s3.begin_sending(request_of("DELETE", f"{path}?{version}"))
        store.s3.cluster.pass_time(number * 0.0005)
        locked = store.ask("PUT", f"{path}?{name}&{version}", locks[name], at="n2")
        store.s3.cluster.until(partial(bool, deleted), "the delete is answered")
        outcomes.add((deleted[0].status, locked.status))
        if locked.status == 200:
            for at in store.s3.cluster.names:
                assert store.ask("GET", f"{path}?{version}", at=at).body == body
            assert store.ask("DELETE", f"{path}?{version}").status == 403
    assert {(403, 200), (204, 404)} <= outcomes


def test_the_retention_of_an_object_is_read_and_changed(store: Store) -> None:
    bucket = store.bucket(b"", x_amz_bucket_object_lock_enabled="true")
    path = f"{bucket}/k"
    store.put(path)
    missing = (404, "NoSuchObjectLockConfiguration")
    assert store.ask("GET", f"{path}?retention").error == missing
    assert store.ask("GET", f"{path}?legal-hold").error == missing
    body = (
        f"<Retention><Mode>COMPLIANCE</Mode><RetainUntilDate>{FUTURE}</RetainUntilDate></Retention>"
    )
    assert store.ask("PUT", f"{path}?retention", body.encode()).status == 200
    assert store.ask("GET", f"{path}?retention").text("Mode") == "COMPLIANCE"
    for text, error in (
        (body.replace("2999", "2998"), (403, "AccessDenied")),
        (body.replace("2999", "1999"), (400, "InvalidArgument")),
        (body.replace("COMPLIANCE", "x"), (400, "MalformedXML")),
        ("<Retention/>", (403, "AccessDenied")),
    ):
        assert store.ask("PUT", f"{path}?retention", text.encode()).error == error
    for status in ("ON", "OFF"):
        hold = f"<LegalHold><Status>{status}</Status></LegalHold>".encode()
        assert store.ask("PUT", f"{path}?legal-hold", hold).status == 200
        assert store.ask("GET", f"{path}?legal-hold").text("Status") == status


def test_a_weaker_retention_never_replaces_one_that_its_client_has_not_seen(store: Store) -> None:
    """Both clients change the retention at the same time, and both are allowed to."""
    bucket = store.bucket(b"", x_amz_bucket_object_lock_enabled="true")
    form = "<Retention><Mode>%s</Mode><RetainUntilDate>%s</RetainUntilDate></Retention>"
    weak = (form % ("GOVERNANCE", "2998-01-01T00:00:00Z")).encode()
    strong = (form % ("COMPLIANCE", FUTURE)).encode()
    outcomes = set()
    for number in range(40):
        path = f"{bucket}/k{number}"
        store.put(path)
        weakened = store.s3.begin_sending(request_of("PUT", f"{path}?retention", weak))
        store.s3.cluster.pass_time(number * 0.0002)
        strengthened = store.ask("PUT", f"{path}?retention", strong, at="n2").status
        store.s3.cluster.until(partial(bool, weakened), "the other change is answered")
        outcomes.add((weakened[0].status, strengthened))
        if strengthened == 200:
            shown = store.ask("GET", f"{path}?retention", at="n3")
            assert shown.text("Mode") == "COMPLIANCE"
            longer = strong.replace(b"2999", b"3000")
            assert store.ask("PUT", f"{path}?retention", longer).status == 200
            shown = store.ask("GET", f"{path}?retention", at="n3")
            assert (shown.text("RetainUntilDate") or "").startswith("3000-")
    assert (200, 200) in outcomes


def test_locks_need_a_bucket_that_allows_them(store: Store) -> None:
    plain = store.bucket(b"")
    missing = store.ask("GET", f"{plain}?object-lock")
    assert missing.error == (404, "ObjectLockConfigurationNotFoundError")
    assert store.ask("PUT", f"{plain}?object-lock", lock_of("<Days>1</Days>")).status == 409
    held = store.ask("PUT", f"{plain}/k", b"", {"x-amz-object-lock-legal-hold": "ON"})
    assert held.error == (400, "InvalidRequest")
    bucket = store.bucket()
    for period, error in (
        ("<Days>0</Days>", (400, "InvalidRetentionPeriod")),
        ("<Years>-1</Years>", (400, "InvalidRetentionPeriod")),
        ("<Days>1</Days><Years>1</Years>", (400, "MalformedXML")),
        ("<Days>x</Days>", (400, "MalformedXML")),
    ):
        assert store.ask("PUT", f"{bucket}?object-lock", lock_of(period)).error == error
    assert store.ask("PUT", f"{bucket}?object-lock", lock_of("<Days>1</Days>")).status == 200


def lifecycle(*rules: str) -> bytes:
    joined = "".join(f"<Rule>{rule}</Rule>" for rule in rules)
    return f"<LifecycleConfiguration>{joined}</LifecycleConfiguration>".encode()


RULE = "<ID>r 1</ID><Status>Enabled</Status><Filter><Prefix>old/</Prefix></Filter>"
NONCURRENT = "<NoncurrentVersionExpiration>{}</NoncurrentVersionExpiration>"
NEWER = "<NewerNoncurrentVersions>3</NewerNoncurrentVersions>"
DAYS = "<Expiration><Days>1</Days></Expiration>"


@pytest.mark.parametrize(
    ("rules", "error"),
    [
        ([], (400, "MalformedXML")),
        ([RULE], (400, "InvalidRequest")),
        ([RULE + DAYS, RULE + DAYS], (400, "InvalidArgument")),
        ([RULE + DAYS.replace("1", "0")], (400, "InvalidArgument")),
        ([RULE + DAYS.replace("1", "x")], (400, "MalformedXML")),
        ([RULE.replace("Enabled", "on") + DAYS], (400, "MalformedXML")),
        ([RULE + "<Prefix>a</Prefix>" + DAYS], (400, "MalformedXML")),
        (["<Status>Enabled</Status>" + DAYS], (400, "MalformedXML")),
        ([RULE.replace("r 1", "r" * 256) + DAYS], (400, "InvalidArgument")),
        ([RULE + DAYS.replace("</Days>", "</Days><Date>2030-01-01</Date>")], (400, "MalformedXML")),
        (
            [RULE + "<Expiration><Date>2030-01-01T10:00:00Z</Date></Expiration>"],
            (400, "InvalidArgument"),
        ),
        ([RULE + "<Transition><Days>1</Days></Transition>"], (501, "NotImplemented")),
        ([RULE + "<Transition><Date>20300101</Date></Transition>"], (400, "MalformedXML")),
        ([RULE + NONCURRENT.format(NEWER)], (400, "InvalidArgument")),
        # To skip a part of each of these rules would delete more than it says.
        *(
            ([rule], (400, "MalformedXML"))
            for rule in (
                RULE + NONCURRENT.format("<NoncurrentDays>1</NoncurrentDays><Newer>3</Newer>"),
                RULE.replace("<Prefix>old/</Prefix>", "old/") + DAYS,
                RULE.replace("old/", "<Key>old/</Key>") + DAYS,
                RULE.replace("<Prefix>old/</Prefix>", "<And><Prefix/><Prefix>a</Prefix></And>")
                + DAYS,
            )
        ),
    ],
)
def test_a_wrong_lifecycle_rule_is_refused(
    store: Store, rules: list[str], error: tuple[int, str]
) -> None:
    bucket = "/lifecycle"
    store.ask("PUT", bucket)
    assert store.ask("PUT", f"{bucket}?lifecycle", lifecycle(*rules)).error == error
    missing = store.ask("GET", f"{bucket}?lifecycle")
    assert missing.error == (404, "NoSuchLifecycleConfiguration")


def test_objects_expire_by_the_rules_of_their_bucket(store: Store) -> None:
    bucket = store.bucket(b"")
    assert store.ask("PUT", f"{bucket}?lifecycle", lifecycle(RULE + DAYS)).status == 200
    stored = store.ask("GET", f"{bucket}?lifecycle", at="n2")
    assert stored.texts("Rule/Filter/Prefix") == ["old/"]
    for key in ("old/k", "new/k"):
        store.put(f"{bucket}/{key}")
    expiration = store.ask("HEAD", f"{bucket}/old/k").headers["x-amz-expiration"]
    assert expiration.endswith('00:00:00 GMT", rule-id="r%201"')
    assert "x-amz-expiration" not in store.ask("HEAD", f"{bucket}/new/k").headers
    store.s3.cluster.pass_time(2.5 * DAY_S)
    assert keys_of(store.ask("GET", bucket)) == ["new/k"]
    assert store.ask("DELETE", f"{bucket}?lifecycle").status == 204


def test_copies_and_joined_objects_tell_when_they_expire(store: Store) -> None:
    bucket = store.bucket(b"")
    store.ask("PUT", f"{bucket}?lifecycle", lifecycle(RULE + DAYS))
    store.put(f"{bucket}/k")
    copied = store.ask("PUT", f"{bucket}/old/c", headers={"x-amz-copy-source": f"{bucket}/k"})
    path = f"{bucket}/old/m"
    upload_id = store.ask("POST", f"{path}?uploads").text("UploadId")
    part = store.ask("PUT", f"{path}?partNumber=1&uploadId={upload_id}", b"x")
    listed = f"<Part><PartNumber>1</PartNumber><ETag>{part.headers['etag']}</ETag></Part>"
    body = f"<CompleteMultipartUpload>{listed}</CompleteMultipartUpload>".encode()
    joined = store.ask("POST", f"{path}?uploadId={upload_id}", body)
    for answer in (copied, joined):
        assert 'rule-id="r%201"' in answer.headers["x-amz-expiration"]


def test_an_upload_tells_when_it_will_be_given_up(store: Store) -> None:
    bucket, days = store.bucket(b""), "<DaysAfterInitiation>1</DaysAfterInitiation>"
    rule = f"{RULE}<AbortIncompleteMultipartUpload>{days}</AbortIncompleteMultipartUpload>"
    assert store.ask("PUT", f"{bucket}?lifecycle", lifecycle(rule)).status == 200
    begun = store.ask("POST", f"{bucket}/old/k?uploads")
    listed = store.ask("GET", f"{bucket}/old/k?uploadId={begun.text('UploadId')}")
    for answer in (begun, listed):
        assert answer.headers["x-amz-abort-date"].endswith(" 00:00:00 GMT")
        assert answer.headers["x-amz-abort-rule-id"] == "r%201"
    other = store.ask("POST", f"{bucket}/new/k?uploads")
    assert (other.status, "x-amz-abort-date" in other.headers) == (200, False)


def keys_of(listing: Answer) -> list[str]:
    return listing.texts("Contents/Key")


@pytest.mark.parametrize("versioning", [ENABLED, b""])
def test_a_version_that_nobody_can_read_can_be_deleted(versioning: bytes) -> None:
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


def test_a_version_that_nobody_can_read_stays_if_it_may_be_locked() -> None:
    store = Store()
    path = store.bucket(b"", x_amz_bucket_object_lock_enabled="true")
    cluster, version_id = store.s3.cluster, store.put(f"{path}/k")
    cluster.pass_time(1)
    for node in cluster.nodes.values():
        node.damage(record_key("k", version_id), bucket=path[1:])
    cluster.pass_time(10)
    assert store.ask("DELETE", f"{path}/k?versionId={version_id}").status == 503
    assert store.ask("GET", f"{path}?versions").texts("Version/VersionId") == [version_id]
