"""Lifecycle rules over S3, as clients see them."""

import pytest

from tests.support.versioned_s3 import DAY_S, Store, keys_of


@pytest.fixture(scope="module")
def store() -> Store:
    return Store()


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
        ([RULE + NONCURRENT.format(NEWER.replace("3", "0"))], (400, "InvalidArgument")),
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
def test_a_wrong_lifecycle_rule_is_rejected(
    store: Store, rules: list[str], error: tuple[int, str]
) -> None:
    bucket = "/lifecycle"
    store.ask("PUT", bucket)
    assert store.ask("PUT", f"{bucket}?lifecycle", lifecycle(*rules)).error == error
    missing = store.ask("GET", f"{bucket}?lifecycle")
    assert missing.error == (404, "NoSuchLifecycleConfiguration")


@pytest.mark.long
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


@pytest.mark.long
def test_a_rule_may_limit_only_the_number_of_old_versions(store: Store) -> None:
    bucket = store.bucket()
    rules = lifecycle(RULE + NONCURRENT.format(NEWER))
    assert store.ask("PUT", f"{bucket}?lifecycle", rules).status == 200
    assert NONCURRENT.format(NEWER).encode() in store.ask("GET", f"{bucket}?lifecycle").body
    for _ in range(6):
        store.put(f"{bucket}/old/k")
    before = store.ask("GET", f"{bucket}?versions").texts("Version/VersionId")
    store.s3.cluster.pass_time(2.5 * DAY_S)
    assert store.ask("GET", f"{bucket}?versions").texts("Version/VersionId") == before[:4]


def test_copied_and_multipart_objects_report_their_expiration(store: Store) -> None:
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


def test_multipart_upload_reports_its_abort_date(store: Store) -> None:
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
