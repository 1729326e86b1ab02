"""Mirrors to real MinIO and Garage, set up as docs/guides/mirror-providers.md shows."""

import json
import os
import random
import re
import subprocess
import sys
from itertools import count

import attrs
import pytest

from tests.clients.other_stores import RealStore, run_garage, run_minio
from tests.clients.s3_server import ADMIN_TOKEN, COMMAND_S, S3Server, start_server, wait_for
from tests.support.processes import ROOT

pytestmark = [pytest.mark.live, pytest.mark.slow]

MIB = 1024 * 1024
_numbers = count(1)


@pytest.fixture(scope="module")
def server(authority, tmp_path_factory):
    made = wait_for(start_server(tmp_path_factory.mktemp("source")))
    try:
        yield made
        assert made.cluster.tracebacks() == ""
    finally:
        wait_for(made.cluster.close())


@pytest.fixture(scope="module")
def minio(authority, tmp_path_factory):
    with run_minio(tmp_path_factory.mktemp("minio")) as store:
        yield store


@pytest.fixture(scope="module")
def garage(authority, tmp_path_factory):
    with run_garage(tmp_path_factory.mktemp("garage")) as store:
        yield store


@attrs.define
class Scene:
    server: S3Server
    bucket: str
    store: RealStore

    def dynamo(self, *words: str, key: str = "", status: int = 0) -> str:
        env = {
            "DYNAMO_NODE": self.server.cluster["n1"].url,
            "DYNAMO_ADMIN_TOKEN": ADMIN_TOKEN,
            "DYNAMO_REMOTE_KEY": key or f"{self.store.key_id}.{self.store.secret}",
        }
        done = subprocess.run(
            [sys.executable, "-m", "dynamo.cli", *words],
            env={**os.environ, **env},
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            timeout=COMMAND_S,
            check=False,
        )
        assert done.returncode == status, done.stdout + done.stderr
        return done.stdout + done.stderr

    def add(self, prefix: str = "", **more) -> str:
        return self.dynamo("mirror", "add", f"{self.bucket}/{prefix}", self.store.url, **more)

    def wait(self, **more) -> str:
        return self.dynamo("mirror", "wait", self.bucket, "--timeout", "90", **more)

    def verify(self, **more) -> str:
        return self.dynamo("mirror", "verify", self.bucket, **more)

    def put(self, key: str, body: bytes = b"x", **more) -> None:
        self.server.s3.put_object(Bucket=self.bucket, Key=key, Body=body, **more)

    def put_parts(self, key: str, *sizes: int, **more) -> None:
        s3, name = self.server.s3, {"Bucket": self.bucket, "Key": key}
        name["UploadId"] = s3.create_multipart_upload(**name, **more)["UploadId"]
        bodies = enumerate(map(random.Random(1).randbytes, sizes), 1)
        parts = [
            {"PartNumber": n, "ETag": s3.upload_part(**name, PartNumber=n, Body=body)["ETag"]}
            for n, body in bodies
        ]
        s3.complete_multipart_upload(**name, MultipartUpload={"Parts": parts})

    def keep_versions(self) -> None:
        wanted = {"Status": "Enabled"}
        self.server.s3.put_bucket_versioning(Bucket=self.bucket, VersioningConfiguration=wanted)

    def read(self, s3, prefix: str = "") -> dict:
        """Return the content, the type and the metadata of all current files."""
        pages = s3.get_paginator("list_objects_v2").paginate(Bucket=self.bucket, Prefix=prefix)
        found = {}
        for key in (each["Key"] for page in pages for each in page.get("Contents", ())):
            got = s3.get_object(Bucket=self.bucket, Key=key)
            meta = {name.lower(): text for name, text in got["Metadata"].items()}
            meta.pop("dynamo-original", None)
            found[key] = hash(got["Body"].read()), got["ContentType"], meta
        return found

    def check(self, prefix: str = "") -> None:
        self.wait()
        assert self.read(self.store.client()) == self.read(self.server.s3, prefix)
        assert "All are equal" in self.verify()
        assert not self.store.client().list_multipart_uploads(Bucket=self.bucket).get("Uploads")


@pytest.fixture
def scene(request, server):
    made = Scene(server, f"mirrored-{next(_numbers)}", request.getfixturevalue(request.param))
    server.s3.create_bucket(Bucket=made.bucket)
    return made


to_both = pytest.mark.parametrize("scene", ["minio", "garage"], indirect=True)
to_minio = pytest.mark.parametrize("scene", ["minio"], indirect=True)


@to_both
@pytest.mark.parametrize("has_versions", [False, True])
def test_all_kinds_of_files_and_changes_arrive(scene, has_versions):
    if has_versions:
        scene.keep_versions()
    for key in ("a b+c%20&=?#", "ü/猫", "cafe\u0301", "café", "tab\t", "x/a-b", "x/a/b", "gone"):
        scene.put(key, key.encode())
    for number in range(260):
        scene.put(f"many/{number} +")
    scene.put("_SUCCESS", b"")
    scene.put("folder/", b"")
    scene.put("typed", ContentType="text/plain; charset=UTF-8", Metadata={"a_b": "c", "e": ""})
    scene.put("packed", ContentEncoding="gzip", CacheControl="no-cache", ContentLanguage="de")
    scene.put("named", ContentDisposition='attachment; filename="Größe.pdf"')
    scene.put("full", Metadata={"m": "m" * 2020})
    scene.put("large", random.Random(2).randbytes(9 * MIB))
    scene.put_parts("uneven", 5 * MIB, 6 * MIB, 5)
    scene.add()
    scene.wait()
    scene.put("full", b"new", Metadata={"m": "m" * 2020})
    scene.put("typed", b"new")
    scene.put_parts("large", 5 * MIB, 1)
    scene.server.s3.delete_object(Bucket=scene.bucket, Key="gone")
    scene.check()


@to_both
def test_metadata_with_two_spaces_arrives(scene):
    scene.put("a", Metadata={"title": "a  b"})
    scene.add()
    scene.wait()
    assert "All are equal" in scene.verify()


@to_minio
@pytest.mark.parametrize("default", ["", "AES256", "aws:kms"])
def test_encrypted_files_stay_encrypted(scene, default):
    there = scene.store.client()
    there.create_bucket(Bucket=scene.bucket)
    if default:
        kind = {"SSEAlgorithm": default} | ({"KMSMasterKeyID": "key"} if "kms" in default else {})
        rules = {"Rules": [{"ApplyServerSideEncryptionByDefault": kind}]}
        there.put_bucket_encryption(Bucket=scene.bucket, ServerSideEncryptionConfiguration=rules)
    scene.put("secret", ServerSideEncryption="AES256")
    scene.put("empty", b"", ServerSideEncryption="AES256")
    scene.put("plain")
    scene.put_parts("parts", 5 * MIB, 1, ServerSideEncryption="AES256")
    scene.add()
    scene.check()
    for key in ("secret", "parts"):
        head = there.head_object(Bucket=scene.bucket, Key=key)
        assert head["ServerSideEncryption"] == (default or "AES256")


@pytest.mark.parametrize("scene", ["garage"], indirect=True)
def test_encrypted_file_is_not_sent_to_garage(scene):
    scene.put("secret", ServerSideEncryption="AES256")
    scene.add()
    assert "must support SSE-S3" in scene.wait(status=1)
    assert scene.read(scene.store.client()) == {}


@to_minio
def test_a_locked_bucket_takes_empty_files(scene):
    there = scene.store.client()
    there.create_bucket(Bucket=scene.bucket, ObjectLockEnabledForBucket=True)
    rule = {"DefaultRetention": {"Mode": "GOVERNANCE", "Days": 1}}
    lock = {"ObjectLockEnabled": "Enabled", "Rule": rule}
    there.put_object_lock_configuration(Bucket=scene.bucket, ObjectLockConfiguration=lock)
    scene.put("_SUCCESS", b"")
    scene.add()
    scene.check()


def add_user(scene: Scene, tmp_path) -> RealStore:
    """Return a user of MinIO who has the policy that the manual prints."""
    from minio import MinioAdmin
    from minio.credentials import StaticProvider

    store, user = scene.store, f"backup.{scene.bucket}"
    text = re.search(
        r"```json\n(.*?)```", (ROOT / "docs/guides/mirror-providers.md").read_text(), re.DOTALL
    )[1]
    (tmp_path / "policy").write_text(text.replace(":::photos", f":::{scene.bucket}"))
    login = StaticProvider(store.key_id, store.secret)
    admin = MinioAdmin(endpoint=store.url.removeprefix("http://"), credentials=login, secure=False)
    admin.user_add(user, "pass.word:123")
    admin.policy_add(user, str(tmp_path / "policy"))
    admin.policy_set(user, user=user)
    store.client().create_bucket(Bucket=scene.bucket)
    return store._replace(key_id=user, secret="pass.word:123")


@to_minio
@pytest.mark.parametrize("has_versions", [False, True])
def test_a_user_with_a_dot_and_permissions_for_one_prefix(scene, has_versions, tmp_path):
    user = add_user(scene, tmp_path)
    if has_versions:
        scene.keep_versions()
    key = f"{user.key_id.replace('.', '%2E')}.{user.secret}"
    assert "%2E" in scene.add("2026/", key=f"{user.key_id}.{user.secret}", status=1)
    assert "mirror BUCKET/PREFIX" in scene.add(key=key, status=1)
    for name in ("2025/a", "2026/a", "2026/b"):
        scene.put(name, Tagging="a=b")
    scene.put("2026/secret", ServerSideEncryption="AES256")
    scene.add("2026/", key=key)
    scene.wait()
    scene.put("2026/a", b"new")
    scene.server.s3.delete_object(Bucket=scene.bucket, Key="2026/b")
    scene.check("2026/")


@to_minio
def test_a_temporary_key_works_and_can_be_renewed(scene, tmp_path):
    sts = add_user(scene, tmp_path).client("sts")
    for body in (b"1", b"2"):
        told = sts.assume_role(RoleArn="arn:xxx:xxx:xxx:xxxx", RoleSessionName="mirror")
        scene.add("2026/", key=json.dumps(told, default=str, indent=2))
        scene.put("2026/a", body)
        scene.check("2026/")
    told["Credentials"]["SessionToken"] = "wrong"
    assert "session token" in scene.add("2026/", key=json.dumps(told, default=str), status=1)
