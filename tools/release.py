"""Checks and builds a release: the sdist, the wheel, the chart and their checksums.

`make release` runs this, and .github/workflows/release.yml publishes the result.
"""

from __future__ import annotations

import argparse
import hashlib
import os
import re
import shlex
import shutil
import subprocess
import sys
from collections.abc import Iterable, Iterator, Sequence
from pathlib import Path
from tempfile import TemporaryDirectory

import yaml

ROOT = Path(__file__).parent.parent
CHART = "conf/helm/dynamo"
CHECKSUMS = "SHA256SUMS"
COMMAND_TIMEOUT_S = 1800
PIP = (sys.executable, "-m", "pip", "--quiet", "--disable-pip-version-check")

ARM64_PLATFORMS = (
    "manylinux2014_aarch64",
    *(f"manylinux_2_{minor}_aarch64" for minor in range(17, 37)),
)
"""The wheels that run on Debian 12 and later, on which the image is based."""


class ReleaseError(Exception):
    """The release cannot be built. The message says why."""


def run(command: Sequence[str | Path], folder: Path) -> str:
    """Return the standard output of a command. Raise `ReleaseError` if it fails."""
    command_line = shlex.join(map(str, command))
    try:
        outcome = subprocess.run(
            command, cwd=folder, capture_output=True, text=True, timeout=COMMAND_TIMEOUT_S
        )
    except FileNotFoundError:
        raise ReleaseError(f"{command[0]} is not on the PATH. Install it.") from None
    except subprocess.TimeoutExpired:
        raise ReleaseError(f"This command did not end: {command_line}") from None
    if outcome.returncode:
        raise ReleaseError(f"$ {command_line}\n{outcome.stdout}{outcome.stderr}".rstrip())
    return outcome.stdout


def _search(root: Path, name: str, pattern: str) -> str:
    match = re.search(pattern, (root / name).read_text(encoding="utf-8"), re.MULTILINE)
    if match is None:
        raise ReleaseError(f"{name} has no line of the form {pattern}")
    return match[1]


def read_version(root: Path) -> str:
    return _search(root, "dynamo/__init__.py", r'^__version__ = "(.+)"')


def list_tags(root: Path) -> list[str]:
    """Return the release tags of the current commit."""
    return run(["git", "tag", "--points-at", "HEAD", "v[0-9]*"], root).split()


def find_mismatches(root: Path, tags: Iterable[str]) -> Iterator[str]:
    """Yield each way in which the chart, the changelog or a tag disagrees with the package."""
    version = read_version(root)
    chart = yaml.safe_load((root / CHART / "Chart.yaml").read_text(encoding="utf-8"))
    heading = _search(root, "CHANGELOG.md", r"^## (.+)").strip()
    versions = {
        f"`version` in {CHART}/Chart.yaml": chart.get("version"),
        f"`appVersion` in {CHART}/Chart.yaml": chart.get("appVersion"),
        "The first section of CHANGELOG.md": heading.partition(",")[0],
    }
    for place, other_version in versions.items():
        if other_version != version:
            yield f"{place} is {other_version}, but dynamo/__init__.py has {version}."
    for tag in tags:
        if tag != f"v{version}":
            yield f"The tag is {tag}, but dynamo/__init__.py has {version}, which needs v{version}."
        elif "not released" in heading:
            yield f'{tag} is tagged, but CHANGELOG.md still has "{heading}". Make it "{version}".'
        elif run(["git", "status", "--porcelain", "--untracked-files=no"], root):
            yield f"The working tree differs from {tag}. Commit or revert the changes."


def copy_tracked_files(root: Path, target: Path) -> None:
    """Copy what git tracks, so that no local secret or earlier build gets into a package."""
    for name in filter(None, run(["git", "ls-files", "-z"], root).split("\0")):
        if (root / name).is_file():
            (target / name).parent.mkdir(parents=True, exist_ok=True)
            shutil.copy(root / name, target / name)


def check_arm64_wheels(sources: Path, scratch: Path) -> None:
    """Raise `ReleaseError` unless each pinned package has a wheel for the image on arm64."""
    python_version = _search(sources, "Dockerfile", r"^FROM python:(\d+\.\d+)")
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
        ) from None


def pin_chart_image(sources: Path, registry: str) -> None:
    """Make the release's image the chart's default. With `latest`, an upgrade replaces no pod."""
    name = f"{CHART}/values.yaml"
    line = _search(sources, name, r"^(image: .+)")
    image = f"{registry}/dynamo-node:{read_version(sources)}".removeprefix("/")
    text = (sources / name).read_text(encoding="utf-8")
    (sources / name).write_text(text.replace(line, f"image: {image}"), encoding="utf-8")


def build_packages(sources: Path, output: Path) -> Path:
    """Build the chart, the sdist, and from the sdist the wheel. Return the wheel."""
    run(["helm", "package", CHART, "--destination", output], sources)
    script = "import sys, setuptools.build_meta as backend; backend.build_sdist(sys.argv[1])"
    run([sys.executable, "-c", script, output], sources)
    (sdist,) = output.glob("*.tar.gz")
    run([*PIP, "wheel", "--no-deps", "--no-build-isolation", "--no-cache-dir", sdist], output)
    (wheel,) = output.glob("*.whl")
    return wheel


def check_wheel(wheel: Path, sources: Path, environment: Path) -> None:
    """Install the wheel with the pinned dependencies, and run both of its commands."""
    programs = environment / "bin"
    run([sys.executable, "-m", "venv", "--without-pip", environment], sources)
    options = ("--no-compile", "--constraint=constraints.txt")
    run([*PIP, f"--python={programs / 'python'}", "install", *options, wheel], sources)
    version = run([programs / "dynamo", "--version"], environment).strip()
    if version != read_version(sources):
        raise ReleaseError(f"The installed wheel reports the version {version}.")
    run([programs / "twistd", "dynamo", "--help"], environment)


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
    if mismatches := list(find_mismatches(root, tags)):
        raise ReleaseError("\n".join(mismatches))
    with TemporaryDirectory(prefix="dynamo-release-") as scratch:
        sources = Path(scratch, "sources")
        output = Path(scratch, "dist")
        copy_tracked_files(root, sources)
        pin_chart_image(sources, os.environ.get("REGISTRY", ""))
        wheel = build_packages(sources, output)
        check_arm64_wheels(sources, Path(scratch, "arm64"))
        check_wheel(wheel, sources, Path(scratch, "environment"))
        write_checksums(output)
        shutil.move(output, root / "dist")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--tag", help="the release's tag; by default that of the current commit")
    tag = parser.parse_args().tag
    try:
        tags = [tag] if tag else list_tags(ROOT)
        build_release(ROOT, tags)
    except ReleaseError as error:
        sys.exit(f"No release was built. {error}")
    print(*sorted(f"dist/{file.name}" for file in (ROOT / "dist").iterdir()), sep="\n")
    if not tags:
        print(f"This is a trial build, because the commit has no tag v{read_version(ROOT)}.")


if __name__ == "__main__":
    main()
