"""Tests of the package that people install, without the files of this repository."""

import os
import re
import shutil
import subprocess
import sys
import sysconfig
import zipfile
from collections.abc import Sequence
from pathlib import Path

import pytest
import pytest_twisted

from dynamo import __version__
from tests.support.processes import ROOT, Cluster
from tests.support.releases import FIRST, LAST, Release, each_release
from tools.release.smoke import check_installation

pytestmark = [pytest.mark.live, pytest.mark.long]

SOURCES = ("setup.py", "pyproject.toml", "README.md", "LICENSE", "dynamo", "twisted")
INSTALL = ("install", "--no-deps", "--no-index", "--no-compile")
BROWSER = {"Accept": "text/html"}


def run(command: Sequence[str | Path], folder: Path) -> str:
    """Run a command in a folder, and return its output. Fail if it fails."""
    done = subprocess.run(
        command,
        cwd=folder,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        check=False,
    )
    assert done.returncode == 0, done.stdout
    return done.stdout


@pytest.fixture(scope="module")
def sdist(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Build the sdist in a copy of the sources, and return the folder with its content."""
    folder = tmp_path_factory.mktemp("package")
    sources = folder / "sources"
    sources.mkdir()
    left_out = shutil.ignore_patterns("__pycache__", "dropin.cache")
    for name in (*SOURCES, "MANIFEST.in", "constraints.txt", "conf", "tests"):
        if (ROOT / name).is_dir():
            shutil.copytree(ROOT / name, sources / name, ignore=left_out)
        else:
            shutil.copy(ROOT / name, sources)
    (sources / "conf/compose/.env").write_text("SECRET=private")
    build = "from setuptools.build_meta import build_sdist; build_sdist('..')"
    run([sys.executable, "-c", build], sources)
    (archive,) = folder.glob("*.tar.gz")
    run(["tar", "xf", archive], folder)
    return folder / archive.name.removesuffix(".tar.gz")


@pytest.fixture(scope="module")
def wheel(sdist: Path) -> Path:
    return build_wheel(sdist, sdist.parent)


def build_wheel(sources: Path, folder: Path) -> Path:
    """Build the wheel of some sources, and put it into `folder`."""
    pip = [sys.executable, "-m", "pip", "wheel", "--quiet", "--no-deps", "--no-build-isolation"]
    run([*pip, "--wheel-dir", folder, "."], sources)
    (built,) = folder.glob("dynamo*.whl")
    return built


def run_pip(python: Path, *arguments: str | Path) -> None:
    """Run pip for the environment of `python`."""
    run([sys.executable, "-m", "pip", "--python", python, "--quiet", *arguments], python.parent)


def install(wheel: Path, environment: Path) -> Path:
    """Install a wheel into a new environment. Return the environment's Python.

    The dependencies are those of the present environment, so nothing is downloaded. Its `.pth`
    files have no effect there. So the code of this repository cannot be imported.
    """
    run([sys.executable, "-m", "venv", "--without-pip", environment], wheel.parent)
    python = environment / "bin" / "python"
    run_pip(python, *INSTALL, wheel)
    (packages,) = environment.glob("lib/*/site-packages")
    (packages / "dependencies.pth").write_text(sysconfig.get_path("purelib"))
    return python


@pytest_twisted.ensureDeferred
async def test_a_node_of_the_installed_package_serves_the_console(
    tmp_path: Path, wheel: Path
) -> None:
    python = install(wheel, tmp_path / "env")
    where = run([python, "-c", "import dynamo; print(dynamo.__file__)"], tmp_path)
    assert Path(where).is_relative_to(tmp_path / "env")

    assert run([python.with_name("dynamo"), "--version"], tmp_path).strip() == __version__

    cluster = Cluster(tmp_path, ["n1"], seeds=[])
    # pipx and uv only offer the commands that the package itself names.
    cluster["n1"].command = [str(python.with_name("twistd"))]
    cluster["n1"].code = tmp_path / "nothing"
    try:
        await cluster.start()
        page = await cluster.ask("n1", "GET", "/", headers=BROWSER)
        assert (page.status, page.headers["content-type"]) == (200, "text/html; charset=utf-8")
        named = re.findall(r'(?:src|href)="(console/[^"]+)"', page.body.decode())
        assert len(named) >= 3
        modules = [
            f"console/{path.relative_to(ROOT / 'dynamo/features/console/static')}"
            for path in scripts()
        ]
        for path in (*named, *modules):
            assert (await cluster.ask("n1", "GET", f"/{path}")).status == 200, path
    finally:
        await cluster.close()


def test_the_wheel_has_each_module(wheel: Path) -> None:
    """A folder without `__init__.py` can be imported from the checkout, but is not packaged."""
    with zipfile.ZipFile(wheel) as archive:
        packaged = set(archive.namelist())
    assert {str(path.relative_to(ROOT)) for path in ROOT.glob("dynamo/**/*.py")} <= packaged


@pytest.mark.needs("curl")
def test_the_release_stores_a_file_through_the_wheel(tmp_path: Path, wheel: Path) -> None:
    check_installation(install(wheel, tmp_path / "env").with_name("twistd"), tmp_path)


@each_release(in_ci=[FIRST, LAST])
def test_the_package_replaces_that_of_an_earlier_release(
    tmp_path: Path, wheel: Path, release: Release
) -> None:
    """The first release is the package `dynamo`, which has to be uninstalled first."""
    old = build_wheel(release.unpack(tmp_path), tmp_path)
    run([sys.executable, "-m", "venv", "--without-pip", "env"], tmp_path)
    python = tmp_path / "env" / "bin" / "python"
    run_pip(python, *INSTALL, old)
    if release == FIRST:
        run_pip(python, "uninstall", "--yes", "dynamo")
    run_pip(python, *INSTALL, "--upgrade", wheel)

    (packages,) = tmp_path.glob("env/lib/*/site-packages")
    installed = {str(path.relative_to(packages)) for path in packages.rglob("*.py")}
    with zipfile.ZipFile(wheel) as archive:
        assert installed == {name for name in archive.namelist() if name.endswith(".py")}
    assert [path.name for path in packages.glob("*.dist-info")] == [
        f"dynamo_node-{__version__}.dist-info"
    ]


def scripts() -> list[Path]:
    """Return the console's scripts. They import each other, and the page names only one."""
    found = sorted((ROOT / "dynamo/features/console/static").rglob("*.js"))
    assert len(found) > 3
    return found


def test_the_sdist_has_the_files_of_the_manual_but_no_tests_or_secrets(sdist: Path) -> None:
    for name in ("constraints.txt", "conf/node.yaml", "conf/helm/dynamo/templates/_helpers.tpl"):
        assert (sdist / name).is_file()
    assert not (sdist / "tests").exists()
    assert not (sdist / "conf/compose/.env").exists()


@pytest.fixture(scope="module")
def client_wheel(tmp_path_factory: pytest.TempPathFactory) -> Path:
    folder = tmp_path_factory.mktemp("client")
    for name in ("client", "dynamo"):
        left_out = shutil.ignore_patterns("__pycache__", "build")
        shutil.copytree(ROOT / name, folder / name, ignore=left_out)
    return build_wheel(folder / "client", folder)


def test_the_wheels_share_no_file_and_have_no_simulator(wheel: Path, client_wheel: Path) -> None:
    node, client = (set(zipfile.ZipFile(each).namelist()) for each in (wheel, client_wheel))
    assert node.isdisjoint(client)
    assert [name for name in node if "sim/" in name] == []
    assert {"dynamo_client/py.typed", "dynamo_client/api/files.py"} <= client


CLIENT_PROGRAM = """
import importlib, pkgutil, sys
import dynamo_client
for module in pkgutil.walk_packages(dynamo_client.__path__, "dynamo_client."):
    importlib.import_module(module.name)
with dynamo_client.Client(sys.argv[1], partition_aware=True) as client:
    client.create_bucket("diary")
    client.put("diary", "a", b"x" * 6_000_000, part_size=5 << 20)
    client.copy("diary", "a", "diary", "b")
    print([(file.key, len(client.get("diary", file.key).data)) for file in client.list("diary")])
    try:
        client.get("diary", "c")
    except dynamo_client.NotFound as error:
        print(error.code)
"""


@pytest_twisted.ensureDeferred
async def test_the_client_works_with_only_its_own_wheel(tmp_path: Path, client_wheel: Path) -> None:
    python = install(client_wheel, tmp_path / "env")
    (packages,) = python.parents[1].glob("lib/*/site-packages")
    (packages / "dependencies.pth").unlink()
    for name in ("blake3", "msgspec", "urllib3"):
        os.symlink(Path(sysconfig.get_path("purelib"), name), packages / name)
    cluster = Cluster(tmp_path, ["n1"], seeds=[])
    try:
        await cluster.start()
        output = run([python, "-I", "-c", CLIENT_PROGRAM, cluster["n1"].url], tmp_path)
    finally:
        await cluster.close()
    assert output.splitlines() == ["[('a', 6000000), ('b', 6000000)]", "no_such_file"]
