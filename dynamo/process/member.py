"""One process of a host: a node that takes the orders of the supervisor and reports to it."""

from __future__ import annotations

import os
import sys
from contextlib import suppress
from functools import partial
from typing import Any, NoReturn

import attrs
from twisted.internet.defer import Deferred
from twisted.internet.error import CannotListenError
from twisted.internet.interfaces import IDelayedCall
from twisted.internet.process import ProcessReader
from twisted.internet.task import deferLater
from twisted.logger import globalLogBeginner

from dynamo import log as logging
from dynamo.config.cores import find_own_core
from dynamo.config.member_settings import member_config
from dynamo.errors import DynamoError
from dynamo.features.multicore import supervisor_messages
from dynamo.features.multicore.directories import note_handed_over
from dynamo.features.multicore.passing.link import link_address
from dynamo.features.multicore.passing.owners import OwnerFinder
from dynamo.features.multicore.passing.receiver import RequestReceiver
from dynamo.features.multicore.passing.sender import RequestSender
from dynamo.features.multicore.ports import listen_shared, with_free_port
from dynamo.kernel.hosts import host_of, index_of
from dynamo.kernel.storage.directory.identity import OutOfRing
from dynamo.kernel.storage.directory.opening import note_suspicion
from dynamo.node import Node
from dynamo.ops.problems.rules.snapshot import Problem
from dynamo.process.real_node import NODE_CLOCK, collect_rarely, freeze_objects, make_real_node
from dynamo.process.restart import RESTART_S, Restarter
from dynamo.process.signals import allow_more_stops
from dynamo.runtime import stalls
from dynamo.runtime.process_limits import return_free_memory

LOOK_S = 0.1
"""Seconds between two reports while the member does not serve clients. They grow to `LOOK_MAX_S`.
While it does, it reports after each of its regular checks."""

LOOK_MAX_S = 5.0

log = logging.make_logger()


def run() -> None:
    """Wait for the order to start, and run the member until it is stopped."""
    collect_rarely()
    decoder, orders = supervisor_messages.Decoder(), list[Any]()
    while not orders:
        orders += decoder.feed(os.read(supervisor_messages.ORDERS, 65536) or sys.exit(1))
    start, *early = orders
    core = find_own_core(os.sched_getaffinity(0), start.host.config.node.processes, start.index)
    if core is not None:
        with suppress(OSError):  # A sandbox may forbid it, which only costs speed.
            os.sched_setaffinity(0, {core})
    out = logging.LogPipe(supervisor_messages.LOG, is_private=start.is_log_private)
    observer = logging.observer(out, "json", start.host.config.log.level)
    globalLogBeginner.beginLoggingTo([observer], redirectStandardIO=False)
    from twisted.internet import reactor

    member = Member(start, reactor, decoder)
    member.start()
    for order in early:
        member.obey(order)
    reactor.run()  # type: ignore[attr-defined]


def _report(report: supervisor_messages.Report) -> None:
    left = memoryview(supervisor_messages.encode(report))
    with suppress(BrokenPipeError):  # The supervisor has ended, and so will this process.
        while left:
            left = left[os.write(supervisor_messages.REPORTS, left) :]


def _refuse(why: str) -> NoReturn:
    _report(supervisor_messages.CannotStart(why))
    os._exit(1)


class Member:
    """The node of this process. `decoder` has the beginning of the next order."""

    def __init__(
        self, start: supervisor_messages.Start, reactor: Any, decoder: supervisor_messages.Decoder
    ) -> None:
        self._reactor, self._decoder = reactor, decoder
        self._config = config = with_free_port(start.host.config, start.index)
        self._usual_port = member_config(start.host.config, start.index).listen.cluster.port
        self._may_stop: Deferred[None] = Deferred()
        self._timer: IDelayedCall | None = None
        self._pause_s = LOOK_S
        self._is_stopping = False
        self._joining_in: int | None = None
        """The version of the last layout in which this member was joining."""
        self._token = start.token
        self._receiver: RequestReceiver | None = None
        # The supervisor starts the process again, so it needs no command for that.
        self._restarter = Restarter((), NODE_CLOCK, partial(note_suspicion, config.node.data_dir))
        preparation = attrs.evolve(start.host, config=config)
        try:
            self._node: Node = make_real_node(
                config, reactor, self._damaged, preparation=preparation
            )
        except DynamoError as error:
            _refuse(str(error))
        self._node.on_left = lambda: reactor.callLater(0, self._left)

    def start(self) -> None:
        """Start the node without its ports for clients, or end the process."""
        reactor, node = self._reactor, self._node
        allow_more_stops(reactor, lambda: None)
        self._restarter.heed_fatal_signals()
        stalls.watch.start(NODE_CLOCK)
        try:
            node.start(is_supervised=True)
        except DynamoError as error:
            if self._config.node.process and isinstance(error, OutOfRing):
                self._report_left(has_handed_over=False)
                os._exit(0)
            _refuse(str(error))
        if self._config.listen.cluster.port != self._usual_port:
            log.warn(
                "Port {usual} is in use, so this process serves other nodes on {address}. A "
                "firewall must let them reach it, by TCP and UDP.",
                usual=self._usual_port,
                address=self._config.listen.cluster,
            )
        ProcessReader(reactor, self, "orders", supervisor_messages.ORDERS)
        reactor.addSystemEventTrigger("before", "shutdown", self._shut_down)
        node.view.watch_ring(self._ring_changed)
        self._ring_changed()
        node.self_check.on_look = self._report_status
        self._look()
        freeze_objects()
        return_free_memory()

    def childDataReceived(self, name: str, data: bytes) -> None:
        """Carry out the orders in these bytes. `ProcessReader` calls this."""
        for order in self._decoder.feed(data):
            self.obey(order)

    def childConnectionLost(self, name: str, reason: object) -> None:
        """Do nothing. The system ends this process together with the supervisor."""

    def obey(self, order: supervisor_messages.Order) -> None:
        """Carry out an order of the supervisor."""
        if isinstance(order, supervisor_messages.LogFault):
            logging.note_relay_error(order.why)
        elif isinstance(order, supervisor_messages.Stop):
            self._may_stop.callback(None)
        elif isinstance(order, supervisor_messages.Listen) and not self._is_stopping:
            ports = self._node.client_ports
            try:
                if order.is_wanted:
                    ports.open(listen_shared)
                else:
                    ports.close()
            except CannotListenError as error:
                _refuse(str(error))
            self._look()

    def _ring_changed(self) -> None:
        layout, name = self._node.view.layout, self._config.node.name
        if layout.knows(name) and layout.role(name) == "joining":
            self._joining_in = layout.version
        self._pause_s = LOOK_S
        self._look_in(0.0)

    def _look_in(self, seconds: float | None) -> None:
        if self._timer is not None and self._timer.active():
            self._timer.cancel()
        if seconds is not None and not self._is_stopping:
            self._timer = self._reactor.callLater(seconds, self._look)

    def _look(self) -> None:
        self._report_status(self._node.self_check.why_not_ready())

    def _report_status(self, why: Problem | None) -> None:
        node = self._node
        if why is None and self._receiver is None:
            self._begin_passing()
        port = self._config.listen.cluster.port
        _report(
            supervisor_messages.ProcessStatus(
                why, node.client_ports.is_open, port, self._find_in_ring()
            )
        )
        self._pause_s = LOOK_S if why is None else min(self._pause_s * 1.05, LOOK_MAX_S)
        self._look_in(None if why is None else self._pause_s)

    def _begin_passing(self) -> None:
        """Pass requests to the owners of their files from now on, and take those of the others."""
        node, config, reactor = self._node, self._config, self._reactor
        by_address = dict(node.client_ports.sites)
        sites, s3 = list(by_address.values()), config.listen.s3 and by_address[config.listen.s3]
        self._receiver = RequestReceiver(
            link_address(self._token, config.node.process), sites, reactor
        )
        finder = OwnerFinder(node.view, node.buckets, config.replication.n)
        sender = RequestSender(sites, s3 or None, finder, self._token, reactor)
        for site in sites:
            site.front = sender.serve

    def _find_in_ring(self) -> frozenset[int]:
        names, host = self._node.layout_store.layout.names(), self._config.node.host
        return frozenset(index_of(name) for name in names if host_of(name) == host)

    def _report_left(self, *, has_handed_over: bool) -> None:
        records = self._node.records
        # If a join is called off, the old owners have all files, because writes went to both.
        is_called_off = self._joining_in == self._node.layout_store.layout.version - 1
        is_spare = (is_called_off or records.totals()[0] == 0) and not records.hints.has_any()
        left = supervisor_messages.Left(has_handed_over or is_spare, 0 in self._find_in_ring())
        if left.has_handed_over and left.is_host_in_ring and self._config.node.process:
            with suppress(OSError):  # It only matters if the host is killed before this ends.
                note_handed_over(self._config.node.data_dir)
        _report(left)

    def _left(self) -> None:
        self._report_left(has_handed_over=self._node.view.has_handed_over)
        self._reactor.stop()

    def _damaged(self, why: str) -> None:
        """End the process, because its store is damaged. The next one repairs it."""
        self._node.is_damaged = True
        end = partial(self._restarter.restart, f"The store is damaged: {why}.")
        self._reactor.callLater(RESTART_S, end)
        self._reactor.addSystemEventTrigger("after", "shutdown", end)
        self._reactor.stop()

    def _shut_down(self) -> Deferred[None]:
        self._is_stopping = True
        self._look_in(None)
        return Deferred.fromCoroutine(self._stop())

    async def _stop(self) -> None:
        await self._node.send_clients_away()
        # The requests of the other processes may need this member's data until they are finished.
        await self._node.finish_clients()
        until = self._reactor.seconds() + self._config.limits.shutdown_grace
        while self._receiver and self._receiver.is_busy and self._reactor.seconds() < until:
            await deferLater(self._reactor, LOOK_S)
        self._node.self_check.stop()  # It is no problem that they stop too.
        _report(supervisor_messages.Finished())
        await self._may_stop
        await self._node.stopService()
