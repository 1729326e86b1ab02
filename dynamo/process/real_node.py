"""Builds a production node, with the real clocks, randomness and disk that tests replace."""

import gc
import os
import random
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial
from typing import TYPE_CHECKING, Any, cast

from twisted.internet.base import DelayedCall
from twisted.internet.interfaces import IReactorThreads, IReactorTime
from twisted.internet.threads import deferToThreadPool

from dynamo.config import Config
from dynamo.runtime.node_reactor import IRealReactor
from dynamo.runtime.worker_threads import Executor

if TYPE_CHECKING:
    from dynamo.node import Node

NODE_CLOCK: Callable[[], float] = time.monotonic
"""The node's monotonic clock. On Linux it includes suspended time, unlike `time.monotonic`, so the
node can detect that it was paused."""
if sys.platform == "linux":
    NODE_CLOCK = partial(time.clock_gettime, time.CLOCK_BOOTTIME)


def make_real_node(
    config: Config,
    reactor: IRealReactor,
    on_damage: Callable[[str], object],
    **host_options: Any,
) -> Node:
    """Return a node that has not been started. `host_options` has further arguments of `makeNode`.

    `on_damage` is called in the reactor's thread, with the reason, if the store turns out damaged.
    """
    from dynamo.node import makeNode, open_data_directory
    from dynamo.runtime.process_limits import fit_file_limit_to_reactor, tune_malloc

    tune_malloc()
    use_monotonic_time(reactor, NODE_CLOCK)
    report_damage = partial(reactor.callFromThread, on_damage)
    return makeNode(
        config,
        reactor=reactor,
        rng=random.Random(int.from_bytes(os.urandom(32), "big")),
        wall_clock=time.time,
        open_disk=partial(
            open_data_directory, config, reactor, report_damage, host_options.get("preparation")
        ),
        aside=thread_pool_executor(reactor),
        open_files=fit_file_limit_to_reactor(reactor),
        **host_options,
    )


def use_monotonic_time(
    reactor: IReactorTime, seconds: Callable[[], float] = time.monotonic
) -> None:
    """Make `reactor` and its timers use a monotonic clock.

    Twisted uses the wall clock. If somebody sets that back by an hour, every timer fires an hour
    late.
    """
    # The function is replaced on the reactor itself because twistd has already created the reactor.
    offset_s = seconds() - reactor.seconds()
    reactor.seconds = seconds  # type: ignore[method-assign]
    for call in cast("list[DelayedCall]", reactor.getDelayedCalls()):
        # All times move by the same amount, so the reactor's heap of timers stays in order.
        call.time += offset_s
        call.seconds = seconds


def thread_pool_executor(reactor: IReactorThreads) -> Executor:
    """Return a function that runs a long computation in the reactor's thread pool."""
    return partial(deferToThreadPool, reactor, reactor.getThreadPool())


@contextmanager
def exempting_from_gc() -> Iterator[None]:
    """Never scan the objects that exist at the end of this block, which is meant for imports.

    Scanning the node's modules would take a tenth of its start, and free only a few megabytes.
    """
    gc.disable()
    try:
        yield
        gc.freeze()
    finally:
        gc.set_threshold(20_000, 20, 50)  # Opening a store also creates mostly long-lived objects.
        gc.enable()


def gc_freeze_startup_objects() -> None:
    """Exempt long-lived startup objects from garbage collection, and move them to huge pages."""
    from dynamo.runtime.process_limits import use_huge_pages

    gc.collect()
    gc.freeze()
    use_huge_pages()
    # Werkzeug leaves a reference cycle per request, which is cheapest to collect while still in the
    # CPU cache. `heap_cleaner` scans the survivors, and a full collection may follow five scans.
    gc.set_threshold(2_000, 200, 4)
