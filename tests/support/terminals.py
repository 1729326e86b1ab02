"""Named machines on one network, at whose terminals a test types the commands of a guide.

A guide shows the machine in the prompt, as in `n2$ dynamo status`. Otherwise its blocks are those
of `tests.support.transcripts`, except that measurements and the widths of columns may differ.

A machine has its own network, host name, processes, `/etc`, `/mnt` and `/var/lib`. It has only one
user and no systemd, so `systemctl` is a stand-in that runs the unit's command. `tests/deploy` runs
the real one.
"""

import re
import subprocess
from contextlib import ExitStack
from pathlib import Path
from shlex import quote

import attrs
import pytest

from tests.support.machines import Machine, read_until
from tests.support.transcripts import Step, read_steps

KEPT_S = 3600
COMMAND_S = 600
STATUS_ATTEMPTS = 20

_BLOCK = re.compile(r"^```console\n(.*?)^```$", re.MULTILINE | re.DOTALL)
_PROMPT = re.compile(r"^(\w*)\$ ", re.MULTILINE)
_MEASUREMENT = re.compile(r"\b\d[\d.,]* (?:[kMGT]?B|[mµ]?s|%)(?!\w)|–|(?<= )\d+\.\d+\.\d+(?= )")
"""A number with a unit, the dash for a missing one, or the number of a release."""
_PASTED = re.compile(r"\b(DYNAMO_\w+)=…")

BOOT = """\
mkdir -p etc/systemd/system mnt var/lib home
for name in passwd group hosts nsswitch.conf ld.so.cache alternatives; do
    if [ -e /etc/$name ]; then cp -a /etc/$name etc; fi
done
mount --bind etc /etc && mount --bind mnt /mnt && mount --bind var/lib /var/lib
cat /proc/sys/kernel/random/uuid > boot_id && mount --bind boot_id /proc/sys/kernel/random/boot_id
folder=$PWD
cd home
ip link set lo up

systemctl() {
    case "$1" in
    stop) kill $service; wait $service || : ;;
    enable | start)
        env $SERVICE_VARIABLES $(sed -n 's/^ExecStart=//p' /etc/systemd/system/dynamo.service) \\
            >> $folder/service.log 2>&1 &
        service=$!
        until (: < /dev/tcp/127.0.0.1/8001) 2> /dev/null; do
            kill -0 $service || return 1
            sleep 0.2
        done ;;
    *) return 1 ;;
    esac
}
"""


@attrs.frozen
class TypedStep:
    """A step of a guide, and the name of the machine in its prompt."""

    machine: str
    step: Step


def read_guide(page: Path) -> dict[str, list[TypedStep]]:
    """Return the steps of a guide by the heading above them."""
    _, *parts = re.split(r"^##+ (.+)\n", page.read_text(), flags=re.MULTILINE)
    sections = {}
    for heading, text in zip(parts[::2], parts[1::2], strict=True):
        if transcript := "".join(_BLOCK.findall(text)):
            steps = read_steps(_PROMPT.sub("$ ", transcript))
            sections[heading] = list(
                map(TypedStep, _PROMPT.findall(transcript), steps, strict=False)
            )
    return sections


def _is_shown(step: Step, output: str) -> bool:
    """Like `Step.is_shown`. With the prompt before it, a leading `…` may stand for no line too."""
    shown = Step(step.command, _mask_measurements(f"$\n{step.output}"))
    return shown.is_shown(_mask_measurements(f"$\n{output}"))


def _mask_measurements(text: str) -> str:
    lines = _MEASUREMENT.sub("<measurement>", text).splitlines()
    return "\n".join(" ".join(line.split()) for line in lines)


class Terminal:
    """The shell of root on one machine. The machine's processes end with it."""

    def __init__(self, folder: Path, switch: Machine, closing: ExitStack) -> None:
        folder.mkdir()
        self.folder = folder
        namespaces = ["--net", "--mount", "--uts", "--pid", "--kill-child", "--mount-proc"]
        self._shell = subprocess.Popen(
            [*switch.enter, "unshare", *namespaces, "bash"],
            cwd=folder,
            env={name: switch.env[name] for name in ("PATH", "PYTHONPATH")}
            | {"HOME": str(folder / "home"), "LC_ALL": "C.UTF-8"},
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            text=True,
        )
        closing.enter_context(self._shell)
        closing.callback(self.power_off)
        self.pid = self._shell.pid
        self.run(BOOT)

    def type(self, command: str) -> tuple[int, str]:
        """Return the exit status and the output of a command."""
        assert self._shell.stdin is not None
        output = self.folder / "output"
        output.unlink(missing_ok=True)
        line = f"{{ {command}\n}} < /dev/null > {quote(str(output))} 2>&1; echo status $?"
        print(line, file=self._shell.stdin, flush=True)
        try:
            status = int(read_until(self._shell, "status", COMMAND_S).split()[-1])
        except AssertionError:
            raise AssertionError(f"This hangs: {command}\n{output.read_text()}") from None
        return status, output.read_text()

    def run(self, command: str) -> str:
        """Return the output of a command that must succeed."""
        status, output = self.type(command)
        assert status == 0, f"{command}\n{output}"
        return output

    def run_until(self, command: str) -> str:
        """Repeat a command until it succeeds, and return what it has printed."""
        return self.run(f"until {command}; do sleep 0.5; done")

    def power_off(self) -> None:
        self._shell.kill()


class Network:
    """Machines with addresses in 192.0.2.0/24, which reach only each other."""

    def __init__(self, folder: Path, closing: ExitStack) -> None:
        """Skip the test if the system does not permit such machines."""
        self._folder = folder
        self._closing = closing
        self._machine_count = 0
        self.terminals: dict[str, Terminal] = {}
        self.typed_steps: set[TypedStep] = set()
        self._clipboard: dict[str, str] = {}
        """The values that a reader pastes for `…` in commands, by variable."""
        try:
            self._switch = Machine(folder / "switch", None, closing, KEPT_S)
            self._switch.run("ip link add switch up type bridge; unshare -pf --mount-proc true")
        except (AssertionError, FileNotFoundError) as error:
            pytest.skip(f"this machine cannot have networks of its own: {error}")

    def add_machine(self, name: str, address: str) -> Terminal:
        """Connect an empty machine. It takes the prompt of an earlier one with this name."""
        self._machine_count += 1
        terminal = Terminal(
            self._folder / f"{name}-{self._machine_count}", self._switch, self._closing
        )
        self._switch.run(
            f"ip link add port{self._machine_count} up master switch type veth "
            f"peer name eth0 netns {terminal.pid}"
        )
        terminal.run(
            f"hostname {name} && ip address add {address}/24 dev eth0 && ip link set eth0 up"
        )
        self.terminals[name] = terminal
        return terminal

    def follow(self, steps: list[TypedStep]) -> None:
        """Type the steps. Fail at the first that fails, or prints other than the guide shows."""
        for typed in steps:
            terminal = self.terminals[typed.machine]
            command = _PASTED.sub(
                lambda match: f"{match[1]}={self._clipboard[match[1]]}", typed.step.command
            )
            if command.startswith("dynamo status"):
                _check_status(terminal, typed.step)
            elif command.startswith("dynamo wait"):
                _check_wait(terminal, typed.step)
            else:
                output = terminal.run(command)
                # `dynamo unit` warns if the tests are installed in a home directory.
                is_unchecked = command.startswith("dynamo unit")
                assert is_unchecked or _is_shown(typed.step, output), f"{command}{output}"
                self._clipboard |= dict(re.findall(r"^(DYNAMO_\w+)=(\S+)", output, re.MULTILINE))
            self.typed_steps.add(typed)


def _check_status(terminal: Terminal, step: Step) -> None:
    """Repeat `dynamo status` until it prints what is shown, since news takes time to spread.

    If the tests overload their machine, it rightly begins with a slow node instead.
    """
    for _ in range(STATUS_ATTEMPTS):
        _, output = terminal.type(step.command)
        if _is_shown(step, output) or " is slow" in output.partition("\n")[0]:
            return
        terminal.run("sleep 1")
    raise AssertionError(output)


def _check_wait(terminal: Terminal, step: Step) -> None:
    """Like `_check_status`, whose warnings `dynamo wait` repeats. Every attempt must succeed."""
    for _ in range(STATUS_ATTEMPTS):
        output = terminal.run(step.command)
        if _is_shown(step, output) or " is slow" in output.partition("All nodes are up.")[2]:
            return
        terminal.run("sleep 1")
    raise AssertionError(output)
