"""The procedure in docs/MINIO.md with a real MinIO, and `mc` with MinIO's extensions."""

from __future__ import annotations

import re
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.clients.other_stores import RealStore, run_minio
from tests.clients.s3_server import CA_VARIABLES, COMMAND_S, find_installed, wait_for
from tests.support.prerequisites import require
from tests.support.processes import Cluster, free_ports
from tests.support.s3 import ADMIN
from tests.support.sources import ROOT

OBJECTS = {
    "img/1": {},
    "img/1/thumb": {},
    "caf\u00e9": {},
    "cafe\u0301": {},
    "folder/": {},
    "secret": {"ServerSideEncryption": "AES256"},
    "cheap": {"StorageClass": "REDUCED_REDUNDANCY"},
    "contract": {"Tagging": "keep=yes", "Metadata": {"owner": "ann"}, "ContentType": "text/plain"},
}


@pytest.fixture
def stores(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> Iterator[tuple[RealStore, RealStore]]:
    """Return MinIO and a node, which mc and rclone know as `old` and `new`."""
    for name in CA_VARIABLES:
        monkeypatch.delenv(name, raising=False)
    find_installed(monkeypatch)
    for tool in ("minio", "mc", "rclone"):
        require(tool)
    monkeypatch.setenv("RCLONE_CONFIG", str(tmp_path / "rclone.conf"))
    with run_minio(tmp_path) as old:
        address = f"127.0.0.1:{free_ports(1)[0]}"
        new, remotes = old._replace(url=f"http://{address}"), ""
        for name, (url, key_id, secret, _) in {"old": old, "new": new}.items():
            monkeypatch.setenv(f"MC_HOST_{name}", url.replace("//", f"//{key_id}:{secret}@"))
            remotes += f"[{name}]\ntype = s3\nprovider = Minio\nendpoint = {url}\n"
            remotes += f"access_key_id = {key_id}\nsecret_access_key = {secret}\n"
        (tmp_path / "rclone.conf").write_text(remotes)
        settings = {
            "access": "keys",
            "cluster": {"admin_token": ADMIN},
            "bootstrap": {"key_id": old.key_id, "key_secret": old.secret},
        }
        cluster = Cluster(
            tmp_path, ("n1",), settings, {"n1": {"listen": {"s3": address}}}, token=ADMIN
        )
        try:
            wait_for(cluster.start())
            yield old, new
        finally:
            wait_for(cluster.close())


def test_the_procedure_copies_everything_or_reports_it(
    stores: tuple[RealStore, RealStore], tmp_path: Path
) -> None:
    def shell(*lines: str, status: int = 0) -> str:
        command = ["bash", "-eo", "pipefail", "-c", "\n".join(["exec 2>&1", *lines])]
        done = subprocess.run(
            command, cwd=tmp_path, stdout=subprocess.PIPE, text=True, timeout=COMMAND_S, check=False
        )
        assert done.returncode == status, done.stdout
        return done.stdout

    old, new = (store.client() for store in stores)
    shell(
        "mc ready new; mc mb old/photos old/empty; mc version enable old/photos",
        "mc anonymous set download old/photos",
        "mc ilm rule add --noncurrent-expire-newer 3 old/photos",
    )
    bodies = {key: b"" if key.endswith("/") else key.encode() for key in OBJECTS}
    for key, arguments in OBJECTS.items():
        old.put_object(Bucket="photos", Key=key, Body=bodies[key], **arguments)
    (tmp_path / "examples").symlink_to(ROOT / "examples")
    page = (ROOT / "docs/MINIO.md").read_text().replace("/mnt/minio", "data")
    # The import of keys has tests of its own.
    *steps, verify = re.findall(r"(?m)^ {7}(?!dynamo|mc admin)(\S.*)", page)

    report = shell(*steps, verify.replace(" --copy", ""), status=1)
    for difference in ("'img/1/thumb' is missing", "'folder/' is missing", "Tagging", "Encryption"):
        assert difference in report
    shell(verify)
    copies = {key: new.get_object(Bucket="photos", Key=key) for key in OBJECTS}
    assert {key: copy["Body"].read() for key, copy in copies.items()} == bodies
    assert copies["secret"]["ServerSideEncryption"] == "AES256"
    assert copies["cheap"]["StorageClass"] == "REDUCED_REDUNDANCY"

    for chosen in ("--tags keep=yes", "--metadata X-Amz-Meta-Owner=ann"):
        assert shell(f"mc find new/photos {chosen}").split() == ["new/photos/contract"]
    assert "contract" not in shell("mc find new/photos --tags keep=")
    assert "dynamo key" in shell("mc admin user add new app app-secret-1", status=1)

    for key in ("cheap", "late"):
        old.put_object(Bucket="photos", Key=key, Body=b"newer")
    report = shell("mc version enable old/empty", verify, status=1)
    for difference in ("old versions not copied: 1", "lacks 'late'", "empty: bucket_versioning"):
        assert difference in report
