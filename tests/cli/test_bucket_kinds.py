"""Tests of `bucket make --s3`, `bucket show`, and the advice that converts a bucket."""

import json
import re
import shlex
from collections.abc import Callable
from itertools import count
from urllib.parse import quote

import pytest

from tests.support.cluster import API_PORT
from tests.support.s3 import Answer
from tests.support.s3_commands import CommandedS3Cluster

VERSIONING = b"<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>"
LOCK = (
    b"<ObjectLockConfiguration><ObjectLockEnabled>Enabled</ObjectLockEnabled><Rule>"
    b"<DefaultRetention><Mode>GOVERNANCE</Mode><Days>2</Days></DefaultRetention></Rule>"
    b"</ObjectLockConfiguration>"
)
OWNER = "owner.the-secret"
_numbers = count(1)


def follow_advice(cluster, message: str) -> None:
    """Run the command in a message, and confirm it, since there is no terminal."""
    (line,) = re.findall("`dynamo (.*?)`", message)
    cluster.succeed(line.replace("bucket set", "bucket set --yes", 1))


@pytest.fixture(scope="module")
def cluster() -> CommandedS3Cluster:
    running = CommandedS3Cluster()
    running.make_key("owner", id="owner", secret="the-secret")
    running.succeed("key allow owner --owner '*'")
    return running


def test_option_s3_creates_what_create_bucket_does(cluster) -> None:
    assert cluster.s3("PUT", "/by-s3").status == 200
    cluster.succeed("bucket make by-option --s3")
    cluster.succeed("apply -", "buckets: {by-file: }")
    cluster.succeed("bucket make by-default")
    table = cluster.cluster.nodes["n1"].buckets
    expected = table.get("by-s3").properties
    assert table.get("by-option").properties == table.get("by-file").properties == expected
    default = table.get("by-default").properties
    assert (default.conflicts, default.quorum) == ("siblings", None)


@pytest.mark.parametrize("line", ["Not_S3", "abc --conflicts siblings", "abc --quorum default"])
def test_option_s3_refuses_what_create_bucket_cannot_create(cluster, line) -> None:
    assert cluster.dynamo(f"bucket make --s3 {line}").exit_code == 2
    assert cluster.requests == []


def put_if_absent_by_rest(cluster: CommandedS3Cluster, bucket: str, query: str = "") -> Answer:
    headers = {"Authorization": f"Bearer {OWNER}", "If-None-Match": "*"}
    return cluster.ask("PUT", f"/v1/buckets/{bucket}/objects/k{query}", b"", headers, port=API_PORT)


REQUESTS: dict[str, Callable[[CommandedS3Cluster, str], Answer]] = {
    "PutObject": lambda c, bucket: c.s3("PUT", f"/{bucket}/k", token=OWNER, If_None_Match="*"),
    "DeleteObject": lambda c, bucket: c.s3("DELETE", f"/{bucket}/old", token=OWNER, If_Match="*"),
    "PutBucketVersioning": lambda c, bucket: c.s3("PUT", f"/{bucket}?versioning", VERSIONING),
    "PutObjectLock": lambda c, bucket: c.s3("PUT", f"/{bucket}?object-lock", LOCK),
    "REST write": put_if_absent_by_rest,
    "REST settings": lambda c, b: c.rest("PUT", f"/v1/buckets/{b}/settings", {"versioning": "on"}),
}


@pytest.mark.parametrize(
    ("request_name", "name", "options"),
    [
        *((request_name, "plain", "") for request_name in REQUESTS),
        ("PutObject", "sloppy", "--conflicts latest"),
        ("PutObject", "weak", "--s3 --w 1"),
        ("REST write", "-it's $odd", ""),
    ],
)
def test_refusal_prints_the_command_that_ends_it(cluster, request_name, name, options) -> None:
    name += str(next(_numbers))
    cluster.succeed(f"bucket make {options} -- {shlex.quote(name)}")
    assert cluster.rest("PUT", f"/v1/buckets/{quote(name)}/objects/old", token=OWNER).status < 300
    refusal = REQUESTS[request_name](cluster, quote(name))
    assert refusal.status in (400, 409, 501)
    is_json = refusal.body.startswith(b"{")
    message = json.loads(refusal.body)["detail"] if is_json else refusal.text("Message")
    follow_advice(cluster, message)
    assert REQUESTS[request_name](cluster, quote(name)).status < 300


@pytest.mark.parametrize("line", ["bucket set NAME --versioning on", "restore NAME/ --dry-run"])
def test_refused_command_prints_the_command_that_ends_it(cluster, line) -> None:
    name = f"plain{next(_numbers)}"
    cluster.succeed(f"bucket make {name}")
    refusal = cluster.dynamo(line.replace("NAME", name), key=OWNER)
    assert refusal.exit_code != 0
    follow_advice(cluster, refusal.stderr)
    assert cluster.s3("PUT", f"/{name}/k", token=OWNER).status == 200
    assert cluster.s3("DELETE", f"/{name}/k", token=OWNER).status == 204
    assert cluster.dynamo(line.replace("NAME", name), key=OWNER).exit_code == 0


def test_weakened_request_is_not_blamed_on_the_bucket(cluster) -> None:
    cluster.succeed("bucket make --s3 strong")
    refusal = put_if_absent_by_rest(cluster, "strong", "?w=1")
    assert (refusal.status, b"bucket set" in refusal.body) == (501, False)


def test_show_prints_all_effective_settings(cluster) -> None:
    cluster.succeed("bucket make shown --s3 --versioning on --keep-old 30d --r 1 --max 1GB")
    statement = {"Effect": "Deny", "Principal": "*", "Action": "s3:PutObject", "Resource": "*"}
    changes = {
        "cors": [{"origins": ["https://example.com"], "methods": ["GET", "PUT"]}],
        "encryption": True,
        "policy": json.dumps({"Statement": statement}),
    }
    assert cluster.rest("PUT", "/v1/buckets/shown/settings", changes).status == 200
    assert cluster.s3("PUT", "/shown?object-lock", LOCK).status == 200
    rows = dict(
        re.findall(r"(?m)^(\S+(?: \S+)?)  +(.*)", cluster.succeed("bucket show shown").stdout)
    )
    assert json.loads(rows.pop("lifecycle"))["NoncurrentVersionExpiration"]["NoncurrentDays"] == 30
    assert json.loads(rows.pop("policy")) == statement
    expected = {
        "kind": "S3",
        "n": "3 (default)",
        "r": "1",
        "w": "2 (default)",
        "quorum": "strict",
        "versioning": "on",
        "keep-old": "30d",
        "encryption": "on",
        "max": "1 GB",
        "cors": "GET, PUT from https://example.com",
        "object lock": "on, by default GOVERNANCE for 2 days",
    }
    assert {name: rows[name] for name in expected} == expected
    shown = json.loads(cluster.succeed("bucket show shown --json").stdout)
    assert shown.pop("settings") == cluster.read("/v1/buckets/shown/settings")
    assert shown == cluster.read("/v1/buckets/shown")


def test_show_resolves_the_default_quorum_and_works_for_a_reader(cluster) -> None:
    cluster.succeed("bucket make shared")
    assert re.search(r"quorum +sloppy \(default\)", cluster.succeed("bucket show shared").stdout)
    key = cluster.succeed("key make reader --read shared").stdout.strip()
    result = cluster.dynamo("bucket show shared", key=key)
    assert (result.exit_code, "lifecycle" in result.stdout) == (0, False)
    assert re.search(r"versioning +off", result.stdout)  # S3 tells a reader that too.
    assert "may not read the bucket's other settings" in result.stderr
