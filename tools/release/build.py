"""Builds and checks the sdist, the two wheels and the chart."""

import hashlib
import os
import shutil
import sys
from collections.abc import Sequence
from pathlib import Path
from tempfile import TemporaryDirectory

from tools.release.addresses import check_registry, link_to_repository, pin_chart_image
from tools.release.checklist import find_problems
from tools.release.project import CHART, ReleaseError, read, read_version, run, search
from tools.release.smoke import check_installation

CHECKSUMS = "SHA256SUMS"
PIP = (sys.executable, "-m", "pip", "--quiet", "--disable-pip-version-check")

ARM64_PLATFORMS = (
    "manylinux2014_aarch64",
    *(f"manylinux_2_{minor}_aarch64" for minor in range(17, 37)),
)
"""The wheels that run on Debian 12 and later, on which the image is based."""


def copy_tracked_files(root: Path, target: Path) -> None:
    """Copy what git tracks, so that no local secret or earlier build gets into a package."""
    for name in filter(None, run(["git", "ls-files", "-z"], root).split("\0")):
        if (root / name).is_file():
            (target / name).parent.mkdir(parents=True, exist_ok=True)
            shutil.copy(root / name, target / name)


def check_arm64_wheels(sources: Path, scratch: Path) -> None:
    """Raise `ReleaseError` unless each pinned package has a wheel for the image on arm64."""
    python_version = search(sources, "Dockerfile", r"^FROM python:(\d+\.\d+)")
    options = (
        *("--dry-run", "--no-deps", "--only-binary=:all:", f"--target={scratch}"),
        f"--python-version={python_version}",
        *(f"--platform={platform}" for platform in ARM64_PLATFORMS),
    )
    try:
        run([*PIP, "install", *options, "--requirement=constraints.txt"], sources)
    except ReleaseError as error:
        pip_output = str(error).partition("\n")[2] or error
        raise ReleaseError(
            f"pip did not find an arm64 wheel for each version in constraints.txt:\n{pip_output}"
            "\nPin a version that has one."
        ) from None


def build_packages(sources: Path, output: Path) -> Path:
    """Build the chart, the sdist, and from the sdist the wheel. Return the wheel."""
    run(["helm", "package", CHART, "--destination", output], sources)
    script = "import sys, setuptools.build_meta as backend; backend.build_sdist(sys.argv[1])"
    run([sys.executable, "-c", script, output], sources)
    (sdist,) = output.glob("*.tar.gz")
    run([*PIP, "wheel", "--no-deps", "--no-build-isolation", "--no-cache-dir", sdist], output)
    (wheel,) = output.glob("*.whl")
    return wheel


def build_client(sources: Path, output: Path) -> Path:
    """Build the client's wheel, and return it."""
    run([*PIP, "wheel", "--no-deps", "--no-build-isolation", sources / "client"], output)
    (wheel,) = output.glob("dynamo_client-*.whl")
    return wheel


def install_wheel(wheel: Path, sources: Path, environment: Path) -> None:
    """Install the wheel. Raise `ReleaseError` unless constraints.txt pins all that it needs."""
    advice = "run `make clean`, then `make constraints CONSTRAINTS=/dev/null`."
    run([sys.executable, "-m", "venv", "--without-pip", environment], sources)
    pip = (*PIP, f"--python={environment / 'bin/python'}")
    try:
        run([*pip, "install", "--no-compile", "--constraint=constraints.txt", wheel], sources)
    except ReleaseError as error:
        raise ReleaseError(f"{error}\nIf constraints.txt causes a conflict, {advice}") from None
    installed = run(
        [*pip, "freeze", f"--exclude={wheel.name.partition('-')[0]}"], environment
    ).splitlines()
    if unpinned := sorted(set(installed) - set(read(sources, "constraints.txt").splitlines())):
        raise ReleaseError(f"constraints.txt lacks {', '.join(unpinned)}. To update it, {advice}")


def check_wheel(wheel: Path, sources: Path, environment: Path) -> None:
    """Install the wheel with the pinned dependencies, and store a file through it."""
    install_wheel(wheel, sources, environment)
    version = run([environment / "bin/dynamo", "--version"], environment).strip()
    if version != read_version(sources):
        raise ReleaseError(f"The installed wheel reports the version {version}.")
    check_installation(environment / "bin/twistd", environment)


def check_client(wheel: Path, sources: Path, environment: Path) -> None:
    """Install the client's wheel alone, and create a client."""
    install_wheel(wheel, sources, environment)
    script = "from dynamo_client import Client; Client('localhost').close()"
    run([environment / "bin/python", "-I", "-c", script], environment)


def write_checksums(folder: Path) -> None:
    """List the files of a folder in the format of `sha256sum --check`."""
    lines = [
        f"{hashlib.sha256(file.read_bytes()).hexdigest()}  {file.name}\n"
        for file in sorted(folder.iterdir())
    ]
    (folder / CHECKSUMS).write_text("".join(lines))


def build_release(root: Path, tags: Sequence[str]) -> None:
    """Replace `dist` with the files of the release. After a failure it does not exist."""
    shutil.rmtree(root / "dist", ignore_errors=True)
    registry = os.environ.get("REGISTRY", "")
    check_registry(registry)
    if problems := list(find_problems(root, tags)):
        raise ReleaseError("\n".join(problems))
    with TemporaryDirectory(prefix="dynamo-release-") as scratch:
        sources = Path(scratch, "sources")
        output = Path(scratch, "dist")
        copy_tracked_files(root, sources)
        pin_chart_image(sources, registry)
        if url := os.environ.get("REPOSITORY_URL"):
            link_to_repository(sources, url.rstrip("/"))
        wheel = build_packages(sources, output)
        check_arm64_wheels(sources, Path(scratch, "arm64"))
        check_wheel(wheel, sources, Path(scratch, "environment"))
        check_client(build_client(sources, output), sources, Path(scratch, "client"))
        write_checksums(output)
        shutil.move(output, root / "dist")
