"""The `dynamo` command line, an ordinary HTTP client of the cluster.

Subcommands are listed in `root` and imported lazily, which keeps startup fast.
"""

import atexit
import codecs
import errno
import gc
import io
import os
import signal
import sys
import time
from typing import NoReturn

CLEANUP_S = 5.0
"""Further signals are ignored for this long after the first, so that temporary files can be
removed. Closing a terminal sends SIGHUP twice: from the kernel and from the shell."""

IMPORTED_OBJECTS = 50_000
"""More objects than the imports of a command for files create."""

_ASCII_FALLBACKS = str.maketrans("–—…“”‘’→✓✗", "--~\"\"''>+x")
"""One-character ASCII replacements, which keep table columns aligned."""


def main() -> None:
    """Run the command line and exit with its status. docs/reference/cli.md lists them."""
    _install_signal_handlers()
    _avoid_needless_collections()
    try:
        _run_command()
    except KeyboardInterrupt:
        _exit_by_sigint()


def _avoid_needless_collections() -> None:
    """Do not search the modules for garbage, neither while they are imported nor at exit."""
    thresholds = gc.get_threshold()
    gc.set_threshold(IMPORTED_OBJECTS)
    gc.callbacks.append(lambda *_: gc.set_threshold(*thresholds))  # After the first collection.
    atexit.register(gc.freeze)


def _install_signal_handlers() -> None:
    """Turn SIGINT, SIGTERM and SIGHUP into exceptions, unless they were ignored at startup."""
    signalled_at = float("-inf")

    def handle_signal(signum: int, _: object) -> None:
        nonlocal signalled_at
        now = time.monotonic()  # noqa: TID251 (there is no session yet)
        if now - signalled_at < CLEANUP_S:
            return
        signalled_at = now
        if signum == signal.SIGINT:
            raise KeyboardInterrupt
        sys.exit(128 + signum)

    for signum in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
        if signal.getsignal(signum) in (signal.SIG_DFL, signal.default_int_handler):
            signal.signal(signum, handle_signal)


def _exit_by_sigint() -> NoReturn:
    """Die from SIGINT itself. A shell aborts a loop only if that signal killed its child."""
    signal.signal(signal.SIGINT, signal.SIG_DFL)
    os.kill(os.getpid(), signal.SIGINT)
    sys.exit(128 + signal.SIGINT)


def _run_command() -> None:
    import click

    from dynamo.cli.root import root

    if None in (sys.stdin, sys.stdout, sys.stderr):
        sys.exit("The standard input, output and error must be open. They may be /dev/null.")
    _set_encoding_fallbacks()
    status = 1
    exit_message = ""
    try:
        try:
            status = root.main(prog_name="dynamo", standalone_mode=False)
        except click.ClickException as error:
            status = error.exit_code
            error.show()
        sys.stdout.flush()
    except OSError as error:
        status = 1
        exit_message = _describe_os_error(error)
    except UnicodeEncodeError as error:
        status = 2
        exit_message = (
            f"{error.object[:200]!a} contains bytes that are invalid in this locale. Check LANG "
            "and LC_ALL."
        )
    except click.Abort as abort:
        if isinstance(abort.__cause__, KeyboardInterrupt):
            _exit_by_sigint()
        exit_message = "Nothing was changed."
    except Exception as error:
        if sys.flags.dev_mode:
            raise
        exit_message = (
            f"dynamo failed unexpectedly ({type(error).__name__}). Check that the address is that "
            "of a node, and that this command is not older than the node. If both are true, this "
            "is a bug. PYTHONDEVMODE=1 shows the details for a report."
        )
    for stream, text in ((sys.stdout, ""), (sys.stderr, exit_message and f"{exit_message}\n")):
        try:
            stream.write(text)
            stream.flush()
        except OSError:
            # Otherwise Python would try to flush the stream again at exit.
            os.dup2(os.open(os.devnull, os.O_WRONLY), stream.fileno())
    sys.exit(status)


def _describe_os_error(error: OSError) -> str:
    """Return the message for a local OS error that no subcommand handled."""
    if error.filename:
        return f"{error.filename!r} cannot be used: {error.strerror}."
    if error.errno == errno.ENOENT:
        return "The current directory no longer exists. Change to another one."
    return "" if error.errno == errno.EPIPE else f"The output cannot be written: {error.strerror}."


def _set_encoding_fallbacks() -> None:
    """Let the standard streams replace characters that the terminal's encoding does not have."""

    def replace_unencodable(error: UnicodeError) -> tuple[str, int]:
        assert isinstance(error, UnicodeEncodeError)
        unencodable = error.object[error.start : error.end].translate(_ASCII_FALLBACKS)
        return unencodable.encode("ascii", "backslashreplace").decode(), error.end

    codecs.register_error("placeholder", replace_unencodable)
    handlers = (sys.stdin, "replace"), (sys.stdout, "placeholder"), (sys.stderr, "placeholder")
    for stream, handler in handlers:
        if isinstance(stream, io.TextIOWrapper):
            stream.reconfigure(errors=handler)
