"""A server that boots this machine's systemd, in a container with the image's /opt/dynamo."""

import shutil
from collections.abc import Iterator
from contextlib import contextmanager
from shlex import quote
from uuid import uuid4

from tests.deploy.base_images import copy_packages
from tests.deploy.machine import Machine

NAME = "m1"
PACKAGES = ("systemd", "dbus", "passwd", "mount", "curl", "libstdc++6")

_MASKED_UNITS = (
    *(f"systemd-{name}.service" for name in ("sysctl", "binfmt", "modules-load", "random-seed")),
    *(f"systemd-{name}.service" for name in ("firstboot", "logind", "pstore", "remount-fs")),
    *(f"sys-kernel-{name}.mount" for name in ("debug", "tracing", "config")),
    *("proc-sys-fs-binfmt_misc.automount", "proc-sys-fs-binfmt_misc.mount"),
    *("dev-hugepages.mount", "sys-fs-fuse-connections.mount"),
    *("systemd-repart.service", "systemd-journald-audit.socket", "getty.target"),
)
"""These would read or change the state of the real machine."""

_INIT = (
    "mount -t tmpfs cgroups /sys/fs/cgroup && mount -t cgroup2 cgroup /sys/fs/cgroup"
    " && mount --make-rshared / && exec /lib/systemd/systemd"
)


class Server:
    """Runs shell commands as root. /proc/sys and /sys are read-only."""

    def __init__(self, machine: Machine) -> None:
        self._machine = machine
        self.root = machine.folder / "server"

    def run(self, script: str, *, has_terminal: bool = False) -> str:
        """Return the output of a script, which must succeed."""
        return self._machine.run(_enter(script, has_terminal=has_terminal))

    def fail(self, script: str) -> str:
        """Return the output of a script, which must fail, as one line."""
        outcome = self._machine.attempt(_enter(script))
        assert outcome.returncode != 0, f"$ {script}\n{outcome.stdout}"
        return " ".join(outcome.stdout.split())

    def until(self, script: str) -> str:
        """Repeat a script until it succeeds, and return its output."""
        return self._machine.until(_enter(script))

    def add_address(self, address: str) -> None:
        pid = f"$(podman inspect --format '{{{{.State.Pid}}}}' {NAME})"
        self._machine.run(f"nsenter --target={pid} --net ip address add {address}/32 dev lo")


def _enter(script: str, *, has_terminal: bool = False) -> str:
    options = f"--tty={str(has_terminal).lower()} --env HOME=/root --workdir /root"
    return f"podman exec {options} {NAME} bash -e -o pipefail -c {quote(script)}"


def _install_system(server: Server) -> None:
    root = server.root
    copy_packages(root, *PACKAGES)
    for name in ("etc/systemd/system", "var/lib", "var/log", "home", "mnt"):
        (root / name).mkdir(parents=True)
    for path in ("/usr/lib/os-release", "/etc/login.defs"):
        shutil.copy(path, root / "etc")
    (root / "usr/local/bin/python").symlink_to("/opt/python/bin/python")  # As in the image.
    (root / "etc/machine-id").touch()
    (root / "etc/systemd/journald.conf").write_text("[Journal]\nReadKMsg=no\nAudit=\n")
    for unit in _MASKED_UNITS:
        (root / "etc/systemd/system" / unit).symlink_to("/dev/null")


@contextmanager
def boot_server(machine: Machine) -> Iterator[Server]:
    """Boot a server in a new cgroup, which is removed at the end."""
    server = Server(machine)
    _install_system(server)
    # Unlike mounts, cgroups outlive their namespace.
    cgroup = f"cgroups/dynamo-test-{uuid4().hex}"
    machine.run(f"mkdir cgroups; mount -t cgroup2 cgroup cgroups; mkdir {cgroup}")
    try:
        machine.run(
            'image=$(podman mount "$(podman create dynamo-node)")\n'
            f"echo 0 > {cgroup}/cgroup.procs\n"
            f"podman run --detach --tty --name {NAME} --hostname {NAME} --systemd=false"
            " --cgroupns=private --cap-add SYS_ADMIN --tmpfs /run"
            ' --volume "$image/opt:/opt:ro"'
            f" --rootfs {quote(str(server.root))} sh -c {quote(_INIT)}"
        )
        server.until("systemctl is-active multi-user.target")
        yield server
    finally:
        machine.attempt(f"podman rm --force --time 0 {NAME}")
        machine.until(f"find {cgroup} -depth -type d -delete")
        shutil.rmtree(server.root)
