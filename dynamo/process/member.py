"""Runs one member of a multi-process host under its supervisor."""

import os
import sys
from contextlib import suppress
from functools import partial
from typing import Any, cast

import attrs
from msgspec.structs import replace
from twisted.logger import globalLogBeginner

from dynamo import log as logging
from dynamo.config import Config
from dynamo.config.cores import choose_core_to_pin
from dynamo.config.validation import MEMORY_BYTES_MIN
from dynamo.errors import DynamoError
from dynamo.features.disks.folders import require_label
from dynamo.features.multicore import supervisor_messages
from dynamo.features.multicore.member import SupervisedMember
from dynamo.features.multicore.ports import with_free_port
from dynamo.features.multicore.supervisor_link import SupervisorLink
from dynamo.kernel.ring.layout.host_disks import HostDiskList
from dynamo.kernel.storage.directory.opening import request_integrity_check
from dynamo.process.real_node import (
    NODE_CLOCK,
    gc_freeze_startup_objects,
    make_real_node,
)
from dynamo.process.restart import RESTART_S, Restarter
from dynamo.process.signals import make_stop_idempotent
from dynamo.runtime import stalls
from dynamo.runtime.heap_cleaner import clean_heap_regularly
from dynamo.runtime.node_reactor import IRealReactor
from dynamo.runtime.process_limits import return_free_memory


def run() -> None:
    """Wait for the supervisor's start message, and run the member until it is stopped."""
    link = SupervisorLink()
    commands = list[Any]()
    while not commands:
        commands += link.feed(os.read(supervisor_messages.ORDERS, 65536) or sys.exit(1))
    start, *early_commands = commands
    if sys.platform == "linux":
        core = choose_core_to_pin(
            os.sched_getaffinity(0), start.host.config.node.processes, start.index
        )
        if core is not None and not start.disks:
            with suppress(OSError):  # A sandbox may forbid it, which only costs speed.
                os.sched_setaffinity(0, {core})
    log_pipe = logging.LogPipe(supervisor_messages.LOG, is_private=start.is_log_private)
    observer = logging.observer(log_pipe, "json", start.host.config.log.level)
    globalLogBeginner.beginLoggingTo([observer], redirectStandardIO=False)
    from twisted.internet import reactor as global_reactor

    reactor = cast(IRealReactor, global_reactor)
    member = _start_member(start, reactor, link)
    for command in early_commands:
        member.handle_command(command)
    reactor.run()


def _build_config(start: supervisor_messages.Start) -> Config:
    """Return this process's configuration. With a disk list, limits are split across the disks."""
    host_config = start.host.config
    if start.disks:
        process_count = len({0, *(disk.index for disk in start.disks)})
        memory_bytes = max(host_config.limits.memory_bytes, process_count * MEMORY_BYTES_MIN)
        limits = replace(host_config.limits, memory_bytes=memory_bytes)
        host_config = replace(
            host_config, node=replace(host_config.node, processes=process_count), limits=limits
        )
    config = with_free_port(host_config, start.index)
    if start.own_disk is None:
        return config
    return replace(config, node=replace(config.node, data_dir=start.own_disk.folder))


def _start_member(
    start: supervisor_messages.Start, reactor: IRealReactor, link: SupervisorLink
) -> SupervisedMember:
    try:
        # The cluster's secret may have changed since the supervisor has started.
        start = attrs.evolve(start, host=start.host.refresh())
    except DynamoError as error:
        link.refuse_start(str(error))
    config = _build_config(start)
    # No command is needed, because the supervisor restarts the process.
    restarter = Restarter((), NODE_CLOCK, partial(request_integrity_check, config.node.data_dir))

    def on_damage(reason: str) -> None:
        """Exit because the store is corrupt. The restarted process repairs it."""
        node.is_damaged = True
        restart = partial(restarter.restart, f"The store is damaged: {reason}.")
        reactor.callLater(RESTART_S, restart)
        reactor.addSystemEventTrigger("after", "shutdown", restart)
        reactor.stop()

    preparation = attrs.evolve(start.host, config=config)
    try:
        if start.own_disk is not None:
            require_label(start.own_disk.folder, start.own_disk.id)
        disks = HostDiskList(start.disks)
        node = make_real_node(config, reactor, on_damage, preparation=preparation, disks=disks)
    except DynamoError as error:
        link.refuse_start(str(error))
    member = SupervisedMember(node, start, reactor, link)
    node.on_left = lambda: reactor.callLater(0, member.leave)
    make_stop_idempotent(reactor, lambda: None)
    restarter.handle_fatal_signals()
    stalls.watch.start(NODE_CLOCK)
    member.start()
    gc_freeze_startup_objects()
    return_free_memory()
    clean_heap_regularly(reactor)
    return member
