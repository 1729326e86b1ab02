"""Starts the demo: the launcher first, then the reactor with everything else."""

import atexit
import gc
import signal
import socket
import sys
from collections.abc import Sequence
from importlib import import_module

from twisted.internet.task import react

from dynamo.config import ConfigError
from dynamo.demo.launcher import fork_launcher
from dynamo.demo.node_files import find_configurations, load_node
from dynamo.demo.output import ConsolePrinter
from dynamo.demo.processes import NodeProcess, twistd_command
from dynamo.demo.steps import Demo
from dynamo.process.real_node import use_monotonic_time
from dynamo.process.signals import make_stop_idempotent
from dynamo.runtime.node_reactor import IRealReactor


def run(
    conf_paths: Sequence[str], port: int, started_at: float, command: Sequence[str] | None = None
) -> None:
    """Run the demo until the user stops it. This ends the process.

    There is one node for each file in `conf_paths`, or the usual nodes if it is empty.
    `started_at` is when this process began, by the monotonic clock. Tests give a `command` to run
    in place of twistd.
    """
    if command is None and sys.platform == "linux":
        import_module("dynamo.node")  # Preloaded for the forked nodes.
        gc.freeze()
    elif command is None:
        command = twistd_command()  # On macOS a fork may not use all of the system's libraries.
    react(_main, (conf_paths, port, started_at, fork_launcher(command)))


async def _main(
    reactor: IRealReactor,
    conf_paths: Sequence[str],
    port: int,
    started_at: float,
    launcher: socket.socket,
) -> None:
    """Run the demo. It ends with `SystemExit`, which carries the exit status."""
    use_monotonic_time(reactor)
    make_stop_idempotent(reactor, lambda: None)
    # Stop the nodes when the terminal closes, unless running under nohup.
    if signal.getsignal(signal.SIGHUP) != signal.SIG_IGN:
        signal.signal(signal.SIGHUP, lambda *_: reactor.callFromThread(reactor.stop))
    screen = ConsolePrinter(sys.stdout, reactor.seconds, started_at)
    try:
        nodes = [NodeProcess(conf, load_node(conf)) for conf in find_configurations(conf_paths)]
    except ConfigError as error:
        screen.fault(str(error))
        raise SystemExit(1) from None
    if unset := [node.conf for node in nodes if node.config.access is None]:
        screen.fault(f"The demo has no access key. Add `access: local` to {unset[0]}.")
        raise SystemExit(1)
    demo = Demo(reactor, nodes, launcher, screen, port)
    atexit.register(demo.session.close)
    raise SystemExit(await demo.run())
