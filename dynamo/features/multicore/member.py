"""Runs a node in a worker process, under the supervisor's control."""

import os
from contextlib import suppress
from functools import partial
from typing import Protocol

from twisted.internet.defer import Deferred
from twisted.internet.error import CannotListenError
from twisted.internet.process import ProcessReader
from twisted.internet.task import deferLater

from dynamo import log as logging
from dynamo.config import Config
from dynamo.config.member_settings import member_config
from dynamo.errors import DynamoError
from dynamo.features.multicore import supervisor_messages
from dynamo.features.multicore.directories import mark_handed_over
from dynamo.features.multicore.directory_marker import maintain_marker
from dynamo.features.multicore.forwarding.connection import link_address
from dynamo.features.multicore.forwarding.owners import OwnerFinder
from dynamo.features.multicore.forwarding.receiver import ForwardedRequestListener
from dynamo.features.multicore.forwarding.sender import RequestForwarder
from dynamo.features.multicore.ports import listen_on_lanes
from dynamo.features.multicore.supervisor_link import SupervisorLink
from dynamo.features.multicore.supervisor_messages import Start
from dynamo.http.client_ports import ClientPorts
from dynamo.kernel.assembly.kernel import Kernel
from dynamo.kernel.hosts import host_of, member_name, process_index_of
from dynamo.kernel.ring.layout.host_disks import HostDisk
from dynamo.kernel.ring.layout.layout import Layout, members_on_host
from dynamo.kernel.storage.directory.identity import OutOfRing
from dynamo.kernel.storage.records import set_aside
from dynamo.kernel.storage.records.record_reader import RecordReader
from dynamo.ops.problems.rules.snapshot import Problem
from dynamo.ops.problems.self_check import SelfCheck
from dynamo.runtime.node_reactor import IRealReactor
from dynamo.runtime.repeater import Repeater

POLL_S = 0.1
"""Initial status report interval while the member is not ready. It grows to `POLL_MAX_S`. A ready
member reports after each self-check instead."""

POLL_MAX_S = 5.0

DRAIN_S = 2.0
"""Time for an exiting worker's clients to move to other workers."""

log = logging.make_logger()


class SupervisedNode(Protocol):
    """The part of `dynamo.node.Node` that a member starts, reports on, and stops."""

    config: Config
    kernel: Kernel
    self_check: SelfCheck
    client_ports: ClientPorts

    def start(self, *, is_supervised: bool) -> None:
        """Start without opening client ports, or raise `DynamoError`."""

    async def drain_clients(self) -> None:
        """Keep serving during the shutdown delay, while clients fail over to other nodes."""

    async def finish_clients(self) -> None:
        """Stop accepting connections, and wait for requests in flight."""

    def stopService(self) -> Deferred[None]:
        """Shut down the node."""


class SupervisedMember:
    """Connects a node to the supervisor. `link` may already hold part of the next command."""

    def __init__(
        self, node: SupervisedNode, start: Start, reactor: IRealReactor, link: SupervisorLink
    ) -> None:
        self._node = node
        self._config = node.config
        self._reactor = reactor
        self._link = link
        self._default_port = member_config(start.host.config, start.index).listen.cluster.port
        self._may_stop: Deferred[None] = Deferred()
        self._timer = Repeater(reactor, self._poll_status)
        self._poll_interval_s = POLL_S
        self._is_stopping = self._is_retiring = False
        self._token = start.token
        self._handles = dict(start.lanes)
        self._sender: RequestForwarder | None = None
        self._receiver: ForwardedRequestListener | None = None

    def start(self) -> None:
        """Start the node without opening client ports. Exit the process on failure."""
        reactor = self._reactor
        node = self._node
        try:
            node.start(is_supervised=True)
        except DynamoError as error:
            if self._config.node.process and isinstance(error, OutOfRing):
                self._report_ring_departure(error.layout, error.records, has_handed_over=False)
                os._exit(0)
            self._link.refuse_start(str(error))
        if self._config.listen.cluster.port != self._default_port:
            log.warn(
                "Port {usual} is in use, so this process serves other nodes on {address}. A "
                "firewall must let them reach it, by TCP and UDP.",
                usual=self._default_port,
                address=self._config.listen.cluster,
            )
        ProcessReader(reactor, self, "orders", supervisor_messages.ORDERS)
        reactor.addSystemEventTrigger("before", "shutdown", self._shut_down)
        maintain_marker(
            self._config,
            node.kernel.cluster.view,
            node.kernel.storage.buckets,
            node.kernel.env.in_thread,
        )
        node.kernel.cluster.view.watch_ring(self._ring_changed)
        self._ring_changed()
        node.self_check.on_check = self._report_status
        self._report_now()

    def childDataReceived(self, name: str, data: bytes) -> None:
        """Decode and execute supervisor commands. Called by `ProcessReader`."""
        for command in self._link.feed(data):
            self.handle_command(command)

    def childConnectionLost(self, name: str, reason: object) -> None:
        """Do nothing: the OS terminates this process when the supervisor exits."""

    def handle_command(self, command: supervisor_messages.Order) -> None:
        """Execute a supervisor command."""
        if isinstance(command, supervisor_messages.LogFault):
            logging.record_relay_error(command.why)
        elif isinstance(command, supervisor_messages.RollCall):
            self._link.report(supervisor_messages.Present())
            self._node.self_check.examiner.speed.record_host_starvation(command.starved_s)
        elif isinstance(command, supervisor_messages.Stop):
            self._may_stop.callback(None)
        elif isinstance(command, supervisor_messages.DiskNews):
            self._node.kernel.env.disks.entries = command.listed
            self._update_routing()
        elif isinstance(command, supervisor_messages.Retire):
            self._retire()
        elif isinstance(command, supervisor_messages.Listen):
            self._listen(command.lanes)

    def _listen(self, lanes: tuple[int, ...]) -> None:
        if self._is_stopping or self._is_retiring:
            return
        ports = self._node.client_ports
        ports.close()
        try:
            if lanes:
                ports.open(partial(listen_on_lanes, self._handles, lanes))
        except CannotListenError as error:
            self._link.refuse_start(str(error))
        self._report_now()
        self._update_routing()

    def _update_routing(self) -> None:
        """Route requests away from processes with failing disks, which may stall."""
        if self._sender is not None:
            host = self._config.node.host
            disks = self._node.kernel.env.disks.entries
            self._sender.failing_processes = {
                member_name(host, disk.index) for disk in disks if disk.fault
            }
            self._sender.allows_keep_alive = self._node.client_ports.is_open

    def _ring_changed(self) -> None:
        self._poll_interval_s = POLL_S
        self._timer.wake()

    async def _poll_status(self) -> float | None:
        return self._send_status(self._node.self_check.readiness_problem())

    def _report_now(self) -> None:
        self._report_status(self._node.self_check.readiness_problem())

    def _report_status(self, problem: Problem | None) -> None:
        if (delay_s := self._send_status(problem)) is not None:
            self._timer.wake(delay_s)

    def _send_status(self, problem: Problem | None) -> float | None:
        """Report to the supervisor. Return the delay until the next poll, or None if ready."""
        node = self._node
        if problem is None and self._receiver is None:
            self._start_forwarding()
        port = self._config.listen.cluster.port
        layout = node.kernel.storage.layout_store.layout
        is_open = node.client_ports.is_open
        in_ring = self._find_ring_indexes(layout)
        disks = self._find_disks(layout)
        level = node.self_check.service_level()
        self._link.report(
            supervisor_messages.ProcessStatus(problem, is_open, port, in_ring, disks, level)
        )
        self._poll_interval_s = (
            POLL_S if problem is None else min(self._poll_interval_s * 1.05, POLL_MAX_S)
        )
        return None if problem is None else self._poll_interval_s

    def _start_forwarding(self) -> None:
        """Start forwarding requests to and from the other processes of this host."""
        node = self._node
        config = self._config
        reactor = self._reactor
        by_address = dict(node.client_ports.sites)
        sites = list(by_address.values())
        s3 = config.listen.s3 and by_address[config.listen.s3]
        self._receiver = ForwardedRequestListener(
            link_address(self._token, config.node.process), sites, reactor
        )
        finder = OwnerFinder(
            node.kernel.cluster.view, node.kernel.storage.buckets, config.replication.n
        )
        self._sender = RequestForwarder(sites, s3 or None, finder, self._token, reactor)
        self._update_routing()
        for site in sites:
            site.interceptor = self._sender.serve

    def _find_ring_indexes(self, layout: Layout) -> frozenset[int]:
        names = layout.names()
        host = self._config.node.host
        return frozenset(process_index_of(name) for name in names if host_of(name) == host)

    def _find_disks(self, layout: Layout) -> tuple[HostDisk, ...]:
        host_members = members_on_host(
            (*layout.second_members, *layout.members), self._config.node.host
        )
        disks = [
            HostDisk(process_index_of(member.name), member.size, member.place)
            for member in host_members
        ]
        has_disks = any(disk.size for disk in disks)
        return tuple(disk for disk in disks if disk.size or (disk.index and has_disks))

    def _report_ring_departure(
        self, layout: Layout, records: RecordReader, *, has_handed_over: bool
    ) -> None:
        # After a cancelled join nobody has verified that the old owners still have these files.
        is_empty = records.is_empty() and not records.hints.has_any()
        # Set-aside files are never handed over.
        may_delete = (has_handed_over or is_empty) and not set_aside.has_rows(records.engine.view())
        report = supervisor_messages.Left(may_delete, 0 in self._find_ring_indexes(layout))
        if report.has_handed_over and report.is_host_in_ring and self._config.node.process:
            with suppress(OSError):  # The marker matters only if the host is killed meanwhile.
                mark_handed_over(self._config.node.data_dir)
        self._link.report(report)

    def leave(self) -> None:
        """Exit the process, because its member has left the ring."""
        storage = self._node.kernel.storage
        view = self._node.kernel.cluster.view
        layout = storage.layout_store.layout
        self._report_ring_departure(
            layout, storage.records, has_handed_over=view.layout_host.has_handed_over
        )
        self._retire()

    def _retire(self) -> None:
        """Drain this worker's clients and exit, while the host keeps running."""
        ports = self._node.client_ports
        if not (self._is_retiring or self._is_stopping):
            self._is_retiring = True
            # Without per-disk processes, only workers without clients exit individually.
            has_disks = bool(self._node.kernel.env.disks.entries)
            ports.close()
            drained = Deferred.fromCoroutine(ports.drain(DRAIN_S if has_disks else 0.0))
            drained.addCallback(lambda _: None if self._is_stopping else self._reactor.stop())

    def _shut_down(self) -> Deferred[None]:
        self._is_stopping = True
        self._timer.stop()
        return Deferred.fromCoroutine(self._stop())

    async def _stop(self) -> None:
        await self._node.drain_clients()
        await self._node.client_ports.close()
        self._link.report(supervisor_messages.Closed())
        # The requests of the other processes may need this member's data until they are finished.
        await self._node.finish_clients()
        deadline = self._reactor.seconds() + self._config.limits.shutdown_grace
        while self._receiver and self._receiver.is_busy and self._reactor.seconds() < deadline:
            await deferLater(self._reactor, POLL_S)
        self._link.report(supervisor_messages.Finished())
        await self._may_stop
        await self._node.stopService()
