"""The `twistd dynamo` command: it turns the command line into a service that twistd runs.

A node does not choose its reactor, its clocks and its random numbers. This module passes the real
ones to it. Tests and the simulator pass others.

If the configuration is wrong, the command prints one line on stderr and ends with status 1. This
happens before twistd becomes a daemon or opens the log.
"""

from __future__ import annotations

import gc
import os
import random
import socket
import sys
import time
from collections.abc import Callable, Mapping
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, Any

from twisted.application.service import IService, MultiService
from twisted.internet.defer import Deferred, maybeDeferred
from twisted.internet.threads import deferToThreadPool
from twisted.logger import ILogObserver
from twisted.python import usage
from twisted.python.components import Componentized

from dynamo import log
from dynamo.config import Config, ConfigError, load, restart_request
from dynamo.config.cluster_name import adopt_name
from dynamo.config.environment import locate
from dynamo.config.machine_check import check_twistd_paths, check_usable
from dynamo.errors import DynamoError
from dynamo.long_turns import TurnWatch
from dynamo.signals import heed_signals
from dynamo.storage.disk.worker_threads import Run

if TYPE_CHECKING:
    from dynamo.node.restart import Restarter
    from dynamo.node.service_manager import ServiceManager

NODE_CLOCK: Callable[[], float] = (
    partial(time.clock_gettime, time.CLOCK_BOOTTIME) if sys.platform == "linux" else time.monotonic
)
"""The clock of a node, which nobody can set. On Linux it goes on while the machine sleeps, so the
node notices afterwards that it was away. `time.monotonic` stands still meanwhile."""

RESTART_S = 2.0
"""Seconds that a node with a damaged store has to stop in order, before it starts again."""

TWISTD_PIDFILE = "twistd.pid"
"""The default name of twistd's pid file. Nodes that run in the same folder would share it."""


class Options(usage.Options):
    """The command line options of `twistd dynamo`."""

    synopsis = "--conf FILE"
    longdesc = (
        "Runs one node of a leaderless object store until SIGTERM or Ctrl-C. Any node answers "
        "any request; nodes find each other by gossip through the seeds that FILE names. "
        "In the foreground: twistd -n dynamo --conf conf/node.yaml. This writes no pid file unless "
        "you give --pidfile, so you can start several nodes in one folder. "
        "As a daemon: twistd --pidfile=n1.pid --logfile=n1.log dynamo --conf conf/n1.yaml. "
        "conf/node.yaml explains every setting and shows its default."
    )
    optParameters = [  # noqa: RUF012
        [
            "conf",
            "c",
            None,
            "The node's YAML file (required). A relative path starts at the current folder. "
            "A relative data_dir in the file starts at the folder of the file.",
        ]
    ]
    compData = usage.Completions(optActions={"conf": usage.CompleteFiles("*.yaml")})

    def postOptions(self) -> None:
        """Exit with a message if --conf is missing. Write no pid file for a node in the foreground,
        because a second node in the same folder could not start then."""
        if not self["conf"]:
            raise SystemExit(
                "twistd dynamo: --conf is missing; give the node's YAML file, "
                "e.g. twistd -n dynamo --conf conf/node.yaml"
            )
        twistd = self.parent if self.parent is not None else {}
        if twistd.get("nodaemon") and twistd.get("pidfile") == TWISTD_PIDFILE:
            twistd["pidfile"] = ""


class NodeService(MultiService):
    """The service that twistd runs. It contains the node, and sets up the log and the signals."""

    def __init__(
        self,
        node: IService,
        observer: ILogObserver | None,
        heed: Callable[[], None],
        twistd: Mapping[str, Any],
        turns: TurnWatch,
        manager: ServiceManager,
        restarter: Restarter,
    ) -> None:
        """`observer` writes the log, or is None if twistd does. `heed` installs the signal
        handlers. `twistd` has twistd's own options."""
        super().__init__()
        self._turns, self._manager = turns, manager
        self._node, self._restarter = node, restarter
        self._stopping: Deferred[Any] | None = None
        self._twistd = twistd
        self._heed = heed
        self._observer = observer
        node.setServiceParent(self)

    def setServiceParent(self, parent: Any) -> None:
        if self._observer is not None and isinstance(parent, Componentized):
            parent.setComponent(ILogObserver, self._observer)
        super().setServiceParent(parent)

    def startService(self) -> None:
        self._heed()
        self._restarter.heed_fatal_signals()
        self._turns.start()
        try:
            super().startService()
        except SystemExit as refused:
            _tell_starter(self._twistd, str(refused))
            # The node has logged the reason. With a text, the exception would log it once more.
            raise SystemExit(1) from None
        self._manager.start()
        # The objects that exist now live as long as the process, so the garbage collector need not
        # look at them again.
        gc.collect()
        gc.freeze()

    def stopService(self) -> Any:
        self._restarter.is_wanted = False
        self._manager.stop()
        # A node that is about to start again is stopping already. `restart` ends the process then.
        return super().stopService() if self._stopping is None else Deferred()

    def restart(self, clock: Any, why: str) -> None:
        """Stop the node and start it again, because its store is damaged."""
        again = partial(self._restarter.restart, f"The store is damaged: {why}.")
        self._stop_and(again, clock, RESTART_S)

    def heed_requests(self, reactor: Any, config: Config) -> None:
        """Start the node again when `dynamo expand` asks for it."""
        take = partial(restart_request.take_restart_request, config.node.data_dir)

        def again() -> None:
            _remove_pid_file(self._twistd)
            self._restarter.restart_on_request()

        def look() -> None:
            _aside(reactor)(take).addCallback(looked)

        def looked(is_requested: bool) -> None:
            if is_requested:
                log.make_logger().info("This node starts again, with its new configuration.")
                self._stop_and(again, reactor, config.limits.shutdown_grace + RESTART_S)
            else:
                reactor.callLater(restart_request.LOOK_S, look)

        looked(False)

    def _stop_and(self, again: Callable[[], object], clock: Any, seconds: float) -> None:
        """Call `again` when the node has stopped, but after so many seconds at the latest."""
        if self.running and self._stopping is None:
            clock.callLater(seconds, again)
            self._stopping = maybeDeferred(self._node.stopService).addBoth(lambda _: again())


def makeService(options: Options) -> IService:
    """Return the service for the file `options["conf"]`. twistd calls this and then starts it."""
    # Rarer garbage collections save a tenth of the time to import the node, and several per cent of
    # the time of a PUT.
    gc.set_threshold(20_000, 20, 50)
    path = options["conf"]

    def damaged(why: str) -> None:
        reactor.callFromThread(lambda: service.restart(reactor, why))  # type: ignore[attr-defined]

    try:
        check_twistd_paths(getattr(options, "parent", None) or {})
        config = load(path, host_name=socket.gethostname(), environ=os.environ)
        config = adopt_name(check_usable(config, path, os.environ), socket.gethostname())
        # The import creates the reactor, so it must come after twistd has read its option
        # --reactor.
        from twisted.internet import reactor

        from dynamo.node import makeNode, raise_open_files
        from dynamo.node.directory_opening import open_directory
        from dynamo.node.service_manager import ServiceManager

        use_monotonic_time(reactor, NODE_CLOCK)
        node = makeNode(
            config,
            reactor=reactor,
            rng=random.Random(int.from_bytes(os.urandom(32), "big")),
            wall_clock=time.time,
            open_disk=partial(open_directory, config, reactor, damaged),
            aside=_aside(reactor),
            open_files=raise_open_files(),
        )
        # `heed_signals` will replace `reactor.stop`, so the method is looked up when it is called.
        node.on_left = lambda: reactor.callLater(0, lambda: reactor.stop())  # type: ignore[attr-defined]
    except ConfigError as error:
        raise SystemExit(str(locate(error, path, os.environ))) from None
    except DynamoError as error:
        text = str(error)
        raise SystemExit(text if text.startswith(path) else f"{path}: {text}") from None
    twistd = getattr(options, "parent", None) or {}
    observer, reopen = _observer(config, twistd, reactor)
    heed = partial(_heed, reactor, reopen, lambda: service.heed_requests(reactor, config))
    manager = ServiceManager(
        os.environ.get("NOTIFY_SOCKET", ""), lambda: node.self_check.why_not_ready(), reactor
    )
    restarter = _restarter(config, twistd)
    turns = TurnWatch(reactor)
    service: NodeService = NodeService(node, observer, heed, twistd, turns, manager, restarter)
    return service


def _heed(reactor: Any, reopen: Callable[[], None], heed_requests: Callable[[], None]) -> None:
    heed_signals(reactor, reopen)
    heed_requests()


def _restarter(config: Config, twistd: Mapping[str, Any]) -> Restarter:
    from dynamo.node.directory_opening import note_suspicion
    from dynamo.node.restart import Restarter, twistd_command

    def prepare() -> None:
        note_suspicion(config.node.data_dir)
        _remove_pid_file(twistd)  # twistd does not start while it names a running process.

    return Restarter(twistd_command(twistd), NODE_CLOCK, prepare)


def _remove_pid_file(twistd: Mapping[str, Any]) -> None:
    if twistd.get("pidfile"):
        # With `--uid`, the folder may belong to another user than the daemon runs as.
        with suppress(OSError):
            os.unlink(twistd["pidfile"])


def _tell_starter(twistd: Mapping[str, Any], why: str) -> None:
    """Tell the command that started this daemon why the daemon ends.

    twistd only does this for ordinary exceptions, not for `SystemExit`. Without an answer the
    command would wait for ever.
    """
    pipe = twistd.get("statusPipe")
    if pipe is not None:
        # The command ends at the answer. Whoever called it must not find a pid file then.
        _remove_pid_file(twistd)
        os.write(pipe, f"1 {why}".encode("ascii", "backslashreplace")[:100])


def use_monotonic_time(reactor: Any, seconds: Callable[[], float] = time.monotonic) -> None:
    """Make `reactor` and its timers use a monotonic clock.

    Twisted uses the wall clock. If somebody sets that back by an hour, every timer fires an hour
    late.
    """
    # The function is replaced on the reactor itself because twistd has already created the reactor.
    shift = seconds() - reactor.seconds()
    reactor.seconds = seconds
    for call in reactor.getDelayedCalls():
        # All times move by the same amount, so the reactor's heap of timers stays in order.
        call.time += shift
        call.seconds = seconds


def _aside(reactor: Any) -> Run:
    """Return a function that runs a long computation in the reactor's thread pool."""
    return partial(deferToThreadPool, reactor, reactor.getThreadPool())


def _observer(
    config: Config, twistd: Mapping[str, Any], reactor: Any
) -> tuple[ILogObserver | None, Callable[[], None]]:
    """Return the log observer for twistd's options, and a function that reopens the log file.

    The observer is None if twistd writes the log itself. It does so for syslog, which has a format
    of its own.
    """

    def nothing() -> None:
        """Do nothing, because there is no file to reopen."""

    path = twistd.get("logfile")
    foreground = twistd.get("nodaemon") or twistd.get("debug")
    if not twistd or twistd.get("syslog") or (path == "-" and not foreground):
        log.set_level(config.log.level)
        return None, nothing
    if path == "-" or (foreground and not path):
        return log.observer(log.open_stdout(), config.log.format, config.log.level), nothing
    file = log.open_file(os.path.abspath(path or "twistd.log"), reactor.callFromThread)
    return log.observer(file, config.log.format, config.log.level), file.reopen
