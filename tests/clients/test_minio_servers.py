"""`dynamo migrate` from four real MinIO servers, of which one has missed changes.

In a container, MinIO takes no peers on loopback. So the test repeats itself in a network of its
own, which has a second address.
"""

import os
import subprocess
import sys
from collections.abc import Iterator
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

import pytest

from tests.clients.other_stores import RealStore
from tests.clients.s3_server import find_installed, run
from tests.clients.test_migration_sources import Target, target  # noqa: F401
from tests.support.fork_server import die_with_parent
from tests.support.machines import read_until
from tests.support.prerequisites import require
from tests.support.processes import ROOT, free_ports

pytestmark = pytest.mark.repetition(reason="a distributed MinIO")

ADDRESS = "192.0.2.1"
INSIDE = "TEST_HAS_OWN_NETWORK"
KEYS = [f"file{number}" for number in range(24)]
UNTIL = datetime(2099, 1, 1, tzinfo=UTC)


class Servers:
    """Clients use the last one."""

    def __init__(self, folder: Path) -> None:
        self._folder = folder
        self._ports = free_ports(4)
        self._processes = dict[int, subprocess.Popen[str]]()
        self.store = RealStore(f"http://127.0.0.1:{self._ports[-1]}", "admin", "the-password")

    def start(self, *numbers: int) -> None:
        """Start servers, and wait until the clients' server uses all drives."""
        drives = [f"http://{ADDRESS}:{port}{self._folder}/{port}" for port in self._ports]
        login = {"ROOT_USER": self.store.key_id, "ROOT_PASSWORD": self.store.secret}
        settings = login | {"CI_CD": "1", "BROWSER": "off", "UPDATE": "off"}
        for number in numbers:
            self._processes[number] = subprocess.Popen(
                ("minio", "server", "--address", f":{self._ports[number]}", *drives),
                env=os.environ | {f"MINIO_{name}": value for name, value in settings.items()},
                stdout=subprocess.PIPE,
                stderr=subprocess.STDOUT,
                text=True,
                preexec_fn=die_with_parent,
            )
        for number in numbers:
            read_until(self._processes[number], "API: http")
        # This asks whether the others could write without the server, so all must be connected.
        health_url = f"{self.store.url}/minio/health/cluster?maintenance=true"
        run("curl", "-fsS", "--retry", "90", "--retry-delay", "1", "--retry-all-errors", health_url)

    def stop(self, *numbers: int) -> None:
        for number in numbers or list(self._processes):
            with self._processes.pop(number) as process:
                process.kill()


@pytest.fixture
def servers(tmp_path: Path) -> Iterator[Servers]:
    made = Servers(tmp_path)
    try:
        made.start(0, 1, 2, 3)
        yield made
    finally:
        made.stop()


def protect(s3: Any, key: str) -> None:
    file = {"Bucket": "docs", "Key": key}
    s3.put_object_legal_hold(**file, LegalHold={"Status": "ON"})
    s3.put_object_retention(**file, Retention={"Mode": "GOVERNANCE", "RetainUntilDate": UNTIL})
    s3.put_object_tagging(**file, Tagging={"TagSet": [{"Key": "keep", "Value": "yes"}]})


def migrate_after_an_outage(servers: Servers, node: Target, stale_number: int) -> None:
    old, new = servers.store.client(), node.store.client()
    old.create_bucket(Bucket="docs", ObjectLockEnabledForBucket=True)
    for key in KEYS:
        old.put_object(Bucket="docs", Key=key, Body=b"evidence")
    node.migrate(servers.store)
    servers.stop(stale_number)
    for key in KEYS:
        protect(old, key)
    servers.start(stale_number)
    report = node.migrate(servers.store, "--finish")["docs"]
    assert report["status"] == "finished"
    assert any("have missed changes" in warning for warning in report["warnings"])
    for key in KEYS:
        copy = new.get_object(Bucket="docs", Key=key)
        fields = "ObjectLockLegalHoldStatus", "ObjectLockRetainUntilDate", "TagCount"
        assert [copy.get(name) for name in fields] == ["ON", UNTIL, 1], key


@pytest.fixture
def stores(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> list[Any]:
    """Return the servers and a node, or nothing outside the test's own network."""
    find_installed(monkeypatch)
    require("linux", "minio", "unshare", "ip", "curl")
    return [request.getfixturevalue(name) for name in ("servers", "target") if INSIDE in os.environ]


@pytest.mark.parametrize("stale_number", [0, 1])
def test_a_finish_has_the_tags_and_locks_that_one_server_has_missed(
    request: pytest.FixtureRequest, tmp_path: Path, stores: list[Any], stale_number: int
) -> None:
    """MinIO lists from any drive, and answers a GET from the first."""
    if stores:
        migrate_after_an_outage(*stores, stale_number)
        return
    script = f'ip link set lo up; ip address add {ADDRESS} dev lo; exec "$@"'
    run(
        *("unshare", "--user", "--map-root-user", "--net", "sh", "-ec", script, "sh"),
        *(
            sys.executable,
            "-m",
            "pytest",
            "--tb=short",
            "-p",
            "no:cacheprovider",
            request.node.nodeid,
        ),
        f"--basetemp={tmp_path / 'inside'}",
        cwd=ROOT,
        env=os.environ | {INSIDE: "1"},
    )
