"""Tests of `dynamo apply` with real nodes."""

import os
import subprocess
import sys
from collections.abc import AsyncIterator
from pathlib import Path

import pytest
import pytest_twisted
from twisted.internet.threads import deferToThread

from tests.support.processes import Cluster, gather

pytestmark = [pytest.mark.live, pytest.mark.long]

TOKEN = "the-admin-token-of-this-test"
SECRET = "the-secret-of-the-application"
NAMES = [f"app{number}" for number in range(8)]

BUCKET = """
  NAME:
    versioning: true
    max: 1GB
    lifecycle: {Rules: [{Status: Enabled, Filter: {Prefix: tmp/}, Expiration: {Days: 7}}]}
    policy:
      Statement:
        {Effect: Deny, Principal: {AWS: NAME}, Action: "*", Resource: "arn:aws:s3:::NAME/a"}
"""
KEY = """
  NAME:
    secret_env: APP_SECRET
    read: [NAME]
    policy: {Statement: {Effect: Allow, Action: "s3:PutObject", Resource: "arn:aws:s3:::NAME/*"}}
"""


@pytest_twisted.async_yield_fixture  # type: ignore[untyped-decorator]
async def cluster(tmp_path: Path) -> AsyncIterator[Cluster]:
    settings = {"access": "keys", "cluster": {"admin_token": TOKEN}}
    running = Cluster(tmp_path, settings=settings, token=TOKEN)
    try:
        yield running
    finally:
        await running.close()


async def apply(cluster: Cluster, node: str, file: Path, *options: str) -> str:
    variables = {"DYNAMO_ADMIN_TOKEN": TOKEN, "APP_SECRET": SECRET}
    variables |= dict.fromkeys(("XDG_STATE_HOME", "XDG_CONFIG_HOME"), str(file.parent))
    done = await deferToThread(
        subprocess.run,
        [sys.executable, "-m", "dynamo.cli", "apply", file, "--wait", "300", *options],
        env={**os.environ, **cluster.client_variables(node), **variables},
        capture_output=True,
        text=True,
        timeout=600,
    )
    assert done.returncode == 0, done
    return str(done.stdout)


@pytest_twisted.ensureDeferred  # type: ignore[untyped-decorator]
async def test_concurrent_runs_on_a_starting_cluster_end_in_the_declared_state(
    cluster: Cluster, tmp_path: Path
) -> None:
    buckets, keys = ("".join(text.replace("NAME", n) for n in NAMES) for text in (BUCKET, KEY))
    file = tmp_path / "app.yaml"
    file.write_text(f"buckets:{buckets}keys:{keys}")
    await gather([apply(cluster, "n1", file), apply(cluster, "n2", file), cluster.start()])
    assert await apply(cluster, "n3", file, "--dry-run") == ""
    for name in NAMES:
        headers = {"Authorization": f"Bearer {name}.{SECRET}"}
        paths = (f"{name}/objects/b", f"{name}/objects/a")
        answers = [await cluster.ask("n3", "PUT", f"/v1/buckets/{p}", b"x", headers) for p in paths]
        assert [answer.status for answer in answers] == [200, 403]
    assert cluster.tracebacks() == ""
