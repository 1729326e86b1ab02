"""The `twistd dynamo` command: it turns the command line into a service that twistd runs.

The service has the node itself, or the supervisor of its processes if there are several
(`dynamo.features.multicore`).

If the configuration is wrong, the command prints one line on stderr and ends with status 1. This
happens before twistd becomes a daemon or opens the log.
"""

import os
import shlex
import socket
import sys
import threading
import time
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, Any, cast

from msgspec.structs import asdict, replace
from twisted.application.service import IService, MultiService
from twisted.internet.defer import Deferred, maybeDeferred
from twisted.internet.interfaces import IReactorFromThreads
from twisted.logger import ILogObserver, globalLogPublisher
from twisted.python import usage
from twisted.python.components import Componentized

from dynamo import log
from dynamo.common.paths import exists
from dynamo.config import Config, ConfigError, load, restart_request
from dynamo.config.cluster_name import adopt_name
from dynamo.config.container import is_in_container, record_host
from dynamo.config.environment import add_error_location, variable_for_setting
from dynamo.config.first_start import prepare_secrets
from dynamo.config.machine_check import check_twistd_paths, check_usable
from dynamo.config.yaml_file import NO_FILE
from dynamo.errors import DynamoError
from dynamo.features.disks.folders import LIST
from dynamo.kernel.storage.disk.files import suggest_remedy
from dynamo.ops.problems.rules.snapshot import Problem
from dynamo.process.real_node import (
    NODE_CLOCK,
    exempting_from_gc,
    gc_freeze_startup_objects,
    make_real_node,
    thread_pool_executor,
    use_monotonic_time,
)
from dynamo.process.restart import RESTART_S, Restarter, install_pid1_handlers, twistd_command
from dynamo.process.service_manager import SystemdNotifier
from dynamo.process.signals import exit_normally_when_stopped, install_signal_handlers
from dynamo.runtime import stalls
from dynamo.runtime.heap_cleaner import clean_heap_regularly
from dynamo.runtime.node_reactor import IRealReactor

if TYPE_CHECKING:
    from dynamo.node import Node

PORTS_FREE_S = 2.0
"""How long a host waits for its ports. After `kill -9` of a supervisor, its processes exit only
once their disk writes have finished."""

SUPERVISED = "_DYNAMO_SUPERVISED"
"""The environment variable that makes a restarted node run under a supervisor."""

TWISTD_PIDFILE = "twistd.pid"
"""twistd's default pid file, which nodes in the same directory would share."""


class Options(usage.Options):
    """The command line options of `twistd dynamo`."""

    synopsis = "--conf FILE"
    longdesc = (
        "Runs one node of a leaderless object store until SIGTERM or Ctrl-C. Any node answers "
        "any request; nodes find each other by gossip through the seeds that FILE names. In the "
        "foreground: twistd -n dynamo --conf node.yaml. This writes no pid file unless you give "
        "--pidfile, so you can start several nodes in one directory. As a daemon: twistd "
        "--pidfile=n1.pid --logfile=n1.log dynamo --conf n1.yaml. conf/node.yaml in the "
        "repository explains every setting and shows its default."
    )
    optParameters = [  # noqa: RUF012
        [
            "conf",
            "c",
            None,
            "The node's YAML file. Required unless DYNAMO_LISTEN_API and other variables provide "
            "the settings. A relative path is resolved against the current directory, and a "
            "relative data_dir against the directory of the file.",
        ]
    ]
    compData = usage.Completions(optActions={"conf": usage.CompleteFiles("*.yaml")})

    def parseOptions(self, options: Sequence[str] | None = None) -> None:
        """Print a one-line usage error instead of twistd's full list of options and plugins."""
        try:
            super().parseOptions(options)
        except usage.UsageError as error:
            raise SystemExit(
                f"twistd dynamo: {str(error).rstrip('.')}; options of twistd come before the word "
                "dynamo, and only --conf after it, e.g. twistd -n dynamo --conf node.yaml"
            ) from None

    def postOptions(self) -> None:
        """Require --conf. In the foreground, disable the default pid file, which would block a
        second node in the same directory."""
        if not self["conf"] and os.environ.get(variable_for_setting("listen.api")):
            self["conf"] = NO_FILE
        if not self["conf"]:
            raise SystemExit(
                "twistd dynamo: --conf is missing; give the node's YAML file, "
                "e.g. twistd -n dynamo --conf node.yaml. `dynamo init` writes one"
            )
        twistd = self.parent if self.parent is not None else {}
        if twistd.get("nodaemon") and twistd.get("pidfile") == TWISTD_PIDFILE:
            twistd["pidfile"] = ""


class NodeService(MultiService):
    """The service that twistd runs. It contains the node, and sets up the log and the signals."""

    def __init__(
        self,
        node: IService,
        config: Config,
        twistd: dict[str, Any],
        reactor: IRealReactor,
        readiness_problem: Callable[[], Problem | None],
        prepare_restart: Callable[[], object] = lambda: None,
        extra_stop_s: float = 0.0,
    ) -> None:
        """`twistd` has twistd's own options. A requested restart waits for `limits.shutdown_delay`,
        `limits.shutdown_grace` and `extra_stop_s`."""
        super().__init__()
        self._node = node
        self._data_dir = config.node.data_dir
        self._twistd = twistd
        self._reactor = reactor
        self._observer, self._reopen_log = _make_log_observer(config, twistd, reactor)
        notify_socket = os.environ.get("NOTIFY_SOCKET", "")
        self._manager = SystemdNotifier(notify_socket, readiness_problem, reactor)
        self._restarter = Restarter(twistd_command(twistd), NODE_CLOCK, prepare_restart)
        self._stop_s = config.limits.shutdown_delay + config.limits.shutdown_grace + extra_stop_s
        self._stopping: Deferred[Any] | None = None
        node.setServiceParent(self)

    def setServiceParent(self, parent: Any) -> None:
        if self._observer is not None and isinstance(parent, Componentized):
            parent.setComponent(ILogObserver, self._observer)
        super().setServiceParent(parent)

    def startService(self) -> None:
        self._install_handlers()
        self._reactor.callLater(0, _watch_extra_members, self._node)
        self._restarter.handle_fatal_signals()
        stalls.watch.start(NODE_CLOCK)
        try:
            super().startService()
        except SystemExit as error:
            _report_startup_failure(self._twistd, str(error))
            # The node has already logged the reason, so exit without a message.
            raise SystemExit(1) from None
        self._manager.start()
        gc_freeze_startup_objects()

    def stopService(self) -> Any:
        self._restarter.should_restart = False
        self._manager.stop()
        # During a restart the node is already stopping, and `restart` ends the process.
        return super().stopService() if self._stopping is None else Deferred()

    def restart(self, reason: str) -> None:
        """Restart the node because its store is corrupt."""
        restart_process = partial(self._restarter.restart, f"The store is damaged: {reason}.")
        self._stop_and_restart(restart_process, RESTART_S)

    def _install_handlers(self) -> None:
        install_signal_handlers(self._reactor, self._reopen_log)
        if is_in_container(os.environ):
            exit_normally_when_stopped(self._reactor)
        clean_heap_regularly(self._reactor)
        self._watch_restart_requests()

    def _watch_restart_requests(self) -> None:
        """Restart the node when `dynamo expand` requests it."""

        def restart_process() -> None:
            _remove_pid_file(self._twistd)
            self._restarter.restart_on_request()

        def on_request() -> None:
            log.make_logger().info("This node is restarting with its new configuration.")
            self._stop_and_restart(restart_process, self._stop_s + RESTART_S)

        def watch() -> None:
            while not restart_request.take_restart_request(self._data_dir):
                time.sleep(restart_request.POLL_INTERVAL_S)
            self._reactor.callFromThread(on_request)

        # Polling in a thread neither wakes the reactor nor blocks it on the disk.
        thread = threading.Thread(target=watch, name="restart", daemon=True)
        self._reactor.callLater(restart_request.POLL_INTERVAL_S, thread.start)

    def _stop_and_restart(self, restart_process: Callable[[], object], timeout_s: float) -> None:
        """Stop the node and call `restart_process`, after `timeout_s` at the latest."""
        if self.running and self._stopping is None:
            self._reactor.callLater(timeout_s, restart_process)
            self._stopping = maybeDeferred(self._node.stopService).addBoth(
                lambda _: restart_process()
            )


class MultiProcessNodeService(NodeService):
    """The service of a node with several processes. It contains their supervisor."""

    _status_pipe: int | None = None
    """twistd's status pipe to the parent command, until the startup result is sent."""

    def startService(self) -> None:
        # Take over the pipe, or twistd would report success before the processes have started.
        self._status_pipe = self._twistd.pop("statusPipe", None)
        self._install_handlers()
        MultiService.startService(self)

    def started(self) -> None:
        """Tell the command and the service manager that all processes have started."""
        self._manager.start()
        status_pipe, self._status_pipe = self._status_pipe, None
        if status_pipe is not None:
            with suppress(OSError), open(status_pipe, "wb") as pipe:
                pipe.write(b"0")

    def stopService(self) -> Any:
        status_pipe, self._status_pipe = self._status_pipe, None
        _report_startup_failure(
            {"statusPipe": status_pipe}, "The node was stopped during its start."
        )
        return super().stopService()

    def refuse(self, reason: str) -> None:
        """Stop the processes and end with status 1, because one of them cannot start."""
        log.make_logger().critical("{why}", why=reason)
        status_pipe, self._status_pipe = self._status_pipe, None

        def exit_with_failure() -> None:
            _remove_pid_file(self._twistd)
            _report_startup_failure({"statusPipe": status_pipe}, reason)
            os._exit(1)

        self._reactor.addSystemEventTrigger("after", "shutdown", exit_with_failure)
        _stop_soon(self._reactor)


@exempting_from_gc()
def makeService(options: Options) -> IService:
    """Return the service for the file `options["conf"]`. twistd calls this and then starts it."""
    install_pid1_handlers()
    # This imports much of the kernel, which is faster here.
    from dynamo.features.multicore.directories import find_used_indexes

    path = options["conf"]
    twistd = getattr(options, "parent", None) or {}
    try:
        check_twistd_paths(twistd)
        config = load(path, host_name=socket.gethostname(), environ=os.environ)
        # After `node.processes` is lowered to 1, the extra members must still hand off their data.
        has_extra_members = os.environ.pop(SUPERVISED, "") or find_used_indexes(
            config.node.data_dir
        )
        has_disks = config.node.disks or exists(config.node.data_dir / LIST)
        is_host = config.node.processes > 1 or has_extra_members or has_disks
        config = _check_ports(config, path, PORTS_FREE_S if is_host else 0.0)
        config = adopt_name(config, socket.gethostname())
        if is_in_container(os.environ):
            record_host(config, socket.gethostname())
        # The import creates the reactor, so it must come after twistd has read its option
        # --reactor.
        from twisted.internet import reactor

        service = (_make_multiprocess_service if is_host else _make_node_service)(
            config, twistd, cast(IRealReactor, reactor)
        )
        _announce_daemon(config, twistd)
        return service
    except ConfigError as error:
        raise SystemExit(str(add_error_location(error, path, os.environ))) from None
    except DynamoError as error:
        message = str(error)
        raise SystemExit(message if message.startswith(path) else f"{path}: {message}") from None
    except OSError as error:
        if error.filename is None:
            raise
        problem = f"{error.filename} cannot be used ({error.strerror})"
        raise SystemExit(f"{path}: {problem}; {suggest_remedy(error.errno)}") from None


def _announce_daemon(config: Config, twistd: Mapping[str, Any]) -> None:
    """Print where a daemon will listen and log, while it still has the terminal."""
    if not twistd or twistd.get("nodaemon") or twistd.get("debug") or twistd.get("logfile") == "-":
        return
    ports = ", ".join(
        f"{address} ({name})" for name, address in asdict(config.listen).items() if address
    )
    lines = [
        f"Starting {config.node.name} in the background on {ports}.",
        f"Log: {'syslog' if twistd.get('syslog') else _log_path(twistd)}",
    ]
    if twistd.get("pidfile"):
        pid_file = os.path.abspath(os.path.join(twistd.get("rundir", "."), twistd["pidfile"]))
        lines.append(f"To stop it: kill $(cat {shlex.quote(pid_file)})")
    with suppress(OSError, UnicodeError):  # A closed output must not prevent the start.
        print(*lines, sep="\n", flush=True)


def _log_path(twistd: Mapping[str, Any]) -> str:
    return os.path.abspath(twistd.get("logfile") or "twistd.log")


def _check_ports(config: Config, path: str, timeout_s: float) -> Config:
    """Call `check_usable`, retrying for up to `timeout_s` seconds."""
    deadline = time.monotonic() + timeout_s
    while time.monotonic() < deadline:
        with suppress(ConfigError):
            return check_usable(config, path, os.environ)
        time.sleep(0.05)
    return check_usable(config, path, os.environ)


def _make_node_service(
    config: Config, twistd: dict[str, Any], reactor: IRealReactor
) -> NodeService:
    """Return the service of a node that runs in this process."""
    from dynamo.kernel.storage.directory.opening import request_integrity_check

    def prepare_restart() -> None:
        request_integrity_check(config.node.data_dir)
        _remove_pid_file(twistd)  # twistd does not start if the recorded pid is running.

    def on_damage(reason: str) -> None:
        node.is_damaged = True
        service.restart(reason)

    node = make_real_node(config, reactor, on_damage)
    node.on_left = partial(_stop_soon, reactor)
    service: NodeService = NodeService(
        node, config, twistd, reactor, lambda: node.self_check.readiness_problem(), prepare_restart
    )
    return service


def _watch_extra_members(node: Node) -> None:
    """Restart under a supervisor if the ring has members of this host that lack a data directory.

    This happens when a multi-process node gets a new disk and `node.processes: 1`. The extra
    members must run in order to leave the ring.
    """
    view = node.kernel.cluster.view

    def check_layout() -> None:
        if len(view.layout.members_of(view.name)) > 1 and SUPERVISED not in os.environ:
            log.make_logger().warn(
                "This node previously had more processes, and their data is missing. It starts "
                "them again, so that they can leave the ring."
            )
            os.environ[SUPERVISED] = "1"
            with suppress(OSError):  # The self-check reports a disk that cannot be written.
                restart_request.request_restart(node.config.node.data_dir)

    view.watch_ring(check_layout)
    check_layout()


def _make_multiprocess_service(
    config: Config, twistd: dict[str, Any], reactor: IRealReactor
) -> MultiProcessNodeService:
    """Return the service of a node whose members run in processes of their own."""
    from dynamo.features.disks.roster import DiskRoster
    from dynamo.features.disks.start import prepare_startup_disks
    from dynamo.features.multicore.log_relay import LogRelay
    from dynamo.features.multicore.roster import WorkerRoster
    from dynamo.features.multicore.supervisor import STOP_S, HostSupervisor

    if sys.platform != "linux" and config.node.disks:
        raise ConfigError("node.disks", "needs Linux; run a node for each disk")
    if sys.platform != "linux":
        raise ConfigError("node.processes", "is above 1, which needs Linux; use 1 or auto")
    use_monotonic_time(reactor, NODE_CLOCK)
    relay = LogRelay(globalLogPublisher, time.time)
    disks = prepare_startup_disks(config)
    in_thread = thread_pool_executor(reactor)
    roster = WorkerRoster(config)
    config = replace(config, doubts=(*config.doubts, *disks.warnings, *disks.notes))
    if disks.disk_list is not None:
        roster = DiskRoster(config, disks.disk_list, disks.probes, reactor, in_thread)
    supervisor = HostSupervisor(
        prepare_secrets(config, os.urandom), roster, reactor, relay, in_thread
    )
    service = MultiProcessNodeService(
        supervisor, config, twistd, reactor, supervisor.readiness_problem, extra_stop_s=STOP_S
    )
    supervisor.on_started = service.started
    supervisor.on_refused = service.refuse
    supervisor.on_left = partial(_stop_soon, reactor)
    return service


def _stop_soon(reactor: IRealReactor) -> None:
    # `install_signal_handlers` will replace `reactor.stop`, so the method is looked up when it is
    # called.
    reactor.callLater(0, lambda: reactor.stop())


def _remove_pid_file(twistd: Mapping[str, Any]) -> None:
    if twistd.get("pidfile"):
        # With `--uid`, the folder may belong to another user than the daemon runs as.
        with suppress(OSError):
            os.unlink(twistd["pidfile"])


def _report_startup_failure(twistd: Mapping[str, Any], reason: str) -> None:
    """Report a startup failure to the command that launched this daemon.

    twistd does not do so for `SystemExit`, and the command would wait forever.
    """
    pipe = twistd.get("statusPipe")
    if pipe is not None:
        # Remove the pid file first, because the command exits as soon as it reads the status.
        _remove_pid_file(twistd)
        os.write(pipe, f"1 {reason}".encode("ascii", "backslashreplace")[:100])


def _make_log_observer(
    config: Config, twistd: Mapping[str, Any], reactor: IReactorFromThreads
) -> tuple[ILogObserver | None, Callable[[], None]]:
    """Return the log observer for twistd's options, and a function that reopens the log file.

    The observer is None if twistd writes the log itself. It does so for syslog, which has a format
    of its own.
    """

    def skip_reopen() -> None:
        """Do nothing, because there is no file to reopen."""

    path = twistd.get("logfile")
    foreground = twistd.get("nodaemon") or twistd.get("debug")
    if not twistd or twistd.get("syslog") or (path == "-" and not foreground):
        log.set_level(config.log.level)
        return None, skip_reopen
    if path == "-" or (foreground and not path):
        return log.observer(log.open_stdout(), config.log.format, config.log.level), skip_reopen
    file = log.open_file(_log_path(twistd), reactor.callFromThread)
    return log.observer(file, config.log.format, config.log.level), file.reopen
