"""The command `dynamo`, with which people use a cluster and look after it.

It talks to the nodes over HTTP, as any client does. Each verb, such as `dynamo status`, is a module
in `dynamo.cli.commands`, and is imported only when it is used. So the command starts quickly.
"""

from __future__ import annotations

import codecs
import errno
import io
import os
import signal
import sys
import time
from typing import NoReturn

CLEANUP_S = 5.0
"""After a signal, others are ignored for so many seconds, in which the verb removes its temporary
files. If a terminal is closed, the kernel and the shell both send HUP."""

_PLAIN_SIGNS = str.maketrans("–—…“”‘’→✓✗", "--~\"\"''>+x")
"""Signs of ASCII, one for each sign, so that the columns of tables stay in line."""


def main() -> None:
    """Run the command line and exit with its status. docs/guides/cli.md lists the statuses."""
    _heed_signals()
    try:
        _run()
    except KeyboardInterrupt:
        _end_by_interrupt()


def _heed_signals() -> None:
    """Let a signal raise an exception, unless this process was started with the signal ignored."""
    ended_at = float("-inf")

    def end(number: int, _: object) -> None:
        nonlocal ended_at
        now = time.monotonic()  # noqa: TID251 (there is no session yet)
        if now - ended_at < CLEANUP_S:
            return
        ended_at = now
        if number == signal.SIGINT:
            raise KeyboardInterrupt
        sys.exit(128 + number)

    for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
        if signal.getsignal(number) in (signal.SIG_DFL, signal.default_int_handler):
            signal.signal(number, end)


def _end_by_interrupt() -> NoReturn:
    """End like a program without a handler. A shell ends a loop only if SIGINT has ended the
    program in it."""
    signal.signal(signal.SIGINT, signal.SIG_DFL)
    os.kill(os.getpid(), signal.SIGINT)
    sys.exit(128 + signal.SIGINT)


def _run() -> None:
    import click

    from dynamo.cli.root import root

    if None in (sys.stdin, sys.stdout, sys.stderr):
        sys.exit("The standard input, output and error must be open. They may be /dev/null.")
    _use_placeholders()
    status, last_words = 1, ""
    try:
        try:
            status = root.main(prog_name="dynamo", standalone_mode=False)
        except click.ClickException as error:
            status = error.exit_code
            error.show()
        sys.stdout.flush()
    except OSError as error:
        status, last_words = 1, _describe(error)
    except UnicodeEncodeError as error:
        status = 2
        last_words = (
            f"{error.object[:200]!a} contains bytes that are invalid in this locale. Check LANG "
            "and LC_ALL."
        )
    except click.Abort as abort:
        if isinstance(abort.__cause__, KeyboardInterrupt):
            _end_by_interrupt()
        last_words = "Nothing was changed."
    except Exception as error:
        if sys.flags.dev_mode:
            raise
        last_words = (
            f"dynamo failed unexpectedly ({type(error).__name__}). Check that the address is that "
            "of a node, and that this command is not older than the node. If both are true, this "
            "is a bug. PYTHONDEVMODE=1 shows the details for a report."
        )
    for stream, text in ((sys.stdout, ""), (sys.stderr, last_words and f"{last_words}\n")):
        try:
            stream.write(text)
            stream.flush()
        except OSError:
            # Python would try to write the rest at its end.
            os.dup2(os.open(os.devnull, os.O_WRONLY), stream.fileno())
    sys.exit(status)


def _describe(error: OSError) -> str:
    """Return the sentence for an error of this machine that no verb has expected."""
    if error.filename:
        return f"{error.filename!r} cannot be used: {error.strerror}."
    if error.errno == errno.ENOENT:
        return "The current directory no longer exists. Change to another one."
    return "" if error.errno == errno.EPIPE else f"The output cannot be written: {error.strerror}."


def _use_placeholders() -> None:
    """Let the standard streams replace characters that the terminal's encoding does not have."""

    def replace(error: UnicodeError) -> tuple[str, int]:
        assert isinstance(error, UnicodeEncodeError)
        lacking = error.object[error.start : error.end].translate(_PLAIN_SIGNS)
        return lacking.encode("ascii", "backslashreplace").decode(), error.end

    codecs.register_error("placeholder", replace)
    handlers = (sys.stdin, "replace"), (sys.stdout, "placeholder"), (sys.stderr, "placeholder")
    for stream, handler in handlers:
        if isinstance(stream, io.TextIOWrapper):
            stream.reconfigure(errors=handler)
