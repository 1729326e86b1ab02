"""Stand-ins for public images, made of this machine's Debian packages and conda-forge's Python."""

import re
import shutil
import subprocess
from collections.abc import Iterable
from pathlib import Path

from tests.deploy.machine import Machine
from tests.support.lowest import requirements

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


def _import_image(machine: Machine, root: Path, image: str, *instructions: str) -> None:
    changes = ("ENV PATH=/usr/local/bin:/usr/sbin:/usr/bin", *instructions)
    options = " ".join(f"--change '{change}'" for change in changes)
    machine.run(f"tar -c . | podman import --quiet {options} - localhost/{image}", root)
    shutil.rmtree(root)


def make_python_image(machine: Machine, checkout: Path) -> None:
    """Make the base image of a checkout's Dockerfile, unless it exists.

    Like the original, it has no curl, no user 1000 and no compiled standard library. Its pip finds
    the pinned wheels without a network. Python is in /opt, which a server of these tests mounts.
    """
    image, version = re.findall(r"FROM (python:(.+)-slim)", (checkout / "Dockerfile").read_text())[
        0
    ]
    if machine.attempt(f"podman image exists {image}").returncode == 0:
        return
    root = machine.folder / "python"
    copy_packages(root, "libstdc++6", "tzdata")
    prefix = root / "opt/python"
    create = ["micromamba", "create", "--quiet", "--yes", "--copy", "--channel=conda-forge"]
    location = [f"--prefix={prefix}", "--relocate-prefix=/opt/python"]
    subprocess.run([*create, *location, f"python={version}", "pip"], check=True)
    _download_wheels(prefix / "bin/python", checkout, root / "wheels")
    for compiled_files in list(prefix.rglob("__pycache__")):
        shutil.rmtree(compiled_files)
    (root / "usr/local/bin/python").symlink_to("/opt/python/bin/python")
    (root / "etc/pip.conf").write_text("[global]\nno-index = true\nfind-links = /wheels\n")
    _import_image(machine, root, image, "ENV LANG=C.UTF-8")


def _download_wheels(python: Path, checkout: Path, folder: Path) -> None:
    needed, _ = requirements(checkout / "setup.py")
    options = ["--quiet", "--only-binary=:all:", f"--dest={folder}"]
    pip = [python, "-m", "pip", "download", *options, f"--constraint={checkout}/constraints.txt"]
    subprocess.run([*pip, *needed, "dumb-init", "setuptools"], check=True)


def make_haproxy_image(machine: Machine, image: str) -> None:
    """Make an image that starts HAProxy as the official one does."""
    root = machine.folder / "haproxy"
    copy_packages(root, "haproxy")
    command = 'CMD ["haproxy", "-W", "-db", "-f", "/usr/local/etc/haproxy/haproxy.cfg"]'
    _import_image(machine, root, image, command, "USER 99", "STOPSIGNAL SIGUSR1")
