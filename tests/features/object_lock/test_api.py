"""The locks of a file under `/v1`, beside those of S3 and the command."""

import json

import pytest

from dynamo.features.object_lock.buckets import LockedBucketGuard
from dynamo.kernel.model.formats.upload_names import marker_key
from dynamo.kernel.model.record import Version
from tests.support.cluster import API_PORT
from tests.support.keyed_store import form, xml

pytestmark = pytest.mark.long

EARLY = {"mode": "GOVERNANCE", "until": "2100-01-01T00:00:00.000Z"}
LATE = {"mode": "GOVERNANCE", "until": "2200-01-01T00:00:00.000Z"}
FINAL = {"mode": "COMPLIANCE", "until": "2100-01-01T00:00:00.000Z"}


def set_retention(node, front, bucket, key, retention, bypass) -> bool:
    if front == "v1":
        body = {"retention": retention, "bypass_governance": bypass}
        return {200: True, 403: False}[
            node.rest("PUT", f"/v1/buckets/{bucket}/retention/a", body, key).status
        ]
    if front == "s3":
        fields = "<Mode>{mode}</Mode><RetainUntilDate>{until}</RetainUntilDate>"
        body = xml("Retention", fields.format(**retention) if retention else "")
        answer = node.s3(
            "PUT",
            f"/{bucket}/a?retention",
            body,
            key,
            x_amz_bypass_governance_retention=str(bypass),
        )
        return {200: True, 403: False}[answer.status]
    options = "--mode {mode} --until {until}".format(**retention) if retention else "--remove"
    line = f"retention {bucket}/a {options} --yes" + " --bypass-governance" * bypass
    return {0: True, 4: False}[node.dynamo(line, key=key).exit_code]


def read_changes(node, bucket):
    node.cluster.pass_time(2)
    entries = node.read(f"/v1/audit?file={bucket}/a")["entries"]
    return [
        (entry["action"], entry["name"], entry["version"], change["old"], change["new"])
        for entry in reversed(entries)
        for change in entry.get("changes", ())
    ]


@pytest.mark.parametrize("front", ["s3", "v1", "cli"])
def test_each_front_has_the_same_rules_and_entries(node, bucket, owner, writer, front) -> None:
    current = None
    changes = []
    for key, retention, bypass, is_allowed in (
        (writer, EARLY, False, True),
        (writer, LATE, False, True),
        (writer, EARLY, True, False),
        (owner, EARLY, False, False),
        (owner, FINAL, False, False),
        (owner, None, True, True),
        (writer, FINAL, False, True),
        (owner, LATE, True, False),
        (owner, None, True, False),
    ):
        assert set_retention(node, front, bucket, key, retention, bypass) == is_allowed
        shown = json.loads(node.rest("GET", f"/v1/buckets/{bucket}/retention/a", None, owner).body)
        if is_allowed:
            name = "owner" if key == owner else "writer"
            changes.append(("PutObjectRetention", name, shown["version"], current, retention))
            current = retention
        assert shown["retention"] == (current and current | {"active": True})
    assert read_changes(node, bucket) == changes


def test_a_hold_protects_the_version_that_it_names(node, bucket, owner) -> None:
    old_id = node.s3("HEAD", f"/{bucket}/a", b"", owner).headers["x-amz-version-id"]
    old_path = f"/{bucket}/a?versionId={old_id}"
    node.s3("PUT", f"/{bucket}/a", b"newer", owner)
    placed = node.dynamo(f"legal-hold {bucket}/a on --version {old_id}", key=owner)
    assert placed.stdout == f"Version {old_id}: legal hold on.\n"
    assert "legal hold off" in node.dynamo(f"legal-hold {bucket}/a", key=owner).stdout
    assert node.s3("DELETE", old_path, b"", owner).status == 403
    node.s3("PUT", f"{old_path}&legal-hold", xml("LegalHold/Status", "OFF"), owner)
    assert node.s3("DELETE", old_path, b"", owner).status == 204
    entry = "PutObjectLegalHold", "owner", old_id
    assert read_changes(node, bucket) == [(*entry, False, True), (*entry, True, False)]


def test_bad_requests_name_their_cause(node, bucket, owner, writer) -> None:
    node.s3("PUT", "/plain", b"", owner)
    node.s3("PUT", "/plain/a", b"", owner)
    marker_id = node.s3("DELETE", f"/{bucket}/gone", b"", owner).headers["x-amz-version-id"]
    route = f"{bucket}/retention"
    valid = {"retention": EARLY}
    for path, body, key, code in (
        (f"{route}/a", {}, owner, "bad_body"),
        (f"{route}/a", {"retention": EARLY | {"until": "2100-01-01T00:00:00"}}, owner, "bad_body"),
        (
            f"{route}/a",
            {"retention": EARLY | {"until": "0001-01-01T00:00:00Z"}},
            owner,
            "bad_retention",
        ),
        (f"{route}/a?version=", valid, owner, "bad_parameter"),
        (f"{route}/a?versionId=null", valid, owner, "bad_parameter"),
        (f"{route}/a?version=null", valid, owner, "no_such_file"),
        (f"{route}/gone", valid, owner, "no_such_file"),
        (f"{route}/gone?version={marker_id}", valid, owner, "no_such_file"),
        (f"{route}/gone", valid, writer, "access_denied"),
        ("plain/retention/a", valid, owner, "no_object_lock"),
    ):
        answer = node.rest("PUT", f"/v1/buckets/{path}", body, key)
        assert json.loads(answer.body)["code"] == code, path


def test_a_file_stays_readable_with_a_retention_beyond_the_year_9999(node, bucket, owner) -> None:
    retention = EARLY | {"until": "9999-12-31T23:59:59-05:00"}
    assert set_retention(node, "s3", bucket, owner, retention, False)
    assert node.s3("GET", f"/{bucket}/a", b"", owner).body == b"text"
    assert "9999-12-31" in node.dynamo(f"retention {bucket}/a", key=owner).stdout


def test_every_upload_gets_the_default_retention(node, bucket, owner) -> None:
    node.succeed(f"bucket lock {bucket} --mode governance --for 30d")
    objects = f"/v1/buckets/{bucket}/objects"
    form_type = {"Content-Type": "multipart/form-data; boundary=b"}
    for name, method, path, body, headers in (
        ("small", "PUT", f"{objects}/small", b"text", {}),
        ("large", "PUT", f"{objects}/large", bytes(100_000), {}),
        ("once", "PUT", f"{objects}/once", b"text", {"If-None-Match": "*"}),
        ("form", "POST", "/create/file/", form(bucket=bucket, name="form", file="text"), form_type),
    ):
        fields = headers | {"Authorization": f"Bearer {owner}", "Idempotency-Key": name}
        for _ in range(2):
            assert node.ask(method, path, body, fields, port=API_PORT).status == 200
        (version_id,) = node.s3("GET", f"/{bucket}?versions&prefix={name}", b"", owner).texts(
            "Version/VersionId"
        )
        assert (
            node.s3("DELETE", f"/{bucket}/{name}?versionId={version_id}", b"", owner).status == 403
        )
        assert "30 days from now" in node.dynamo(f"retention {bucket}/{name}", key=owner).stdout


def test_internal_records_get_no_default_retention(node, bucket) -> None:
    node.succeed(f"bucket lock {bucket} --mode governance --for 30d")
    state = node.cluster.nodes["n1"].buckets.get(bucket)
    draft = Version("", 0, 0, b"", 0, "")
    assert LockedBucketGuard().apply_default(state, marker_key("a", "0" * 32), draft, 0) == draft
