"""Starts, monitors, restarts and stops the worker processes of a host.

The supervisor serves no requests and stores no data. After each worker report or exit, `_reconcile`
sends the commands that the new state requires.
"""

import secrets
import signal
from collections.abc import Callable
from functools import partial
from itertools import chain

from twisted.application.service import Service
from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IDelayedCall
from twisted.logger import LogLevel
from twisted.python.failure import Failure

from dynamo import log as logging
from dynamo.common.bounds import backoff
from dynamo.config.first_start import Preparation
from dynamo.features.multicore import directories, ports, supervisor_messages
from dynamo.features.multicore.child import STALLED_HEARTBEATS, WorkerProcess
from dynamo.features.multicore.log_relay import LogRelay
from dynamo.features.multicore.roster import WorkerRoster
from dynamo.ops.problems.rules.snapshot import Problem, ServiceLevel
from dynamo.runtime.node_reactor import IRealReactor
from dynamo.runtime.repeater import Repeater
from dynamo.runtime.worker_threads import Executor

RESTART_BACKOFF_S = (0.5, 30.0)
"""Initial and maximum restart delay after repeated exits. The first restart is immediate."""

STABLE_S = 20.0
"""Uptime after which a process's restart backoff is reset."""

START_ATTEMPTS = 3
"""Unexplained exits of one process after which host startup fails."""

STARTUP_WAIT_S = 3.0
"""How long startup waits for all workers before opening the client ports. Otherwise the first
clients would all connect to one worker, and find the others' files unavailable."""

HEARTBEAT_S = 0.5
"""Heartbeat interval. Timeouts count heartbeats, not seconds, in case the machine was suspended."""

UNSERVED_HEARTBEATS = 6
"""Heartbeat intervals without any worker after which connections are refused, so clients fail
over."""

STARVED_HEARTBEATS = 60
"""Heartbeat intervals for which all workers are told that one has lacked CPU time."""

STOP_S = 15.0
"""Shutdown timeout, in addition to `limits.shutdown_delay` and `shutdown_grace`."""

KILLED_S = 3.0
"""How long shutdown waits for killed processes. One blocked on a hung disk may never exit."""

log = logging.make_logger()


class HostSupervisor(Service):
    """The Twisted service that supervises a host's workers. `in_thread` runs blocking calls."""

    def __init__(
        self,
        host: Preparation,
        roster: WorkerRoster,
        reactor: IRealReactor,
        relay: LogRelay,
        in_thread: Executor,
    ) -> None:
        self._host = host
        self._node = host.config.node
        self._roster = roster
        roster.on_change = self._reconcile
        self._reactor = reactor
        self._relay = relay
        self._in_thread = in_thread
        self.children: dict[int, WorkerProcess] = {}
        self._started_at: dict[int, float] = {}
        self._exit_counts: dict[int, int] = {}
        """Consecutive exits, by process index."""
        self._suspended: set[int] = set()
        """Indexes of the processes that must not be started, temporarily or permanently."""
        self._lanes = ports.SharedListeners(roster.count_lanes())
        self._heartbeats = self._last_served = 0
        """The heartbeat count, and its value when a started worker was last seen."""
        self._starved_s = 0.0
        self._starved_until = 0
        """The heartbeat count at which the last worker's starvation is forgotten."""
        self._token = secrets.token_hex(8)
        self._has_started = self._is_startup_wait_over = False
        self._stopped: Deferred[None] | None = None
        self._heartbeat = Repeater(reactor, self.send_heartbeats)
        self._timers: dict[int | str, IDelayedCall] = {}
        self.on_started: Callable[[], object] = lambda: None
        """Called when all processes have started, and the ports are open."""
        self.on_refused: Callable[[str], object] = lambda reason: None
        """Called with the reason if startup fails and the host must be stopped."""
        self.on_left: Callable[[], object] = lambda: None
        """Called when the host has permanently left the ring and can be stopped."""

    def startService(self) -> None:
        super().startService()
        listen = self._host.config.listen
        for address in filter(None, (listen.api, listen.s3, listen.admin)):
            try:
                self._lanes.add_port(address)
            except OSError as error:
                self._refuse_start(f"{address} cannot be opened ({error.strerror}).")
                return
        self._roster.start()
        self._reconcile()
        self._heartbeat.wake()

    def stopService(self) -> Deferred[None]:
        super().stopService()
        self._stopped = stopped = Deferred[None]()
        self._cancel_timers()
        self._roster.stop()
        self._relay.min_level = LogLevel.warn  # Otherwise each worker logs every other's shutdown.
        for child in self.children.values():
            child.signal(signal.SIGTERM)
        limits = self._host.config.limits
        self._set_timer(
            "stop", limits.shutdown_delay + limits.shutdown_grace + STOP_S, self._kill_all
        )
        self._reconcile()
        return stopped

    def readiness_problem(self) -> Problem | None:
        """Return why no process serves clients, or None if one does."""
        statuses = [child.status for child in self._client_workers() if child.status is not None]
        problems = [status.why_not_ready for status in statuses]
        if not problems:
            return Problem("starting", "bad", self._node.name, "The processes are restarting.", "")
        return None if None in problems else problems[0]

    def _client_workers(self) -> list[WorkerProcess]:
        """Return the running processes that may accept client connections."""
        indexes = self._roster.client_processes()
        return [c for i, c in sorted(self.children.items()) if i in indexes and c.is_serving]

    def _start_process(self, index: int) -> None:
        """Start a process, or resume the interrupted deletion of its directory."""
        if not index:
            self._spawn(index)
            return

        def on_checked(is_handed_over: bool) -> None:
            if not self.running:
                return
            if (
                index not in self._roster.desired_processes()
                or self._roster.directory(index) != folder
            ):
                self._release(index)  # The disk was removed or moved during the check.
            elif is_handed_over:
                self._clear_directory(index, has_handed_over=True)
            else:
                self._suspended.discard(index)
                self._spawn(index)

        folder = self._roster.directory(index)
        self._suspended.add(index)
        self._in_thread(partial(directories.is_handed_over, folder)).addCallback(on_checked)

    def _release(self, index: int) -> None:
        self._suspended.discard(index)
        self._reconcile()

    def _spawn(self, index: int) -> None:
        child = self.children[index] = WorkerProcess(index, self._relay, self._child_changed)
        self._started_at[index] = self._reactor.seconds()
        try:
            child.spawn(self._reactor, chain(*self._lanes.handles.values()))
        except OSError as error:
            child.refusal = f"Spawning the process failed ({error.strerror})."
            child.exit_description = "immediately"
        self._child_changed(child)

    def _child_changed(self, child: WorkerProcess) -> None:
        if child.exit_description:
            self.children.pop(child.index, None)
            if self.running:
                self._handle_exit(child)
        self._reconcile()

    def _reconcile(self) -> None:
        children = list(self.children.values())
        is_idle = all(child.is_finished for child in children)
        for child in children:
            if child.is_finished and (self.running or is_idle):
                child.send_command(supervisor_messages.Stop())
        if not self.running:
            if not any(child.has_listeners and child.is_serving for child in children):
                self._lanes.refuse_connections()
            self._end_if_stopped()
            return
        self._roster.observe(self.children)
        primary = self.children.get(0)
        desired_indexes = self._roster.desired_processes()
        disks = self._roster.disks()
        # Other workers must not touch the data directory until the primary has validated it.
        is_checked = self._has_started or (primary is not None and primary.status is not None)
        for child in children:
            index = child.index
            if index not in desired_indexes and (child.is_finished or not child.was_started):
                child.signal(signal.SIGKILL)  # Its disk is gone, so it has nothing to close.
            elif index not in desired_indexes:
                child.send_command(supervisor_messages.Retire())
            elif child.was_started:
                child.send_command(supervisor_messages.DiskNews(disks))
            elif is_checked or child is primary:
                own_disk = self._roster.own_disk(index)
                is_private = logging.is_private()
                lanes = tuple(self._lanes.handles.items())
                child.send_command(
                    supervisor_messages.Start(
                        self._host, index, is_private, self._token, disks, own_disk, lanes
                    )
                )
        self.assign_listeners()
        for index in sorted(desired_indexes):
            if self.running and index not in self.children and index not in self._suspended:
                self._start_process(index)
        self._check_started()

    def assign_listeners(self) -> None:
        """Distribute the listening sockets among the workers that can do most. If none can do
        anything, one serves errors."""
        workers = self._client_workers()
        if not self._is_startup_wait_over:
            if workers and "together" not in self._timers:
                self._set_timer("together", STARTUP_WAIT_S, self._end_startup_wait)
            if sum(child.is_ready for child in workers) < len(self._roster.client_processes()):
                return
            self._is_startup_wait_over = True
        listeners = [child for child in workers if child.has_listeners]
        ready_workers = [child for child in workers if child.is_ready]
        standby_indexes = self._roster.standby_processes()
        best_level = max((child.service_level for child in workers), default=ServiceLevel.NONE)
        acceptors = (
            [c for c in ready_workers if c.index not in standby_indexes]
            or ready_workers
            or [c for c in workers if c.service_level == best_level > ServiceLevel.NONE]
            or listeners
            or workers[:1]
        )
        for position, child in enumerate(acceptors):
            lanes = range(position, self._lanes.count, len(acceptors))
            child.send_command(supervisor_messages.Listen(tuple(lanes)))
        for child in self.children.values() if acceptors else ():
            if child.has_listeners and child not in acceptors:
                child.send_command(supervisor_messages.Listen(()))

    def _end_startup_wait(self) -> None:
        self._is_startup_wait_over = True
        self._reconcile()

    def _check_started(self) -> None:
        workers = self._client_workers()
        statuses = [child.status for child in workers if child.status is not None]
        if self._has_started or not self._roster.required <= {child.index for child in workers}:
            return
        if any(status.is_listening for status in statuses):
            self._has_started = True
            self._log_startup([status.cluster_port for status in statuses])
            self.on_started()

    def _log_startup(self, cluster_ports: list[int]) -> None:
        count = len(cluster_ports)
        if count > 1:
            log.info(
                "{node} runs {count} processes. Other nodes must reach them by TCP and UDP on "
                "{ports}.",
                node=self._node.name,
                count=count,
                ports=", ".join(map(str, cluster_ports)),
            )
        for sentence in self._roster.describe_start():
            log.info("{sentence}", sentence=sentence)

    def _handle_exit(self, child: WorkerProcess) -> None:
        index = child.index
        process_name = self._roster.describe(child.index)
        if index not in self._roster.desired_processes():
            return  # The disk was removed. Another may be mounted there, so delete nothing.
        self._suspended.add(index)
        if child.left_report is not None:
            if index == 0:
                self.on_left()
            elif child.left_report.is_host_in_ring or not self._has_started or child.status is None:
                self._clear_directory(index, child.left_report.has_handed_over)
            return
        if self._reactor.seconds() - self._started_at[index] > STABLE_S:
            self._exit_counts.pop(index, None)
        exit_count = self._exit_counts[index] = self._exit_counts.get(index, 0) + 1
        if child.refusal or exit_count >= START_ATTEMPTS:
            reason = child.refusal or f"{process_name} exited {child.exit_description}."
            if not self._has_started and self._roster.is_vital(index):
                self._refuse_start(reason)
                return
            self._roster.record_refusal(index, reason)
        pause_s = backoff(exit_count - 2, *RESTART_BACKOFF_S) if exit_count > 1 else 0.0
        log.error(
            "{process} {what} Restarting {when}.",
            process=process_name,
            what=f"cannot start: {child.refusal}"
            if child.refusal
            else f"exited {child.exit_description}.",
            when=f"in {pause_s:g} s" if pause_s else "now",
        )
        self._set_timer(index, pause_s, partial(self._release, index))

    def _clear_directory(self, index: int, has_handed_over: bool) -> None:
        """Empty a departed member's directory, and restart its process if it is still required."""
        folder = self._roster.directory(index)
        is_needed = index in self._roster.required

        def on_cleared(preserved_dir: object) -> None:
            if preserved_dir is None:
                message = "Process {number} has handed over its data, and {folder} is {what}."
                outcome = "deleted" if self._roster.own_disk(index) is None else "emptied"
                log.info(message, number=index + 1, folder=folder, what=outcome)
            else:
                log.warn(
                    "The member of process {number} is no longer in the ring. Its data is kept "
                    "in {folder}, where `dynamo disk salvage` can read it. Delete that directory "
                    "once you have verified that no files are missing.",
                    number=index + 1,
                    folder=preserved_dir,
                )
            self._roster.on_emptied(index)
            self._release(index)

        def on_failed(failure: Failure) -> None:
            reason = f"{folder} cannot be emptied ({failure.getErrorMessage()})."
            if is_needed and not self._has_started:
                self._refuse_start(reason)
            else:
                self._roster.record_refusal(index, reason)
                log.error("{why} This is retried when the node restarts.", why=reason)

        clear = directories.delete if has_handed_over else directories.quarantine_member_data
        self._in_thread(partial(clear, folder)).addCallbacks(on_cleared, on_failed)

    def _refuse_start(self, reason: str) -> None:
        self.running = False
        self.on_refused(f"{self._node.name} cannot start: {reason}")

    async def send_heartbeats(self) -> float:
        self._heartbeats += 1
        self._check_starvation()
        for child in list(self.children.values()):
            if child.status is None:
                continue  # Startup has no timeout, since rebuilding a large store is slow.
            self._last_served = self._heartbeats
            child.send_command(supervisor_messages.LogFault(logging.last_write_error()))
            if not child.missed_heartbeats:
                child.send_command(supervisor_messages.RollCall(self._heartbeats, self._starved_s))
            child.missed_heartbeats += 1
            if child.missed_heartbeats == STALLED_HEARTBEATS:
                self._reconcile()
            elif self.running:
                self.kill_if_hung(child)
        if self._heartbeats == self._last_served + UNSERVED_HEARTBEATS:
            self._lanes.refuse_connections()
        return HEARTBEAT_S

    def _check_starvation(self) -> None:
        """Notice a worker that is stalled although it can run. It cannot report that itself."""
        if self._heartbeats >= self._starved_until:
            self._starved_s = 0.0
        for child in self.children.values():
            if child.is_stalled and child.check_runnable():
                self._starved_s = child.missed_heartbeats * HEARTBEAT_S
                self._starved_until = self._heartbeats + STARVED_HEARTBEATS

    def kill_if_hung(self, child: WorkerProcess) -> None:
        """Kill a hung worker. One that its own disk blocks times out sooner, if another can take
        its clients."""
        stalled_s = child.missed_heartbeats * HEARTBEAT_S
        if stalled_s == WorkerRoster.stall_timeout_s or (
            stalled_s == self._roster.stall_timeout_s
            and self._client_workers()
            and child.check_blocked()
        ):
            message = "{process} has hung for {seconds:g} s, so it is killed."
            log.error(message, process=self._roster.describe(child.index), seconds=stalled_s)
            child.signal(signal.SIGKILL)

    def _kill_all(self) -> None:
        for child in self.children.values():
            log.error(
                "Process {number} did not stop in time, so it is killed.", number=child.index + 1
            )
            child.signal(signal.SIGKILL)
        self._set_timer("killed", KILLED_S, self._abandon_children)

    def _abandon_children(self) -> None:
        self.children.clear()
        self._end_if_stopped()

    def _end_if_stopped(self) -> None:
        if self._stopped is not None and not self.children:
            stopped, self._stopped = self._stopped, None
            self._cancel_timers()
            self._heartbeat.stop()
            self._lanes.close()
            if self._has_started:
                log.info("{node} has stopped", node=self._node.name)
            stopped.callback(None)

    def _set_timer(self, name: int | str, seconds: float, call: Callable[[], None]) -> None:
        self._timers[name] = self._reactor.callLater(seconds, call)

    def _cancel_timers(self) -> None:
        for timer in self._timers.values():
            if timer.active():
                timer.cancel()
