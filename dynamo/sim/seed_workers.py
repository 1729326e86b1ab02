"""Runs seeds in several child processes.

The parent sends each child one seed at a time. So it knows the seed if a child crashes or hangs.
"""

from __future__ import annotations

import gc
import multiprocessing
import signal
import time
import traceback
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from multiprocessing import resource_tracker
from multiprocessing.connection import Connection, wait
from typing import Any

import attrs

SEED_S = 300.0
"""If a run takes longer than this in real time, it counts as hanging."""

_BEGUN = "begun"
_spawn = multiprocessing.get_context("spawn")


@attrs.frozen
class Crash:
    """A failure of the simulator itself."""

    seed: int
    text: str


Work = Callable[[int], Any]
"""The function that a child calls for each seed. It must be at the top of a module, because the
child imports it."""


@attrs.define(eq=False)
class _Child:
    process: Any
    pipe: Connection
    seed: int = 0
    since: float = float("inf")
    """Time when the child began with its seed, in real time."""


def over_seeds(
    seeds: Iterable[int],
    jobs: int,
    work: Work,
    begin: Callable[[], object],
    *,
    limit: float = SEED_S,
) -> Iterator[Any]:
    """Yield the result of `work(seed)` or a `Crash` for each seed, as soon as there is one.

    `jobs` is the number of processes. Each child calls `begin()` before its first seed. `limit` is
    the longest time in seconds for one seed.
    """
    left = iter(seeds)
    children: list[_Child] = []
    try:
        for _ in range(jobs):
            children += _hire(work, begin, left)
        while children:
            wait([child.pipe for child in children], timeout=1.0)
            for child in list(children):
                result = _heard(child, limit)
                if result is None:
                    continue
                yield result
                if not child.process.is_alive() or child.pipe.closed:
                    children.remove(child)
                    children += _hire(work, begin, left)
                elif (seed := next(left, None)) is not None:
                    _give(child, seed)
                else:
                    children.remove(child)
                    child.pipe.close()
                    child.process.join()
    finally:
        for child in children:
            child.process.kill()
            child.process.join()


def _hire(work: Work, begin: Callable[[], object], left: Iterator[int]) -> list[_Child]:
    """Start a child with its first seed. Return it in a list, or an empty list if no seed is
    left."""
    seed = next(left, None)
    if seed is None:
        return []
    here, there = _spawn.Pipe()
    process = _spawn.Process(target=_live, args=(there, work, begin), daemon=True)
    with _interrupts_held_back():
        process.start()
    there.close()
    child = _Child(process, here)
    _give(child, seed)
    return [child]


@contextmanager
def _interrupts_held_back() -> Iterator[None]:
    """Let Ctrl-C wait until the end of the `with` block.

    Ctrl-C reaches all processes of the group. A child that begins in the block holds it back as
    well, until the child can ignore it. Otherwise a child that still imports its modules would
    print a traceback.
    """
    resource_tracker.ensure_running()  # The start of this process would let Ctrl-C through again.
    before = signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGINT})
    try:
        yield
    finally:
        signal.pthread_sigmask(signal.SIG_SETMASK, before)


def _give(child: _Child, seed: int) -> None:
    child.seed, child.since = seed, float("inf")
    child.pipe.send(seed)


def _heard(child: _Child, limit: float) -> Any:
    """Return the child's result or a `Crash`, or None if the child is still busy."""
    try:
        if child.pipe.poll():
            result = child.pipe.recv()
            if result != _BEGUN:
                return result
            child.since = time.perf_counter()
    except (EOFError, OSError):
        child.process.join()
        child.pipe.close()
        return Crash(child.seed, f"its process ended with status {child.process.exitcode}")
    if time.perf_counter() - child.since > limit:
        child.process.kill()
        child.process.join()
        child.pipe.close()
        return Crash(child.seed, f"no end after {limit:g} real seconds")
    return None


def _live(pipe: Connection, work: Work, begin: Callable[[], object]) -> None:
    # The parent stops its children itself.
    signal.signal(signal.SIGINT, signal.SIG_IGN)
    begin()
    gc.freeze()  # Each run collects garbage twice, and need not look at the modules for that.
    while True:
        try:
            seed = pipe.recv()
        except EOFError:
            return
        pipe.send(_BEGUN)
        try:
            result = work(seed)
        except Exception:
            result = Crash(seed, traceback.format_exc())
        pipe.send(result)
