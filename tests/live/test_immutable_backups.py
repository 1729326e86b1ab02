"""Runs the guide to immutable backups with restic, and damages the repository in between."""

import os
import random
import re
import subprocess
import sys
from datetime import UTC, datetime
from pathlib import Path

import pytest
import pytest_twisted
import urllib3
from twisted.internet.threads import deferToThread

from tests.support.processes import ROOT, Cluster, free_ports
from tests.support.s3 import ADMIN
from tests.support.versioned_s3 import SUSPENDED

pytestmark = [pytest.mark.live, pytest.mark.long, pytest.mark.needs("restic", "openssl")]

GUIDE = ROOT / "docs/guides/immutable-backups.md"
COMMANDS_S = 300


def read_commands(heading: str) -> str:
    """Return the commands of a section, with their questions answered."""
    section = GUIDE.read_text().split(f"\n## {heading}\n")[1].split("\n## ")[0]
    commands = "".join(re.findall(r"^```sh\n(.*?)^```$", section, re.MULTILINE | re.DOTALL))
    return re.sub(r"dynamo (bucket lock|key rm)", r"\g<0> --yes", commands)


def damage_repository(bucket_url: str, key: str) -> None:
    """Do what the backup key allows, and check that it allows nothing permanent."""

    def send(method: str, path: str, body: bytes = b"", **headers: str):
        headers["Authorization"] = f"Bearer {key}"
        return urllib3.request(method, bucket_url + path, body=body, headers=headers, timeout=60)

    names = re.findall("<Key>(.*?)</Key>", send("GET", "").data.decode())
    assert {name.split("/")[0] for name in names} == {
        "config",
        "data",
        "index",
        "keys",
        "snapshots",
    }
    for number, name in enumerate(names):
        original = send("HEAD", f"/{name}")
        assert original.headers["x-amz-object-lock-mode"] == "COMPLIANCE"
        damage = send("DELETE", f"/{name}") if number % 2 else send("PUT", f"/{name}", b"garbage")
        assert damage.status in (200, 204)
        # Like old data, a delete marker has no lock. Only the policy protects it.
        for version in original, damage:
            path = f"/{name}?versionId={version.headers['x-amz-version-id']}"
            assert send("DELETE", path).status == 403
    assert send("PUT", f"/snapshots/{'0' * 64}", b"forged").status == 200
    assert send("PUT", "/held", **{"x-amz-object-lock-legal-hold": "ON"}).status == 403
    assert send("PUT", "?versioning", SUSPENDED).status == 403
    assert [send("DELETE", path).status for path in ("?lifecycle", "?policy", "")] == [403] * 3


def follow_guide(folder: Path, node_url: str, s3_url: str) -> None:
    variables = {
        "PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}",
        "HOME": str(folder),
        "DYNAMO_NODE": node_url,
        "DYNAMO_ADMIN_TOKEN": ADMIN,
    }

    def run(commands: str) -> str:
        script = commands.replace("https://s3.example.com:9001", s3_url)
        result = subprocess.run(
            ["bash", "-exc", re.sub(r"RESTIC_CACERT=\S+", "", script)],
            cwd=folder,
            env=variables,
            input="",
            capture_output=True,
            text=True,
            timeout=COMMANDS_S,
            check=False,
        )
        print(result.stdout, result.stderr)
        assert result.returncode == 0
        return result.stdout

    (folder / "documents").mkdir(parents=True)
    (folder / "documents/old").write_bytes(random.Random(1).randbytes(300_000))
    run(read_commands("Create the bucket and the key"))
    backup = read_commands("Back up")
    # The remaining snapshot needs data that only the forgotten one has uploaded.
    run(f"{backup}date > documents/new; restic backup documents; restic forget -l 1 --prune")

    break_in = datetime.now(UTC).isoformat(timespec="milliseconds")
    stolen_key = run("cat restic.key").strip()
    damage_repository(f"{s3_url}/backups", stolen_key)

    exports = "".join(re.findall(r"^export .*\n", backup, re.MULTILINE))
    recovery = read_commands("Recover after the key was stolen")
    output = run(f"rm -r .cache/restic\n{exports}{recovery.replace('2026-12-24 18:00', break_in)}")
    assert "backups/data/" in output
    assert "no errors were found" in output
    run("diff --recursive documents restored/documents")
    headers = {"Authorization": f"Bearer {stolen_key}"}
    assert urllib3.request("GET", f"{s3_url}/backups/config", headers=headers).status == 403


@pytest_twisted.ensureDeferred
async def test_the_backup_survives_the_theft_of_its_key(tmp_path: Path) -> None:
    (port,) = free_ports(1)
    settings = {"access": "keys", "cluster": {"admin_token": ADMIN}}
    s3_address = f"127.0.0.1:{port}"
    own_settings = {"n1": {"listen": {"s3": s3_address}}}
    cluster = Cluster(tmp_path, ["n1"], settings, own_settings, seeds=[], token=ADMIN)
    try:
        await cluster.start()
        urls = cluster["n1"].url, f"http://{s3_address}"
        await deferToThread(follow_guide, tmp_path / "home", *urls)
        assert cluster.tracebacks() == ""
    finally:
        await cluster.close()
