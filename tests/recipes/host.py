"""A host on which commands run as printed, with their own ports, host names and paths.

It consists of Linux namespaces. Its network has only a loopback interface, /etc is a copy, and /var
begins empty. All its processes end with it.
"""

import select
import shlex
import shutil
import stat
import subprocess
import sys
from collections.abc import Mapping
from contextlib import ExitStack
from pathlib import Path

from tests.support.fork_server import die_with_parent
from tests.support.launcher import ROOT
from tests.support.machines import read_until

PROGRAMS = ROOT / ".venv-recipes/bin"
COMMAND_S = 300.0
WAIT_S = 120
"""These deadlines only detect a hang."""

NODE_ADDRESSES = ("192.0.2.1", "192.0.2.2", "192.0.2.3")
FILES = {
    "etc/hosts": f"127.0.0.1 localhost\n{NODE_ADDRESSES[0]} s3.example.com\n",
    "etc/passwd": "root:x:0:0::/root:/bin/sh\npostgres:x:1000:1000::/var/lib/postgresql:/bin/sh\n",
    "etc/group": "root:x:0:\npostgres:x:1000:\n",
    "etc/containers/policy.json": '{"default": [{"type": "insecureAcceptAnything"}]}',
}
SET_UP = f"""
mount --bind etc /etc
mount --bind var /var
ip link set lo up
for address in {" ".join(NODE_ADDRESSES)}; do ip address add $address/32 dev lo; done
echo started
exec sleep infinity
"""


class Host:
    def __init__(self, folder: Path, closing: ExitStack) -> None:
        """Raise `AssertionError` if this machine does not allow the namespaces."""
        self.folder = folder
        shutil.copytree("/etc", folder / "etc", symlinks=True, ignore=_list_private_files)
        (folder / "var/tmp").mkdir(parents=True)
        for name, text in FILES.items():
            path = folder / name
            path.parent.mkdir(exist_ok=True)
            path.unlink(missing_ok=True)  # It may be a link to a file of the machine.
            path.write_text(text)
        namespaces = ["--user", "--map-root-user", "--net", "--mount", "--pid", "--mount-proc"]
        process = subprocess.Popen(
            ["unshare", *namespaces, "--kill-child", "sh", "-ec", SET_UP],
            cwd=folder,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            preexec_fn=die_with_parent,
        )
        closing.enter_context(process)
        closing.callback(process.kill)
        read_until(process, "started")
        self.enter = [
            *("nsenter", f"--target={process.pid}", "--preserve-credentials"),
            *("--user", "--net", "--mount", f"--pid=/proc/{process.pid}/ns/pid_for_children"),
        ]
        """The beginning of a command line that runs a program on this host."""


def _list_private_files(folder: str, names: list[str]) -> list[str]:
    return [name for name in names if not Path(folder, name).lstat().st_mode & stat.S_IROTH]


class Shell:
    """One session of bash, which keeps its variables and background jobs between commands."""

    def __init__(
        self, host: Host, folder: Path, variables: Mapping[str, str] = {}, user: str = "root"
    ) -> None:
        """Any user owns the same files as root, since both stand for the user of the test."""
        folder.mkdir(exist_ok=True)
        self.folder = folder
        self._output = folder.with_name(f"{folder.name}.output")
        environment = {
            "PATH": f"{PROGRAMS}:{Path(sys.executable).parent}:/usr/bin:/bin:/usr/sbin",
            "HOME": str(folder),
            "PYTHONPATH": str(ROOT),
            **variables,
        }
        become = ["unshare", f"--map-user={user}", f"--map-group={user}", f"--wd={folder}"]
        self._process = subprocess.Popen(
            [*host.enter, *become, "bash", "-e", "-o", "pipefail"],
            env=environment,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            text=True,
        )
        self.run("trap 'kill $(jobs -p) 2>/dev/null' EXIT")

    def run(self, commands: str) -> str:
        """Return what the commands print. If one fails, the session ends."""
        assert self._process.stdin
        assert self._process.stdout
        # Background jobs of earlier commands keep writing to the unlinked file.
        self._output.unlink(missing_ok=True)
        redirection = f"</dev/null >{shlex.quote(str(self._output))} 2>&1"
        self._process.stdin.write(f"{{ {commands}\n}} {redirection}; echo done\n")
        self._process.stdin.flush()
        is_readable = select.select([self._process.stdout], [], [], COMMAND_S)[0]
        is_done = bool(is_readable) and self._process.stdout.readline() == "done\n"
        output = self._output.read_text(errors="replace")
        assert is_done, f"{commands}\n{output}"
        return output

    def wait_until(self, condition: str) -> None:
        """Repeat a command until it succeeds."""
        self.run(f"SECONDS=0; until {condition}; do test $SECONDS -lt {WAIT_S}; sleep 0.5; done")

    def close(self) -> None:
        """End the session and its jobs."""
        self._process.communicate(timeout=COMMAND_S)
