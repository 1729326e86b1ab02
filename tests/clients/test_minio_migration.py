"""`dynamo migrate` from a real MinIO, and `mc` with MinIO's extensions."""

import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.clients.other_stores import RealStore, run_minio
from tests.clients.s3_server import CA_VARIABLES, COMMAND_S, find_installed, wait_for
from tests.support.prerequisites import require
from tests.support.processes import Cluster, free_ports
from tests.support.s3 import ADMIN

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
    """Return MinIO and a node, which mc knows as `old` and `new`."""
    for name in CA_VARIABLES:
        monkeypatch.delenv(name, raising=False)
    find_installed(monkeypatch)
    for tool in ("minio", "mc"):
        require(tool)
    with run_minio(tmp_path) as old:
        address = f"127.0.0.1:{free_ports(1)[0]}"
        new = old._replace(url=f"http://{address}")
        for name, (url, key_id, secret, _) in {"old": old, "new": new}.items():
            monkeypatch.setenv(f"MC_HOST_{name}", url.replace("//", f"//{key_id}:{secret}@"))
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
            variables = {"AWS_ACCESS_KEY_ID": old.key_id, "AWS_SECRET_ACCESS_KEY": old.secret}
            variables["DYNAMO_ADMIN_TOKEN"] = ADMIN
            for name, value in (variables | cluster.client_variables()).items():
                monkeypatch.setenv(name, value)
            yield old, new
        finally:
            wait_for(cluster.close())


def test_a_migration_copies_everything(stores: tuple[RealStore, RealStore], tmp_path: Path) -> None:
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
    shell(f"dynamo migrate {stores[0].url} --yes", f"dynamo migrate {stores[0].url} --yes --finish")
    copies = {key: new.get_object(Bucket="photos", Key=key) for key in OBJECTS}
    assert {key: copy["Body"].read() for key, copy in copies.items()} == bodies
    assert copies["secret"]["ServerSideEncryption"] == "AES256"
    assert copies["cheap"]["StorageClass"] == "REDUCED_REDUNDANCY"

    for chosen in ("--tags keep=yes", "--metadata X-Amz-Meta-Owner=ann"):
        assert shell(f"mc find new/photos {chosen}").split() == ["new/photos/contract"]
    assert "contract" not in shell("mc find new/photos --tags keep=")
    assert "dynamo key" in shell("mc admin user add new app app-secret-1", status=1)
