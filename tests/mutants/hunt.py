"""Runs seeds of the simulator with a mutant, each mutant in a process of its own."""

import multiprocessing
import resource
import time
from collections.abc import Callable, Iterable, Iterator
from contextlib import AbstractContextManager, nullcontext, suppress
from multiprocessing.connection import Connection, wait
from typing import Any, Literal

import attrs

from tests.mutants.first_violation import Found, stopping_at_the_first
from tests.mutants.patch import applied
from tests.mutants.registry import MUTANTS

SOUND = ""
"""Used in place of a mutant's name for the code without a mutant."""

Word = Literal["caught", "survived", "failed"]


@attrs.frozen
class Hunt:
    """A mutant, and the seeds to run until one of them violates an invariant."""

    name: str
    """The mutant's name, or `SOUND`."""
    seeds: tuple[int, ...]
    preset: str | None = None
    """The preset of a combined run, "" for all features, or None for `--replication`."""


@attrs.frozen
class Kill:
    """The result of a hunt."""

    name: str
    word: Word
    """"failed" means that a run did not end. It raised an error or took too long."""
    tried: int = 0
    """Number of seeds that were run."""
    seed: int = 0
    """The seed that violated an invariant, or 0."""
    invariant: str = ""
    """The first invariant that was violated."""
    text: str = ""
    """Description of the violation or of the error."""
    cpu: float = 0.0
    """CPU seconds of all runs."""


def hunt(what: Hunt) -> Kill:
    """Run the seeds one after the other in this process, until one violates an invariant."""
    from sim.combined import plan as combined_plan
    from sim.run import plan, run

    began = time.process_time()
    fault: AbstractContextManager[None] = nullcontext()
    if what.name != SOUND:
        fault = applied(MUTANTS[what.name])
    # Readers of feeds repair what they read, and could hide another fault.
    needs_readers = what.name == SOUND or "I21" in MUTANTS[what.name].invariants
    with fault:
        for tried, seed in enumerate(what.seeds, 1):
            with suppress(Found), stopping_at_the_first() as violations:
                drawn = plan(seed) if what.preset is None else combined_plan.draw(seed, what.preset)
                run(drawn if needs_readers else attrs.evolve(drawn, readers=()))
            if violations:
                cpu = time.process_time() - began
                return Kill(what.name, "caught", tried, seed, *violations[0], cpu)
    return Kill(what.name, "survived", len(what.seeds), cpu=time.process_time() - began)


def hunt_all(
    hunts: Iterable[Hunt], *, jobs: int, cpu_per_seed: int, do: Callable[[Hunt], Kill] = hunt
) -> Iterator[Kill]:
    """Run hunts in up to `jobs` processes, and yield their results in the order they end.

    A hunt is given up after `cpu_per_seed` CPU seconds for each of its seeds.
    """
    context = multiprocessing.get_context("fork")
    waiting = list(reversed(list(hunts)))
    running: dict[Connection, tuple[Any, Hunt]] = {}
    while waiting or running:
        while waiting and len(running) < jobs:
            what = waiting.pop()
            ours, theirs = context.Pipe(duplex=False)
            child = context.Process(
                target=_child, args=(theirs, what, cpu_per_seed, do), daemon=True
            )
            child.start()
            theirs.close()
            running[ours] = (child, what)
        for ready in wait(list(running)):
            assert isinstance(ready, Connection)
            child, what = running.pop(ready)
            try:
                kill = ready.recv()
            except EOFError:
                kill = Kill(what.name, "failed", text="The process took too long or was killed.")
            # A pool of threads that the parent had before the fork can keep the child from ending.
            child.kill()
            child.join()
            ready.close()
            yield kill


def _child(answer: Connection, what: Hunt, cpu_per_seed: int, do: Callable[[Hunt], Kill]) -> None:
    used = int(time.process_time())
    most = used + cpu_per_seed * len(what.seeds)
    resource.setrlimit(resource.RLIMIT_CPU, (most, most))
    try:
        kill = do(what)
    except Exception as error:
        kill = Kill(what.name, "failed", text=f"{type(error).__name__}: {error}")
    answer.send(kill)
    answer.close()
