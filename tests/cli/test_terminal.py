"""Tests of what only a terminal shows: tables that fit, colours, questions and progress bars."""

import fcntl
import io
import os
import pty
import signal
import struct
import subprocess
import sys
import termios
from pathlib import Path
from threading import Barrier

import attrs
import click
import pytest

from dynamo.cli.support.terminal import ProgressBar
from tests.support.fork_server import install_signal_handlers
from tests.support.interrupts import interrupted_at
from tests.support.scripted_node import FakeTime, ScriptedNode, file_reply, member


def on_terminal(
    store: ScriptedNode, *args: str, columns: int = 80, answer: str = "", **env: str
) -> str:
    """Run the command on a terminal of its own, and return what the terminal shows."""
    main, other = pty.openpty()
    fcntl.ioctl(other, termios.TIOCSWINSZ, struct.pack("HHHH", 24, columns, 0, 0))
    os.write(main, answer.encode())
    command = [sys.executable, "-m", "dynamo.cli", *args]
    env = {**os.environ, "TERM": "xterm", "DYNAMO_NODE": store.url, **env}
    env.pop("COLUMNS", None)  # It would count more than the terminal's own width.
    process = subprocess.Popen(command, stdin=other, stdout=other, stderr=other, env=env)
    os.close(other)
    shown = b""
    while True:
        try:
            shown += os.read(main, 4096)
        except OSError:  # Linux says so when nobody has the terminal open any more.
            break
    process.wait()
    os.close(main)
    return shown.decode().replace("\r\n", "\n")


@pytest.mark.long
def test_a_table_fits_the_terminal(store: ScriptedNode) -> None:
    store.members += [member("node-with-a-very-long-name", zone="a-zone-with-a-long-name")]
    shown = click.unstyle(on_terminal(store, "status", columns=70))
    rows = [line for line in shown.splitlines() if "8,160" in line or "REPLICAS" in line]
    assert len(rows) == 3
    assert all(len(row) <= 70 for row in rows)
    assert "…" in rows[2]


@pytest.mark.long
def test_colours_can_be_switched_off(store: ScriptedNode) -> None:
    trouble = {"code": "x", "severity": "bad", "about": "n1", "says": "Oh.", "means": "", "do": []}
    store.problems = [trouble]
    assert "\x1b[31mOh." in on_terminal(store, "status")
    assert "\x1b[3" not in on_terminal(store, "status", NO_COLOR="1")


@pytest.mark.parametrize(("answer", "left"), [("n\n", 1), ("\n", 1), ("y\n", 0)])
def test_large_delete_asks_for_confirmation(store: ScriptedNode, answer: str, left: int) -> None:
    store.fill({"dir/a": b""})
    shown = on_terminal(store, "rm", "-r", "photos/dir", answer=answer)
    assert "Delete 1 file in photos/dir/? [y/N]:" in shown
    assert len(store.files()) == left
    assert ("Nothing was changed." in shown) == bool(left)


class Terminal(io.StringIO):
    """A text stream that claims to be a terminal."""

    def isatty(self) -> bool:
        return True


def test_a_bar_appears_after_a_second(monkeypatch: pytest.MonkeyPatch) -> None:
    screen, time = Terminal(), FakeTime()
    monkeypatch.setattr(sys, "stderr", screen)
    monkeypatch.setenv("TERM", "xterm")
    with ProgressBar(time.timing, in_bytes=True) as bar:
        bar.show("photos/cat.jpg", done=1_000_000, total=4_000_000)
        assert screen.getvalue() == ""
        time.slept.append(1.5)
        bar.show(done=2_000_000)
    assert "photos/cat.jpg" in screen.getvalue()
    assert "2.0/4.0 MB" in screen.getvalue()


HANGING_UP = """
import os, signal
from dynamo.cli import main

def unlink(*names, remove=os.unlink, **where):
    signal.raise_signal(signal.SIGHUP)
    remove(*names, **where)

os.unlink = unlink
main()
"""
"""The command, which gets one more signal while it removes a file."""


@pytest.mark.parametrize(
    ("number", "status"), [(signal.SIGINT, -signal.SIGINT), (signal.SIGTERM, 128 + signal.SIGTERM)]
)
def test_an_interrupted_copy_leaves_nothing(
    store: ScriptedNode, number: signal.Signals, status: int
) -> None:
    Path("cat").write_bytes(b"old")
    stalls = Barrier(2, timeout=150)
    reply = file_reply(bytes(1_000_000))
    store.prepare(
        "GET /v1/buckets/photos/objects/cat", attrs.evolve(reply, breaks_after=9, stalls=stalls)
    )
    command = [sys.executable, "-c", HANGING_UP, "cp", "photos/cat", "cat", "--node", store.url]
    process = subprocess.Popen(command, stderr=subprocess.PIPE, preexec_fn=install_signal_handlers)
    stalls.wait()
    assert len(os.listdir()) == 2
    process.send_signal(number)
    _, told = process.communicate()
    stalls.wait()
    assert (process.returncode, told.strip()) == (status, b"")
    assert os.listdir() == ["cat"]
    assert Path("cat").read_bytes() == b"old"


def test_ctrl_c_ends_the_command_quietly_while_it_still_starts() -> None:
    program = interrupted_at("click", "from dynamo.cli import main; main()")
    command = [sys.executable, "-c", program]
    done = subprocess.run(
        command, capture_output=True, preexec_fn=install_signal_handlers, check=False
    )
    assert (done.returncode, done.stdout, done.stderr) == (-signal.SIGINT, b"", b"")
