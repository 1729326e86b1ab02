"""Tests that S3 clients for JavaScript do their usual work without a fault."""

import json
import shutil
import sys
from pathlib import Path

import pytest

from tests.clients.s3_server import S3Server, run
from tests.clients.usual_work import ODD_NAMES, START, STOP, Samples

pytestmark = [pytest.mark.live, pytest.mark.slow]

SCRIPTS = Path(__file__).with_name("javascript")
PACKAGES = Path(sys.prefix) / "node_modules"
"""`make test-clients` installs the clients there."""


@pytest.mark.skipif(shutil.which("node") is None, reason="Node.js is not installed")
@pytest.mark.parametrize("client", ["aws-js", "minio-js"])
def test_client_completes_the_standard_workload(
    client: str, server: S3Server, bucket: str, samples: Samples, tmp_path: Path
) -> None:
    for script in SCRIPTS.iterdir():
        shutil.copy(script, tmp_path)
    (tmp_path / "node_modules").symlink_to(PACKAGES)
    work = {
        "large": str(samples.large),
        "folder": str(samples.folder),
        "names": ODD_NAMES,
        "range": (START, STOP),
    }
    (tmp_path / "main.mjs").write_text(
        f'import {{ fileClient }} from "./{client}.mjs";\n'
        'import { doUsualWork } from "./usual_work.mjs";\n'
        f"{server.settings(client)}\n"
        f"await doUsualWork(fileClient(client, {json.dumps(bucket)}), {json.dumps(work)});\n"
    )
    run("node", "main.mjs", cwd=tmp_path)
