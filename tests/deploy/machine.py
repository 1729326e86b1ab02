"""A machine with Podman: its own network, mounts and processes, which end with the test."""

import os
import resource
import shutil
import signal
import subprocess
import time
from collections.abc import Callable
from pathlib import Path
from shlex import quote

DEADLINE_S = 600.0
"""This only detects a hang. It is far above what a busy machine needs."""
POLL_S = 0.1
POLL_MAX_S = 1.0
TAIL_CHARS = 3000
NAMESPACES = ("--net", "--mount", "--ipc", "--uts", "--cgroup")
S3 = (
    "curl --silent --show-error --fail --max-time 60 --aws-sigv4 aws:amz:us-east-1:s3 "
    "-H x-amz-content-sha256:UNSIGNED-PAYLOAD"
)
"""The beginning of a command that sends an S3 request. It needs `-u ID:SECRET`."""

_BOOT = """
set -e
ip link set lo up
mount -t tmpfs run /run
mount -t tmpfs shm /dev/shm
mkdir -p lib/dpkg
mount --bind -o ro /var/lib/dpkg lib/dpkg
mount --rbind lib /var/lib
: > resolv.conf
mount --bind resolv.conf /etc/resolv.conf
mount -t sysfs -o ro sys /sys
mount -t cgroup2 cgroup /sys/fs/cgroup
mount -o remount,bind,ro /sys/fs/cgroup
echo booted
cat > /dev/null
exit
"""
"""Process 1 of the machine. It ends when its input closes, also if the test run is killed."""

_STORAGE_CONF = """
[storage]
driver = "overlay"
graphroot = "{folder}/storage"
runroot = "/run/containers"
[storage.options]
additionalimagestores = [{shared}]
"""

_CONTAINERS_CONF = """
[containers]
cgroups = "disabled"
pids_limit = 0
log_driver = "k8s-file"
default_ulimits = ["nofile={open_files}:{open_files}", "nproc=4096:4096"]
[network]
network_backend = "netavark"
network_config_dir = "{folder}/networks"
[engine]
runtime = "crun"
cgroup_manager = "cgroupfs"
events_logger = "file"
pull_policy = "never"
compat_api_enforce_docker_hub = false
[engine.runtimes]
crun = ["{folder}/bin/crun"]
"""

_DOCKER = """#!/bin/sh
command=$1
shift
case $command in
    compose) exec docker-compose "$@" ;;
    # Like Docker, add no user to /etc/passwd.
    run) exec podman run --passwd=false "$@" ;;
    *) exec podman "$command" "$@" ;;
esac
"""

_RUNTIME = """#!/bin/sh
exec {crun} --cgroup-manager=disabled "$@"
"""
"""A build through Docker's API ignores the setting that turns cgroups off."""


class Machine:
    """Runs shell commands, among them `docker` and `docker compose`, which use Podman.

    Containers get no cgroups. Health checks run only with `podman healthcheck run`. Files are
    shared with the test, but for /run, /dev/shm and /var/lib.
    """

    def __init__(self, folder: Path, shared_images: Path | None = None) -> None:
        """`shared_images` is the `storage` of another machine, which this one only reads."""
        self.folder = folder
        self.storage = folder / "storage"
        self.environ = _make_environment(folder)
        self._processes: list[subprocess.Popen[bytes]] = []
        self._write_configuration(shared_images)
        options = (*NAMESPACES, "--pid", "--fork", "--kill-child", "--mount-proc")
        self._holder = subprocess.Popen(
            ["unshare", *options, "bash", "-c", _BOOT],
            cwd=folder,
            env=self.environ,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
        )
        assert self._holder.stdout is not None
        assert self._holder.stdout.readline() == b"booted\n"

    @property
    def pid(self) -> int:
        """A process of the test's own namespace that is in this machine's network."""
        return self._holder.pid

    def _write_configuration(self, shared_images: Path | None) -> None:
        (self.folder / "bin").mkdir(parents=True, exist_ok=True)
        shared = f'"{shared_images}"' if shared_images else ""
        _, open_files = resource.getrlimit(resource.RLIMIT_NOFILE)
        for name, text in (
            ("storage.conf", _STORAGE_CONF.format(folder=self.folder, shared=shared)),
            ("containers.conf", _CONTAINERS_CONF.format(folder=self.folder, open_files=open_files)),
            ("bin/docker", _DOCKER),
            ("bin/crun", _RUNTIME.format(crun=quote(_find_crun()))),
        ):
            (self.folder / name).write_text(text)
        for program in (self.folder / "bin").iterdir():
            program.chmod(0o755)

    def _enter(self, command: str, cwd: Path | None) -> list[str]:
        pid_namespace = f"--pid=/proc/{self.pid}/ns/pid_for_children"
        script = f"cd {quote(str(cwd or self.folder))}\n{command}"
        shell = ["bash", "-e", "-o", "pipefail", "-c", script]
        return ["nsenter", f"--target={self.pid}", *NAMESPACES, pid_namespace, *shell]

    def attempt(
        self, command: str, cwd: Path | None = None, seconds: float = DEADLINE_S
    ) -> subprocess.CompletedProcess[str]:
        """Run a script up to its first failure. `stdout` includes the error output."""
        return subprocess.run(
            self._enter(command, cwd),
            env=self.environ,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            timeout=seconds,
            check=False,
        )

    def run(self, command: str, cwd: Path | None = None, seconds: float = DEADLINE_S) -> str:
        """Return the output of a script, which must succeed."""
        outcome = self.attempt(command, cwd, seconds)
        assert outcome.returncode == 0, f"$ {command}\n{outcome.stdout[-TAIL_CHARS:]}"
        return outcome.stdout

    def until(self, command: str, cwd: Path | None = None, seconds: float = DEADLINE_S) -> str:
        """Repeat a script until it succeeds, and return its output."""
        outputs = [""]

        def succeeds() -> bool:
            outcome = self.attempt(command, cwd)
            outputs[0] = outcome.stdout
            return outcome.returncode == 0

        poll(succeeds, lambda: f"$ {command}\n{outputs[0]}", seconds)
        return outputs[0]

    def start(
        self, command: str, cwd: Path | None = None, log: str = "background.log"
    ) -> subprocess.Popen[bytes]:
        """Start a script in the background. Its output is appended to `log` in the folder."""
        with (self.folder / log).open("ab") as file:
            process = subprocess.Popen(
                self._enter(command, cwd),
                env=self.environ,
                stdin=subprocess.DEVNULL,
                stdout=file,
                stderr=file,
            )
        self._processes.append(process)
        return process

    def build_image(self, tag: str, checkout: Path) -> None:
        self.run(f"podman build --pull-never --tag {tag} .", checkout)

    def link_to(self, other: Machine, bridge: str) -> None:
        """Connect another machine to a bridge of this one. Its interface has the bridge's name."""
        port = f"to{other.pid}"
        peer = ["peer", "name", bridge, "netns", str(other.pid)]
        link = ["ip", "link", "add", port, "up", "master", bridge, "type", "veth", *peer]
        subprocess.run(["nsenter", f"--target={self.pid}", "--net", *link], check=True)

    def serve_docker_api(self) -> None:
        """Start the socket that `docker compose` needs."""
        self.start('podman system service --time 0 "$DOCKER_HOST"', log="podman.log")
        self.until("test -S /run/docker.sock")

    def close(self) -> None:
        """End all processes of the machine. Its mounts and network interfaces end with them."""
        self._holder.communicate(timeout=DEADLINE_S)
        for process in self._processes:
            process.send_signal(signal.SIGKILL)
            process.wait()


def _find_crun() -> str:
    """Search the PATH, as for Podman. An older crun in /usr/bin may reject its containers."""
    path = shutil.which("crun", path=f"{os.environ['PATH']}:/usr/sbin")
    assert path is not None, "crun is not installed"
    return path


def _make_environment(folder: Path) -> dict[str, str]:
    return {
        "PATH": f"{folder}/bin:{os.environ['PATH']}:/usr/sbin",
        "HOME": str(folder),
        "TMPDIR": str(folder),
        "LANG": "C.UTF-8",
        "AWS_EC2_METADATA_DISABLED": "true",
        "BUILDAH_FORMAT": "docker",
        "BUILDAH_ISOLATION": "chroot",
        "CONTAINERS_CONF": str(folder / "containers.conf"),
        "CONTAINERS_STORAGE_CONF": str(folder / "storage.conf"),
        "DISABLE_HC_SYSTEMD": "true",
        "DOCKER_BUILDKIT": "0",
        "DOCKER_HOST": "unix:///run/docker.sock",
    }


def poll[T](
    look: Callable[[], T | None], describe: Callable[[], str], seconds: float = DEADLINE_S
) -> T:
    """Call `look` until its result is true, and return that. `describe` explains a failure."""
    deadline = time.monotonic() + seconds
    pause_s = POLL_S
    while not (result := look()):
        assert time.monotonic() < deadline, f"Not within {seconds:g} s: {describe()}"
        time.sleep(pause_s)
        pause_s = min(2 * pause_s, POLL_MAX_S)
    return result
