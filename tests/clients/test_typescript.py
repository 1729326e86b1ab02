"""The TypeScript programs of docs/reference/api.md compile strictly, and log in."""

import json
import re
import shutil
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.clients.s3_server import ADMIN_TOKEN, run, wait_for
from tests.support.processes import ROOT, Cluster

pytestmark = [pytest.mark.live, pytest.mark.slow, pytest.mark.needs("curl", "node")]

SECTION = (ROOT / "docs/reference/api.md").read_text().partition("\n### TypeScript\n")[2]
COMPILER_OPTIONS = {"strict": True, "module": "nodenext", "target": "es2022", "types": []}


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[Cluster]:
    settings = {
        "access": "keys",
        "cluster": {"admin_token": ADMIN_TOKEN},
        "bootstrap": {"key_id": "app", "key_secret": "app-secret", "buckets": ["photos"]},
    }
    cluster = Cluster(tmp_path, ["n1"], settings, token=ADMIN_TOKEN)
    try:
        wait_for(cluster.start())
        yield cluster
    finally:
        wait_for(cluster.close())


def install_packages(folder: Path) -> None:
    """Link the packages, but copy hey-api, which looks for tsconfig.json above its real path."""
    folder.mkdir()
    for package in Path(sys.prefix, "node_modules").iterdir():
        if package.name in (".bin", "@hey-api"):
            shutil.copytree(package, folder / package.name, symlinks=True)
        else:
            (folder / package.name).symlink_to(package)


def test_both_generators_make_working_clients(cluster: Cluster, home: Path) -> None:
    install_packages(home / "node_modules")
    (home / "package.json").write_text('{"type": "module"}')
    (home / "tsconfig.json").write_text(json.dumps({"compilerOptions": COMPILER_OPTIONS}))
    run("curl", "-fO", f"{cluster['n1'].url}/openapi.json", cwd=home)
    for command in re.findall(r"`npx (.+?)`", SECTION):
        run(*f"node_modules/.bin/{command}".split(), cwd=home)
    text = SECTION.replace("http://localhost:8001", cluster["n1"].url)
    programs = re.findall(r"```ts\n(.*?)```", text.replace("ID.SECRET", "app.app-secret"), re.S)
    for name, program in zip(("hey", "fetch"), programs, strict=True):
        (home / f"{name}.ts").write_text(program)
    run("node_modules/.bin/tsc", "--skipDefaultLibCheck", cwd=home)
    assert run("node", "hey.js", cwd=home) == "meow\n"
    assert run("node", "fetch.js", cwd=home) == "4\n"
