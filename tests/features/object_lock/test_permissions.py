"""The permissions that each request for a lock needs, and the facts that policies get for them."""

import json
from base64 import b64encode
from hashlib import md5

import pytest

from dynamo.features.object_lock import service
from dynamo.features.object_lock.buckets import LockedBucketGuard
from dynamo.features.s3.version_lookup import find_version
from dynamo.kernel.model.documents import make_documents
from dynamo.kernel.model.formats.upload_names import marker_key
from dynamo.kernel.model.record import Version
from dynamo.text.timestamps import timestamp
from tests.features.object_lock.test_api import EARLY, FINAL, LATE, read_changes, set_retention
from tests.support.s3 import ADMIN
from tests.support.s3_commands import CommandedS3Cluster

BYPASS = {"x_amz_bypass_governance_retention": "True"}
HOLD = {"x_amz_object_lock_legal_hold": "ON"}
HOLD_BODY = b"<LegalHold><Status>ON</Status></LegalHold>"
RETENTION_BODY = (
    b"<Retention><Mode>GOVERNANCE</Mode>"
    b"<RetainUntilDate>2100-01-01T00:00:00Z</RetainUntilDate></Retention>"
)


class OwnedNode(CommandedS3Cluster):
    """A node whose requests for buckets and files use their owner's key by default."""

    def __init__(self) -> None:
        super().__init__(1)
        self.owner = "{id}.{secret}".format(**self.make_key("owner"))

    def s3(self, method, path, body=b"", token="", **headers):
        return super().s3(method, path, body, token or self.owner, **headers)

    def rest(self, method, path, content=None, token=""):
        default_token = self.owner if path.startswith("/v1/buckets") else ADMIN
        return super().rest(method, path, content, token or default_token)


@pytest.fixture(scope="module")
def node() -> OwnedNode:
    return OwnedNode()


@pytest.fixture(scope="module")
def owner(node: OwnedNode) -> str:
    return node.owner


@pytest.fixture
def key_for(node, bucket):
    """Make a key that is allowed only these actions on one file, and all on the file `a2`."""

    def make_key(*actions: str, path: str = "/a", **condition: dict) -> str:
        statement = {
            "Effect": "Allow",
            "Action": [f"s3:{action}" for action in actions],
            "Resource": f"arn:aws:s3:::{bucket}{path}",
        }
        if condition:
            statement["Condition"] = condition
        neighbor = {"Effect": "Allow", "Action": "s3:*", "Resource": f"arn:aws:s3:::{bucket}/a2"}
        policy = json.dumps({"Statement": [statement, neighbor]})
        return "{id}.{secret}".format(**node.make_key("user", create_buckets=False, policy=policy))

    return make_key


def lock_headers(mode: str, until: str) -> dict[str, str]:
    return {"x_amz_object_lock_mode": mode, "x_amz_object_lock_retain_until_date": until}


def read_version(node, bucket: str) -> str:
    return node.s3("HEAD", f"/{bucket}/a").headers["x-amz-version-id"]


@pytest.mark.parametrize("weaker", [EARLY, None], ids=["shortened", "removed"])
def test_weakening_a_retention_needs_the_bypass_permission(node, bucket, key_for, weaker):
    key = key_for("PutObjectRetention")
    officer = key_for("PutObjectRetention", "BypassGovernanceRetention")
    assert set_retention(node, "v1", bucket, key, EARLY, bypass=False)
    assert set_retention(node, "s3", bucket, key, LATE, bypass=False)
    for front in ("s3", "v1"):
        assert not set_retention(node, front, bucket, key, weaker, bypass=True)
        assert not set_retention(node, front, bucket, officer, weaker, bypass=False)
    assert set_retention(node, "s3", bucket, officer, weaker, bypass=True)
    shown = node.read(f"/v1/buckets/{bucket}/retention/a")
    assert shown["retention"] == (weaker and weaker | {"active": True})
    entry = ("PutObjectRetention", "user", shown["version"], LATE, weaker)
    assert read_changes(node, bucket)[-1] == entry


@pytest.mark.parametrize(
    ("query", "lock", "body"),
    [
        ("retention", "ObjectRetention", RETENTION_BODY),
        ("legal-hold", "ObjectLegalHold", HOLD_BODY),
    ],
    ids=["retention", "hold"],
)
def test_each_request_is_judged_by_the_tags_of_its_version(
    node, bucket, key_for, query, lock, body
):
    untagged_id = read_version(node, bucket)
    node.s3("PUT", f"/{bucket}/a", x_amz_tagging="team=law")
    for method, content in (("PUT", body), ("GET", b"")):
        key = key_for(method.title() + lock, StringEquals={"s3:ExistingObjectTag/team": "law"})
        path = f"/{bucket}/a?{query}"
        assert node.s3(method, path, content, key).status == 200
        assert node.s3(method, f"{path}&versionId={untagged_id}", content, key).status == 403
    path = f"/v1/buckets/{bucket}/{query}/a"
    assert node.rest("GET", path, None, key).status == 200
    assert node.rest("GET", f"{path}?version={untagged_id}", None, key).status == 403
    node.cluster.pass_time(2)
    entries = node.read(f"/v1/audit?file={bucket}/a")["entries"]
    refusal, change = (entry for entry in entries if entry["action"] == f"Put{lock}")
    assert (refusal["version"], change["version"]) == (untagged_id, read_version(node, bucket))
    assert change["changes"][0]["setting"] == query.replace("-", "_")


def test_a_policy_can_limit_the_mode_and_the_date(node, bucket, key_for):
    key = key_for(
        "PutObjectRetention",
        StringEquals={"s3:object-lock-mode": "GOVERNANCE"},
        DateLessThan={"s3:object-lock-retain-until-date": LATE["until"]},
    )
    for retention in (FINAL, LATE, EARLY):
        is_set = set_retention(node, "v1", bucket, key, retention, bypass=False)
        assert is_set == (retention is EARLY)


def test_a_policy_can_separate_placing_a_hold_from_releasing_it(node, bucket, key_for):
    path = f"/v1/buckets/{bucket}/legal-hold/a"
    for status, is_on in (("ON", True), ("OFF", False)):
        key = key_for("PutObjectLegalHold", StringEquals={"s3:object-lock-legal-hold": status})
        assert node.rest("PUT", path, {"legal_hold": not is_on}, key).status == 403
        assert node.rest("PUT", path, {"legal_hold": is_on}, key).status == 200
        assert node.read(path)["legal_hold"] is is_on
    assert [change[3:] for change in read_changes(node, bucket)] == [(False, True), (True, False)]


def test_a_repeated_change_does_not_lock_a_newer_version(node, bucket):
    for query, body in (("retention", RETENTION_BODY), ("legal-hold", HOLD_BODY)):
        path = f"/{bucket}/a?{query}"
        for _ in range(2):
            node.s3("PUT", f"/{bucket}/a")
            assert node.s3("PUT", path, body, Idempotency_Key=query * 3).status == 200
        assert node.s3("GET", path).status == 404


def test_only_a_client_that_may_list_learns_that_a_file_is_missing(node, bucket, key_for):
    path = f"/{bucket}/gone?retention"
    assert node.s3("GET", path, b"", key_for("GetObjectRetention", path="*")).status == 403
    lister = key_for("GetObjectRetention", "ListBucket", path="*")
    assert node.s3("GET", path, b"", lister).status == 404


def test_a_change_that_fails_is_in_the_audit_log(node, bucket):
    assert node.s3("PUT", f"/{bucket}/gone?legal-hold", HOLD_BODY).status == 404
    node.cluster.pass_time(2)
    (entry,) = node.read(f"/v1/audit?file={bucket}/gone")["entries"]
    assert entry["action"] == "PutObjectLegalHold"


def test_an_upload_after_the_check_is_not_locked_instead(node, bucket, monkeypatch):
    checked_id = read_version(node, bucket)
    node.s3("PUT", f"/{bucket}/a")
    monkeypatch.setattr(service, "find_version", lambda *file: find_version(*file[:3], checked_id))
    for query, body in (("retention", RETENTION_BODY), ("legal-hold", HOLD_BODY)):
        answer = node.s3("PUT", f"/{bucket}/a?{query}", body)
        assert answer.headers["x-amz-version-id"] == checked_id


def test_a_read_checks_the_version_that_it_has_found(node, bucket, key_for, monkeypatch):
    """The file may change after the route has admitted the request."""
    untagged_id = read_version(node, bucket)
    node.s3("PUT", f"/{bucket}/a", x_amz_tagging="team=law")
    key = key_for("GetObject*", StringEquals={"s3:ExistingObjectTag/team": "law"})
    monkeypatch.setattr(service, "find_version", lambda *file: find_version(*file[:3], untagged_id))
    for route in ("retention", "legal-hold"):
        assert node.rest("GET", f"/v1/buckets/{bucket}/{route}/a", None, key).status == 403


def test_an_upload_needs_the_permission_for_each_lock_that_it_sets(node, bucket, key_for):
    path = f"/{bucket}/a"
    for action, headers in (
        ("PutObjectRetention", lock_headers(**FINAL)),
        ("PutObjectLegalHold", HOLD),
        ("PutObjectLegalHold", {"x_amz_object_lock_legal_hold": "OFF"}),
    ):
        assert node.s3("PUT", path, b"", key_for("PutObject"), **headers).status == 403
        assert node.s3("PUT", path, b"", key_for("PutObject", action), **headers).status == 200
        shown = node.s3("HEAD", path).headers
        assert {name: shown[name.replace("_", "-")] for name in headers} == headers


def test_a_lock_that_would_not_protect_is_refused(node, bucket, monkeypatch):
    node.s3("PUT", "/plain")
    assert node.s3("PUT", "/plain/a").status == 200
    assert b"'plain'" in node.rest("GET", "/v1/buckets/plain/retention/a").body
    for name, value in (lock_headers(**EARLY) | HOLD).items():
        assert node.s3("PUT", "/plain/a", **{name: value}).error == (400, "InvalidRequest")
    coordinator = node.cluster.nodes["n1"].coordinator
    now_ms = coordinator.wall_ms() // 1000 * 1000
    monkeypatch.setattr(type(coordinator), "wall_ms", lambda _: now_ms)
    ended = EARLY | {"until": timestamp(now_ms)}
    for headers, cause in (
        ({"x_amz_object_lock_mode": "GOVERNANCE"}, b"both be supplied"),
        ({"x_amz_object_lock_legal_hold": "yes"}, b"Legal Hold must be"),
        (lock_headers("STRICT", EARLY["until"]), b"Unknown wormMode"),
        (lock_headers("GOVERNANCE", "soon"), b"date"),
        (lock_headers(**ended), b"in the future"),
    ):
        answer = node.s3("PUT", f"/{bucket}/a", **headers)
        assert answer.error == (400, "InvalidArgument")
        assert cause in answer.body
    assert node.rest("PUT", f"/v1/buckets/{bucket}/retention/a", {"retention": ended}).status == 400


@pytest.mark.parametrize("is_batch", [False, True])
def test_deleting_a_governed_version_needs_the_bypass_permission(node, bucket, key_for, is_batch):
    def delete(version_id: str, key: str, **headers: str) -> bytes:
        if not is_batch:
            return node.s3(
                "DELETE", f"/{bucket}/a?versionId={version_id}", b"", key, **headers
            ).body
        body = f"<Delete><Object><Key>a</Key><VersionId>{version_id}</VersionId></Object></Delete>"
        headers["Content_MD5"] = b64encode(md5(body.encode()).digest()).decode()
        return node.s3("POST", f"/{bucket}?delete", body.encode(), key, **headers).body

    unlocked_id = read_version(node, bucket)
    node.s3("PUT", f"/{bucket}/a", **lock_headers(**EARLY))
    locked_id = read_version(node, bucket)
    key = key_for("DeleteObjectVersion")
    officer = key_for("DeleteObjectVersion", "BypassGovernanceRetention")
    assert b"AccessDenied" in delete(locked_id, key, **BYPASS)
    assert b"GOVERNANCE still protects" in delete(locked_id, officer)
    delete(locked_id, officer, **BYPASS)
    delete(unlocked_id, key)
    assert node.s3("HEAD", f"/{bucket}/a").status == 404


def test_the_default_locks_the_files_without_a_retention_of_their_own(node, bucket):
    default = {"default_retention": {"mode": "COMPLIANCE", "days": 1}}
    assert node.rest("PUT", f"/v1/buckets/{bucket}/settings", default).status == 200
    node.rest("PUT", f"/v1/buckets/{bucket}/objects/rest")
    node.s3("PUT", f"/{bucket}/s3")
    node.s3("PUT", f"/{bucket}/own", **lock_headers(**EARLY))
    for key, mode in (("rest", "COMPLIANCE"), ("s3", "COMPLIANCE"), ("own", "GOVERNANCE")):
        assert node.read(f"/v1/buckets/{bucket}/retention/{key}")["retention"]["mode"] == mode
    state = node.cluster.nodes["n1"].buckets.get(bucket)
    draft = Version("n1", 1, 1, b"", 0, "", notes=make_documents({"tags": "a=b"}))
    assert draft.notes[0] in LockedBucketGuard().apply_default(state, "a", draft, 0).notes
    assert LockedBucketGuard().apply_default(state, marker_key("a", "upload"), draft, 0) is draft


def test_only_a_locked_bucket_must_be_empty_to_be_deleted(node, bucket):
    refusal = node.rest("DELETE", f"/v1/buckets/{bucket}?recursive=true")
    assert (refusal.status, bucket in refusal.body.decode()) == (409, True)
    node.s3("PUT", "/unlocked")
    node.s3("PUT", "/unlocked/a")
    assert node.rest("DELETE", "/v1/buckets/unlocked?recursive=true").status < 300
