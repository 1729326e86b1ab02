"""Runs seeds in worker processes, one at a time, so a crash or hang is attributed to its seed."""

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

SEED_TIMEOUT_S = 900.0
"""Wall-clock timeout per seed. It detects a hang, even if a seed gets little of a busy CPU."""

_STARTED = "begun"
_spawn = multiprocessing.get_context("spawn")


@attrs.frozen
class SimulatorCrash:
    """A failure of the simulator itself."""

    seed: int
    message: str


SeedFunction = Callable[[int], Any]
"""The function that workers call for each seed. It must be importable, so module-level."""


@attrs.define(eq=False)
class _Worker:
    process: Any
    pipe: Connection
    seed: int = 0
    started_at: float = float("inf")
    """Real time at which the worker started its current seed."""


def map_seeds(
    seeds: Iterable[int],
    jobs: int,
    run_seed: SeedFunction,
    initializer: Callable[[], object],
    *,
    timeout_s: float = SEED_TIMEOUT_S,
) -> Iterator[Any]:
    """Run `run_seed(seed)` in `jobs` processes, and yield each result or `SimulatorCrash` as it
    completes.

    Each worker calls `initializer()` first. `timeout_s` applies to each seed.
    """
    remaining_seeds = iter(seeds)
    workers: list[_Worker] = []
    try:
        for _ in range(jobs):
            workers += start_worker(run_seed, initializer, remaining_seeds)
        while workers:
            wait([worker.pipe for worker in workers], timeout=1.0)
            for worker in list(workers):
                result = _poll_result(worker, timeout_s)
                if result is None:
                    continue
                yield result
                if not worker.process.is_alive() or worker.pipe.closed:
                    workers.remove(worker)
                    workers += start_worker(run_seed, initializer, remaining_seeds)
                elif (seed := next(remaining_seeds, None)) is not None:
                    _assign_seed(worker, seed)
                else:
                    workers.remove(worker)
                    worker.pipe.close()
                    worker.process.join()
    finally:
        for worker in workers:
            worker.process.kill()
            worker.process.join()


def start_worker(
    run_seed: SeedFunction, initializer: Callable[[], object], remaining_seeds: Iterator[int]
) -> list[_Worker]:
    """Start a worker on the next seed. Return it in a list, which is empty if no seed is left."""
    seed = next(remaining_seeds, None)
    if seed is None:
        return []
    parent_pipe, worker_pipe = _spawn.Pipe()
    process = _spawn.Process(
        target=_worker_main, args=(worker_pipe, run_seed, initializer), daemon=True
    )
    with _blocking_interrupts():
        process.start()
    worker_pipe.close()
    worker = _Worker(process, parent_pipe)
    _assign_seed(worker, seed)
    return [worker]


@contextmanager
def _blocking_interrupts() -> Iterator[None]:
    """Block SIGINT for the duration of the context.

    Workers inherit the signal mask, so Ctrl-C during their imports prints no traceback.
    """
    resource_tracker.ensure_running()  # Starting the tracker later would unblock SIGINT.
    previous_mask = signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGINT})
    try:
        yield
    finally:
        signal.pthread_sigmask(signal.SIG_SETMASK, previous_mask)


def _assign_seed(worker: _Worker, seed: int) -> None:
    worker.seed = seed
    worker.started_at = float("inf")
    worker.pipe.send(seed)


def _poll_result(worker: _Worker, timeout_s: float) -> Any:
    """Return the worker's result or a `SimulatorCrash`, or None if the worker is still busy."""
    try:
        if worker.pipe.poll():
            result = worker.pipe.recv()
            if result != _STARTED:
                return result
            worker.started_at = time.perf_counter()
    except EOFError, OSError:
        worker.process.join()
        worker.pipe.close()
        return SimulatorCrash(
            worker.seed, f"its process ended with status {worker.process.exitcode}"
        )
    if time.perf_counter() - worker.started_at > timeout_s:
        worker.process.kill()
        worker.process.join()
        worker.pipe.close()
        return SimulatorCrash(worker.seed, f"timed out after {timeout_s:g} real seconds")
    return None


def _worker_main(
    pipe: Connection, run_seed: SeedFunction, initializer: Callable[[], object]
) -> None:
    # The parent stops its children itself.
    signal.signal(signal.SIGINT, signal.SIG_IGN)
    initializer()
    gc.freeze()  # Exclude module objects from the two collections in each run.
    while True:
        try:
            seed = pipe.recv()
        except EOFError:
            return
        pipe.send(_STARTED)
        try:
            result = run_seed(seed)
        except Exception:
            result = SimulatorCrash(seed, traceback.format_exc())
        pipe.send(result)
