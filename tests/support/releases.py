"""The earlier releases, with which this one has to work.

Their code is in tests/live/releases, so that tests need neither git's history nor a network.
CONTRIBUTING.md says how to add one.
"""

from __future__ import annotations

import os
import subprocess
import sys
import tarfile
from pathlib import Path

ARCHIVES = Path(__file__).parents[1] / "live" / "releases"
RELEASES = sorted(path.name.removesuffix(".tar.xz") for path in ARCHIVES.glob("*.tar.xz"))
FIRST = "8391103"
"""The release that forwards writes, and that has neither S3 nor the command `dynamo`."""


def unpack(release: str, parent: Path) -> Path:
    """Return a new folder in `parent` with the code of a release."""
    folder = parent / release
    with tarfile.open(ARCHIVES / f"{release}.tar.xz") as archive:
        archive.extraction_filter = getattr(tarfile, "data_filter", None)
        archive.extractall(folder)
    found = run_python(folder, "-c", "import dynamo; print(dynamo.__file__)")
    assert Path(found).is_relative_to(folder)
    return folder


def run_python(code: Path, *arguments: str, **environment: str) -> str:
    """Run Python with the package in the folder `code`. Return its output, and fail if it fails."""
    done = subprocess.run(
        [sys.executable, *arguments],
        env={**os.environ, "PYTHONPATH": str(code), **environment},
        cwd=code,
        capture_output=True,
        text=True,
        check=False,
        timeout=60,
    )
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout.strip()
