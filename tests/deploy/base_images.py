"""Stand-ins for public images, made of this machine's Debian packages."""

from __future__ import annotations

import re
import shutil
import subprocess
import sys
from collections.abc import Iterable
from importlib.metadata import requires
from pathlib import Path

from tests.deploy.machine import Machine
from tests.support.launcher import ROOT

_SHELL_PACKAGES = ("bash", "dash", "coreutils", "hostname", "grep", "sed", "libc-bin")
_WANTED_PATH = re.compile(r"/(?:usr/)?((?:s?bin|lib|lib64|libexec|share)/.*)")
_UNWANTED_PATH = re.compile(r"share/(doc|man|locale|info)")


def _query_dpkg(*arguments: str) -> str:
    """Return the output for the installed packages. Virtual ones and alternatives are missing."""
    command = ["dpkg-query", *arguments]
    return subprocess.run(command, capture_output=True, text=True, check=False).stdout


def _add_dependencies(packages: Iterable[str]) -> set[str]:
    closure: set[str] = set()
    new_packages = set(packages)
    while new_packages:
        closure |= new_packages
        relations = _query_dpkg("-Wf", "${Pre-Depends},${Depends},", *new_packages)
        new_packages = set(re.findall(r"(?:^|,) *([\w.+-]+)", relations)) - closure
    return closure


def copy_packages(root: Path, *packages: str) -> None:
    """Copy installed Debian packages, with their dependencies and a shell, into a root folder."""
    for name in ("bin", "sbin", "lib", "lib64"):
        (root / "usr" / name).mkdir(parents=True)
        (root / name).symlink_to(f"usr/{name}")
    for name in ("etc", "root", "usr/local/bin", "tmp", "var/tmp"):
        (root / name).mkdir(parents=True)
    for name in ("tmp", "var/tmp"):
        (root / name).chmod(0o1777)
    for name in ("passwd", "group"):
        shutil.copy(f"/usr/share/base-passwd/{name}.master", root / "etc" / name)
    listing = _query_dpkg("-L", *_add_dependencies((*packages, *_SHELL_PACKAGES)))
    matches = filter(None, map(_WANTED_PATH.fullmatch, listing.splitlines()))
    paths = sorted({f"usr/{match[1]}" for match in matches if not _UNWANTED_PATH.match(match[1])})
    script = 'tar -C / -c --no-recursion --ignore-failed-read -T - 2> /dev/null | tar -C "$0" -x'
    subprocess.run(["sh", "-c", script, root], input="\n".join(paths), text=True, check=True)


def copy_python(root: Path, *packages: str) -> None:
    """Copy the system's Python and these packages. The image's /opt/dynamo runs in such a root."""
    copy_packages(root, f"python{_find_python_version()}-venv", "libstdc++6", *packages)
    (root / "usr/local/bin/python").symlink_to(f"/usr/bin/python{_find_python_version()}")


def _find_python_version() -> str:
    return Path("/usr/bin/python3").resolve().name.removeprefix("python")


def _import_image(machine: Machine, root: Path, image: str, *instructions: str) -> None:
    changes = ("ENV PATH=/usr/local/bin:/usr/sbin:/usr/bin", *instructions)
    options = " ".join(f"--change '{change}'" for change in changes)
    machine.run(f"tar -c . | podman import --quiet {options} - localhost/{image}", root)
    shutil.rmtree(root)


def make_python_image(machine: Machine) -> None:
    """Make the Dockerfile's base image. Its pip finds the pinned wheels without a network.

    Like the original, it has no curl, no user 1000 and no compiled standard library.
    """
    root = machine.folder / "python"
    copy_python(root, "tzdata")
    (root / "etc/pip.conf").write_text("[global]\nno-index = true\nfind-links = /wheels\n")
    _download_wheels(root / "wheels")
    _import_image(machine, root, "python:3.11-slim", "ENV LANG=C.UTF-8")


def _download_wheels(folder: Path) -> None:
    """Download the node's dependencies. This is the only step that uses the network."""
    requirements = [line for line in requires("dynamo-node") or () if "extra ==" not in line]
    version = f"--python-version={_find_python_version()}"
    options = ["--quiet", "--only-binary=:all:", version, f"--dest={folder}"]
    constraints = f"--constraint={ROOT / 'constraints.txt'}"
    pip = [sys.executable, "-m", "pip", "download", *options, constraints]
    subprocess.run([*pip, *requirements, "dumb-init", "setuptools"], check=True)


def make_haproxy_image(machine: Machine, image: str) -> None:
    """Make an image that starts HAProxy as the official one does."""
    root = machine.folder / "haproxy"
    copy_packages(root, "haproxy")
    command = 'CMD ["haproxy", "-W", "-db", "-f", "/usr/local/etc/haproxy/haproxy.cfg"]'
    _import_image(machine, root, image, command, "USER 99", "STOPSIGNAL SIGUSR1")
