"""Buckets over S3: how they are made and listed, and the settings that each has."""

import hashlib
import itertools
from collections.abc import Mapping

import pytest

from tests.support.cluster import API_PORT
from tests.support.s3 import Answer, S3Cluster

ENFORCED = {"x-amz-object-ownership": "BucketOwnerEnforced"}
LOCKED = {"x-amz-bucket-object-lock-enabled": "true"}
VERSIONED = b"<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>"
TAGGED = b"<Tags><Tag><Key>team</Key><Value>a</Value></Tag></Tags>"


class Node:
    """A node that makes buckets with names of their own."""

    def __init__(self) -> None:
        self.ask = S3Cluster(2).ask
        self._numbers = itertools.count()

    def make(self, content: bytes = b"", headers: Mapping[str, str] | None = None) -> str:
        """Make a bucket and return its path. The arguments are those of `create`."""
        path = f"/bucket{next(self._numbers)}"
        assert self.create(path, content, headers).status == 200
        return path

    def create(
        self, path: str, content: bytes = b"", headers: Mapping[str, str] | None = None
    ) -> Answer:
        """Ask for a bucket. `content` is that of the XML that describes the bucket."""
        root = b"CreateBucketConfiguration"
        body = b"<%b>%b</%b>" % (root, content, root) if content else b""
        return self.ask("PUT", path, body, headers)


@pytest.fixture(scope="module")
def node() -> Node:
    return Node()


def test_new_bucket_has_all_requested_settings(node: Node) -> None:
    path = node.make(TAGGED, {**ENFORCED, **LOCKED})
    assert node.ask("GET", f"{path}?tagging").text("TagSet/Tag/Key") == "team"
    ownership = node.ask("GET", f"{path}?ownershipControls").text("Rule/ObjectOwnership")
    assert ownership == "BucketOwnerEnforced"
    assert node.ask("GET", f"{path}?object-lock").text("ObjectLockEnabled") == "Enabled"
    assert node.create("/other", b"<Bucket><Type>Directory</Type></Bucket>").status == 501
    nobody = {"x-amz-object-ownership": "Nobody"}
    assert node.create("/other", headers=nobody).error == (400, "InvalidArgument")
    assert node.ask("HEAD", "/other").status == 404


@pytest.mark.long
def test_one_full_disk_does_not_block_bucket_changes() -> None:
    s3 = S3Cluster(3)
    s3.cluster.nodes["n3"].engine.bytes_max = 0
    for at in ("n1", "n3"):
        assert s3.ask("PUT", "/box", at=at).status == 200
        assert s3.ask("PUT", "/box?versioning", VERSIONED, at=at).status == 200
        assert s3.ask("DELETE", "/box", at=at).status == 204


def test_a_new_bucket_needs_no_length_because_it_needs_no_body(s3: S3Cluster) -> None:
    """`curl -X PUT` sends none."""
    assert s3.send(b"PUT /lengthless HTTP/1.1\r\nHost: localhost\r\n\r\n").status == 200
    assert s3.ask("HEAD", "/lengthless").status == 200


def test_an_s3_client_at_the_other_port_is_told_where_s3_is(s3: S3Cluster) -> None:
    """S3 clients only show errors in XML."""
    signed = {"Authorization": "AWS4-HMAC-SHA256 Credential=any/20270115/us-east-1/s3/aws4_request"}
    for method, path in (("GET", "/"), ("PUT", "/photos"), ("GET", "/photos/cat.jpg")):
        answer = s3.ask(method, path, headers=signed, port=API_PORT)
        assert answer.error == (404, "InvalidRequest")
        assert "`dynamo connect`" in (answer.text("Message") or "")
    assert s3.ask("GET", "/photos", port=API_PORT).headers["content-type"] == "application/json"


def test_existing_bucket_must_match_the_requested_settings(node: Node) -> None:
    plain, full = node.make(), node.make(TAGGED, {**ENFORCED, **LOCKED})
    for content, headers in ((TAGGED, {}), (b"", ENFORCED), (b"", LOCKED)):
        refused = node.create(plain, content, headers)
        assert refused.error == (409, "BucketAlreadyOwnedByYou")
        assert node.create(full, content, headers).status == 200


def test_buckets_are_listed_in_pages(node: Node) -> None:
    names = ["page-a", "page-b", "page-c"]
    for name in names:
        node.create(f"/{name}")
    found, more = [], ""
    while True:
        page = node.ask("GET", f"/?prefix=page-&max-buckets=2{more}")
        found += page.texts("Buckets/Bucket/Name")
        if (token := page.text("ContinuationToken")) is None:
            break
        more = f"&continuation-token={token}"
    assert found == names
    for limit in ("0", "10001"):
        refused = node.ask("GET", f"/?max-buckets={limit}")
        assert refused.error == (400, "InvalidArgument")


@pytest.mark.parametrize(
    ("setting", "root", "content"),
    [
        ("requestPayment", "RequestPaymentConfiguration", "<Payer>BucketOwner</Payer>"),
        ("logging", "BucketLoggingStatus", ""),
        ("notification", "NotificationConfiguration", ""),
    ],
)
def test_unsupported_feature_is_disabled_and_cannot_be_enabled(
    node: Node, setting: str, root: str, content: str
) -> None:
    path = f"{node.make()}?{setting}"
    shown = node.ask("GET", path)
    assert (shown.xml.tag, len(shown.xml)) == (root, 1 if content else 0)
    assert node.ask("PUT", path, f"<{root}>{content}</{root}>".encode()).status == 200
    on = f"<{root}><Payer>Requester</Payer></{root}>".encode()
    assert node.ask("PUT", path, on).error == (501, "NotImplemented")


def test_settings_of_missing_features_are_absent_and_cannot_be_made(node: Node) -> None:
    path = node.make()
    assert node.ask("GET", f"{path}?inventory&id=a").error == (404, "NoSuchConfiguration")
    assert node.ask("PUT", f"{path}?inventory&id=a", b"<A/>").error == (501, "NotImplemented")
    assert node.ask("GET", f"{path}?inventory").text("IsTruncated") == "false"
    assert node.ask("DELETE", f"{path}?website").status == 204
    assert node.ask("HEAD", path).status == 200, "the bucket itself stays"
    assert node.ask("GET", "/nowhere?logging").error == (404, "NoSuchBucket")


def test_an_unknown_parameter_does_not_hide_an_object(node: Node) -> None:
    """Web pages add such parameters to addresses, so that browsers fetch a new file."""
    path = f"{node.make()}/k"
    assert node.ask("PUT", f"{path}?x-id=PutObject", b"content").status == 200
    assert node.ask("GET", f"{path}?v2").body == b"content"
    assert node.ask("GET", f"{path}?events=all").body == b"content"


def test_a_client_that_waits_for_events_gets_no_listing(node: Node) -> None:
    """MinIO's client for Python would take the listing for no events, and ask again at once."""
    for path in (node.make(), "/"):
        waiting = node.ask("GET", f"{path}?events=s3:ObjectCreated:*&prefix=&suffix=")
        assert waiting.error == (501, "NotImplemented")


@pytest.mark.parametrize(
    ("path", "root", "content"),
    [
        (
            "?encryption",
            "ServerSideEncryptionConfiguration",
            "<Rule><ApplyServerSideEncryptionByDefault><SSEAlgorithm>AES256</SSEAlgorithm>"
            "</ApplyServerSideEncryptionByDefault><DoubleEncryption/></Rule>",
        ),
        (
            "?object-lock",
            "ObjectLockConfiguration",
            "<ObjectLockEnabled>Enabled</ObjectLockEnabled><Rule><DefaultRetention>"
            "<Mode>GOVERNANCE</Mode><Days>1</Days><DefaultEventHold/></DefaultRetention></Rule>",
        ),
        ("/k?retention", "Retention", "<EventHold>ON</EventHold>"),
    ],
)
def test_protection_that_is_not_known_is_rejected(
    node: Node, path: str, root: str, content: str
) -> None:
    bucket = node.make(headers=LOCKED)
    assert node.ask("PUT", f"{bucket}/k").status == 200
    answer = node.ask("PUT", f"{bucket}{path}", f"<{root}>{content}</{root}>".encode())
    assert answer.error == (501, "NotImplemented")


def test_a_new_bucket_needs_the_body_that_was_signed(s3: S3Cluster) -> None:
    text = b"<CreateBucketConfiguration></CreateBucketConfiguration>"
    signed = {"x-amz-content-sha256": hashlib.sha256(b"").hexdigest()}
    assert s3.ask("PUT", "/unsigned", text, signed).code == "XAmzContentSHA256Mismatch"
    assert s3.ask("HEAD", "/unsigned").status == 404


def test_programs_that_ask_s3_control_are_sent_to_s3(node: Node) -> None:
    """Terraform does so for the tags of a bucket. It looks for this code at this place."""
    account = {"x-amz-account-id": "000000000000"}
    for method, host in (("GET", "localhost"), ("POST", "000000000000.localhost")):
        path = "/v20180820/tags/arn%3Aaws%3As3%3A%3A%3Abucket"
        refused = node.ask(method, path, headers={"Host": host, **account})
        assert (refused.status, refused.text("Error/Code")) == (405, "MethodNotAllowed")
    assert node.ask("PUT", "/v20180820").status == 200
