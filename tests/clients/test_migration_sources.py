"""`dynamo migrate` from real MinIO, Garage and SeaweedFS. Both stores are compared through S3."""

import json
import os
import subprocess
import sys
from collections.abc import Iterator
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from pathlib import Path
from random import Random
from typing import Any

import attrs
import pytest
from botocore.exceptions import ClientError

from tests.clients.other_stores import (
    MINIO_RELEASES,
    NEWEST_MINIO,
    RealStore,
    run_garage,
    run_minio,
    run_seaweedfs,
)
from tests.clients.s3_server import ADMIN_TOKEN, COMMAND_S, find_installed, run, wait_for
from tests.features.access.policies import allow, document
from tests.support.prerequisites import require
from tests.support.processes import Cluster, free_ports

PART_BYTES = 5 * 1024 * 1024
LOCKED_UNTIL = datetime(2099, 1, 1, tzinfo=UTC)
NAMES = ("a b+c%20&<d>", "caf\u00e9", "cafe\u0301", "dir-2", "dir.txt", "dir/a", "dir/b/c", "dir0")
"""They need escaping, and sort differently as keys than as paths."""

HEADERS = {
    "ContentType": "text/csv",
    "CacheControl": "max-age=60",
    "ContentDisposition": 'attachment; filename="a.csv"',
    "ContentEncoding": "gzip",
    "ContentLanguage": "de",
    "Metadata": {"owner": "ann", "city": "=?UTF-8?B?S8O2bG4=?="},
}
FIELDS = (
    *(*HEADERS, "ETag", "LastModified", "ServerSideEncryption", "TagCount"),
    *("ObjectLockMode", "ObjectLockRetainUntilDate", "ObjectLockLegalHoldStatus"),
)
EXPIRY = {"ID": "old", "Status": "Enabled", "Filter": {"Prefix": "t/"}, "Expiration": {"Days": 9}}


@attrs.frozen
class Target:
    """A node, and a key that owns all its buckets."""

    cluster: Cluster
    store: RealStore

    def command(self, *words: str, status: int = 0, **variables: str) -> str:
        """Run `dynamo` as the admin, and return its standard output."""
        login = {"DYNAMO_ADMIN_TOKEN": ADMIN_TOKEN, **self.cluster.client_variables()}
        done = subprocess.run(
            (sys.executable, "-m", "dynamo.cli", *words),
            env={**os.environ, **login, **variables},
            input="",
            capture_output=True,
            text=True,
            timeout=COMMAND_S,
            check=False,
        )
        assert done.returncode == status, done.stdout + done.stderr
        return done.stdout

    def migrate(self, source: RealStore, *options: str, status: int = 0) -> dict[str, Any]:
        """Return the report of each bucket."""
        return {b["name"]: b for b in self.report(source, *options, status=status)["buckets"]}

    def report(self, source: RealStore, *options: str, status: int = 0) -> Any:
        output = self.command(
            *("migrate", source.url, "--yes", "--json", *options),
            status=status,
            AWS_ACCESS_KEY_ID=source.key_id,
            AWS_SECRET_ACCESS_KEY=source.secret,
            AWS_REGION=source.region,
        )
        return json.loads(output)


@pytest.fixture
def target(tmp_path_factory: pytest.TempPathFactory, monkeypatch) -> Iterator[Target]:
    find_installed(monkeypatch)
    address = f"127.0.0.1:{free_ports(1)[0]}"
    store = RealStore(f"http://{address}", "owner", "the-owner's-secret")
    settings = {
        "access": "keys",
        "cluster": {"admin_token": ADMIN_TOKEN},
        "bootstrap": {"key_id": store.key_id, "key_secret": store.secret},
    }
    own = {"n1": {"listen": {"s3": address}}}
    cluster = Cluster(tmp_path_factory.mktemp("target"), ["n1"], settings, own, token=ADMIN_TOKEN)
    try:
        wait_for(cluster.start())
        yield Target(cluster, store)
        assert cluster.tracebacks() == ""
    finally:
        wait_for(cluster.close())


def put_in_parts(s3: Any, bucket: str, key: str, **options: Any) -> None:
    file = {"Bucket": bucket, "Key": key}
    file["UploadId"] = s3.create_multipart_upload(**file, **options)["UploadId"]
    parts = []
    for number, size in ((1, PART_BYTES + 7), (2, 1000)):
        answer = s3.upload_part(**file, PartNumber=number, Body=Random(number).randbytes(size))
        parts.append({"PartNumber": number, "ETag": answer["ETag"]})
    s3.complete_multipart_upload(**file, MultipartUpload={"Parts": parts})


def fill(s3: Any, bucket: str) -> None:
    """Store what every source can, and a lifecycle rule."""
    for name in NAMES:
        s3.put_object(Bucket=bucket, Key=name, Body=name.encode())
    s3.put_object(Bucket=bucket, Key="empty", Body=b"")
    s3.put_object(Bucket=bucket, Key="headers", Body=b"not really gzip", **HEADERS)
    put_in_parts(s3, bucket, "parts")
    s3.put_bucket_lifecycle_configuration(Bucket=bucket, LifecycleConfiguration={"Rules": [EXPIRY]})


def change(s3: Any, bucket: str) -> None:
    """Replace one file with as many bytes, add one, and delete one."""
    s3.put_object(Bucket=bucket, Key="dir/a", Body=b"DIR/A")
    s3.put_object(Bucket=bucket, Key="late", Body=b"late")
    s3.delete_object(Bucket=bucket, Key="dir0")


def read_file(s3: Any, bucket: str, key: str, **version: str) -> dict[str, Any]:
    answer = s3.get_object(Bucket=bucket, Key=key, **version)
    file = {name: answer[name] for name in FIELDS if name in answer}
    file.setdefault("ContentType", "binary/octet-stream")  # Garage has no default.
    file["Metadata"] = {name.lower(): value for name, value in answer["Metadata"].items()}
    if "TagCount" in file:
        tags = s3.get_object_tagging(Bucket=bucket, Key=key, **version)["TagSet"]
        file["Tags"] = {tag["Key"]: tag["Value"] for tag in tags}
    return file | {"Body": answer["Body"].read()}


def read_files(s3: Any, bucket: str) -> dict[str, Any]:
    keys = [entry["Key"] for entry in s3.list_objects_v2(Bucket=bucket)["Contents"]]
    return {key: read_file(s3, bucket, key) for key in keys}


def list_history(s3: Any, bucket: str) -> list[list[tuple[Any, ...]]]:
    """Return the versions and the delete markers, each in the store's order."""
    listing = s3.list_object_versions(Bucket=bucket)
    fields = ("Key", "IsLatest", "LastModified", "ETag", "Size")
    return [
        [tuple(map(entry.get, fields)) for entry in listing.get(kind, ())]
        for kind in ("Versions", "DeleteMarkers")
    ]


def list_expiring_prefixes(s3: Any, bucket: str) -> list[str]:
    with suppress(s3.exceptions.from_code("NoSuchLifecycleConfiguration")):
        rules = s3.get_bucket_lifecycle_configuration(Bucket=bucket)["Rules"]
        return [rule["Filter"]["Prefix"] for rule in rules]
    return []


def fill_minio(s3: Any) -> None:
    s3.create_bucket(Bucket="plain")
    fill(s3, "plain")
    for key in ("img", "img/hidden"):
        s3.put_object(Bucket="plain", Key=key, Body=key.encode())
    put_in_parts(s3, "plain", "encrypted", ServerSideEncryption="AES256")
    s3.create_bucket(Bucket="history")
    s3.put_object(Bucket="history", Key="notes", Body=b"before versioning")
    s3.put_bucket_versioning(Bucket="history", VersioningConfiguration={"Status": "Enabled"})
    for number in range(3):
        s3.put_object(Bucket="history", Key="notes", Body=b"%d" % number, Tagging=f"n={number}")
        s3.delete_object(Bucket="history", Key="notes")
    s3.create_bucket(Bucket="locked", ObjectLockEnabledForBucket=True)
    for mode in ("GOVERNANCE", "COMPLIANCE"):
        lock = {"ObjectLockMode": mode, "ObjectLockRetainUntilDate": LOCKED_UNTIL}
        s3.put_object(Bucket="locked", Key=mode, Body=b"deed", ChecksumAlgorithm="CRC32", **lock)


def run_mc(minio: RealStore, folder: Path, *lines: str) -> None:
    require("mc")
    alias = {"MC_HOST_old": minio.url.replace("//", f"//{minio.key_id}:{minio.secret}@")}
    for line in lines:
        run("mc", *line.split(), cwd=folder, env={**os.environ, **alias})


def add_user(minio: RealStore, folder: Path) -> None:
    (folder / "reader.json").write_text(json.dumps(document(allow("GetObject", "plain/*"))))
    run_mc(
        minio,
        folder,
        "admin policy create old reader reader.json",
        "admin user add old bob his-password",
        "admin policy attach old reader --user bob",
    )


@pytest.mark.parametrize("release", MINIO_RELEASES)
def test_everything_comes_from_minio(target: Target, tmp_path: Path, release: str) -> None:
    with run_minio(tmp_path, release) as minio:
        old, new = minio.client(), target.store.client()
        fill_minio(old)
        run_mc(minio, tmp_path, "quota set old/plain --size 1GiB")
        add_user(minio, tmp_path)

        target.migrate(minio)
        assert list_expiring_prefixes(new, "plain") == []
        with pytest.raises(ClientError, match="migrat"):
            new.put_object(Bucket="plain", Key="early", Body=b"")
        assert not any(report["copied"] for report in target.migrate(minio).values())

        change(old, "plain")
        first, second, *_ = old.list_object_versions(Bucket="history")["Versions"]
        old.delete_object(Bucket="history", Key="notes", VersionId=first["VersionId"])
        old.delete_object_tagging(Bucket="history", Key="notes", VersionId=second["VersionId"])
        old.put_object_legal_hold(Bucket="locked", Key="GOVERNANCE", LegalHold={"Status": "ON"})
        reports = target.migrate(minio, "--finish")
        assert [reports[name]["copied"] for name in ("plain", "history", "locked")] == [2, 0, 0]

        for bucket in ("history", "locked"):
            assert list_history(new, bucket) == list_history(old, bucket)
            for entry in old.list_object_versions(Bucket=bucket)["Versions"]:
                key, version_id = entry["Key"], entry["VersionId"]
                original = read_file(old, bucket, key, VersionId=version_id)
                assert read_file(new, bucket, key, VersionId=version_id) == original
        hidden = {"img/hidden": read_file(old, "plain", "img/hidden")}
        assert read_files(new, "plain") == read_files(old, "plain") | hidden
        deed = old.head_object(Bucket="locked", Key="COMPLIANCE")["VersionId"]

    for key in ("parts", "encrypted"):
        part = new.head_object(Bucket="plain", Key=key, PartNumber=1)
        assert (part["ContentLength"], part["PartsCount"]) == (PART_BYTES + 7, 2)
    with pytest.raises(ClientError, match="AccessDenied"):
        new.delete_object(Bucket="locked", Key="COMPLIANCE", VersionId=deed)
    assert list_expiring_prefixes(new, "plain") == ["t/"]
    assert "max: 1GiB" in target.command("apply", "--export")
    new.put_object(Bucket="plain", Key="after", Body=b"after", ACL="public-read")
    assert run("curl", "-s", f"{target.store.url}/plain/after").count("<Code>AccessDenied") == 1
    user = target.store._replace(key_id="bob", secret="his-password").client()
    assert read_file(user, "plain", "after")["Body"] == b"after"


@pytest.mark.parametrize("release", MINIO_RELEASES)
def test_a_key_comes_as_it_is_or_is_named(target: Target, tmp_path: Path, release: str) -> None:
    expiry = f"{datetime.now(UTC) + timedelta(days=1):%FT%TZ}"
    is_old = release != NEWEST_MINIO
    with run_minio(tmp_path, release) as minio:
        add_user(minio, tmp_path)
        run_mc(
            minio,
            tmp_path,
            "mb old/plain",
            "cp reader.json old/plain/a",
            "admin user svcacct add old bob --access-key 7QK2 --secret-key its-secret --name phone "
            f"--expiry {expiry}",
            "admin group add old team bob",
            "admin group disable old team",
        )
        losses = target.report(minio, "--finish", status=1)["losses"]
        assert [loss.partition(":")[0] for loss in losses] == ["bob", "7QK2"]
        run_mc(minio, tmp_path, losses[0].split("`")[1].removeprefix("mc").replace("ALIAS", "old"))
        losses = target.report(minio, "--finish", *["--accept-loss"] * is_old)["losses"]
        assert ["never expire here: 7QK2." in loss for loss in losses] == [True] * is_old
    if is_old:
        (tmp_path / "keys.yaml").write_text(json.dumps({"keys": {"7QK2": {"expires": expiry}}}))
        target.command("apply", str(tmp_path / "keys.yaml"))
    keys = {key["id"]: key for key in json.loads(target.command("key", "ls", "--json"))["keys"]}
    assert datetime.fromisoformat(keys["7QK2"]["expires"]) == datetime.fromisoformat(expiry)

    account = target.store._replace(key_id="7QK2", secret="its-secret").client()
    assert read_file(account, "plain", "a")["Body"] == (tmp_path / "reader.json").read_bytes()
    if not is_old:  # The other exports have no names.
        access = target.command("bucket", "access", "plain")
        assert '7QK2 (service account "phone" of bob)' in access
    target.command("key", "rm", "bob", "--service-accounts", "--yes")
    with pytest.raises(ClientError, match="InvalidAccessKeyId"):
        read_file(account, "plain", "a")


@pytest.mark.parametrize("run_store", [run_garage, run_seaweedfs], ids=["garage", "seaweedfs"])
def test_current_files_come_from_another_store(target: Target, tmp_path: Path, run_store) -> None:
    with run_store(tmp_path) as source:
        old, new = source.client(), target.store.client()
        old.create_bucket(Bucket="files")
        has_history = run_store is run_seaweedfs
        if has_history:
            old.put_bucket_versioning(Bucket="files", VersioningConfiguration={"Status": "Enabled"})
        fill(old, "files")
        report = target.migrate(source, status=int(has_history))["files"]
        assert report["copied"] == len(NAMES) + 3
        assert ["old versions" in loss for loss in report["losses"]] == [True] * has_history
        assert read_files(new, "files") == read_files(old, "files")

        change(old, "files")
        report = target.migrate(source, "--finish", *["--accept-loss"] * has_history)["files"]
        assert (report["status"], report["copied"]) == ("finished", 2)
        assert read_files(new, "files") == read_files(old, "files")
    assert list_expiring_prefixes(new, "files") == ["t/"]
    new.put_object(Bucket="files", Key="after", Body=b"after")
