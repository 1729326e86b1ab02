"""Runs collected tests against mutants, each in a forked process.

All limits count CPU time, so the load of the machine changes no result.
"""

import contextlib
import gc
import importlib
import multiprocessing
import os
import resource
import signal
import sys
import threading
import time
from collections import Counter, defaultdict
from collections.abc import Callable, Iterable, Iterator
from typing import NamedTuple

import pytest

from tests.mutants.generated.generate import Mutant

MEMORY_BYTES = 2 << 30
IDLE_PERIOD_S, IDLE_CPU_S = 30, 0.005
"""A test is deadlocked if it uses less CPU time in such a period. A starved one still gets more."""


class Trace(NamedTuple):
    """What a test does without mutations."""

    cpu_s: float
    lines: dict[str, set[int]]
    """The lines that it runs, by file."""

    imports: list[str]


class Runner:
    def __init__(self, session: pytest.Session, files: set[str]) -> None:
        """Run all tests without mutations, to learn which lines of `files` each one runs."""
        self._items = {item.nodeid: item for item in session.items}
        self._kills = defaultdict[object, Counter[str]](Counter)
        gc.freeze()  # Otherwise the first collection of each child would copy the whole heap.
        self._traces: dict[str, Trace] = dict(run_forked(self._trace_tests, files))
        if failed := next((test for test in self._items if test not in self._traces), None):
            pytest.exit(f"{failed} fails without mutations.", returncode=1)
        for trace in self._traces.values():
            for name in trace.imports:
                with contextlib.suppress(ImportError):
                    importlib.import_module(name)  # Otherwise each child would import it.
        gc.freeze()

    def find_catching_test(self, mutant: Mutant, among: list[str], likely: str = "") -> str | None:
        """Return the first test that fails with the mutant, or None if it survives.

        The order is `likely`, then the cheap tests and those that have caught similar mutants.
        """
        file = mutant.function.__code__.co_filename
        prefixes = tuple(name + separator for name in among for separator in ("/", "::", "["))
        in_function, in_statement = self._kills[mutant.function], self._kills[file, mutant.lines]
        costs = {
            test: trace.cpu_s / (0.1 + in_function[test] + 5 * in_statement[test])
            for test, trace in self._traces.items()
            if not trace.lines[file].isdisjoint(mutant.lines)
            and (test in among or test.startswith(prefixes))
        }
        test = self._find_failure(mutant, sorted(costs, key=lambda t: (t != likely, costs[t])))
        if test is not None:
            in_function[test] += 1
            in_statement[test] += 1
        return test

    def check_independence(self) -> None:
        """Fail if a test that has caught a mutant needs the tests before it."""
        catching = set[str]().union(*self._kills.values())
        tests = [test for test in reversed(self._items) if test in catching]
        if failed := self._find_failure(None, tests):
            reason = f"{failed} fails in another order, so it seems to catch any mutant."
            pytest.exit(reason, returncode=1)

    def _find_failure(self, mutant: Mutant | None, tests: list[str]) -> str | None:
        progress = list(run_forked(self._run_tests, mutant, tests)) if tests else [None]
        if not progress:
            pytest.exit(f"This mutant cannot be applied: {mutant.name}", returncode=1)
        return progress[-1]

    def _trace_tests(self, files: set[str]) -> Iterator[tuple[str, Trace]]:
        """Yield the trace of each test, until one fails."""

        def trace_line(frame, event, argument) -> Callable:
            lines[frame.f_code.co_filename].add(frame.f_lineno)
            return trace_line

        def trace_call(frame, event, argument) -> Callable | None:
            return trace_line if frame.f_code.co_filename in files else None

        for test, item in self._items.items():
            lines = defaultdict[str, set[int]](set)
            imported, began = len(sys.modules), time.process_time()
            threading.settrace(trace_call)
            sys.settrace(trace_call)
            _run_or_exit(item)
            sys.settrace(None)
            yield test, Trace(time.process_time() - began, lines, list(sys.modules)[imported:])

    def _run_tests(self, mutant: Mutant | None, tests: list[str]) -> Iterator[str | None]:
        """Yield each test before it runs, and None if all have passed."""
        if mutant is not None:
            mutant.apply()
            os.dup2(1, 2)  # Discards the tracebacks that Twisted logs for the mutant.
        resource.setrlimit(resource.RLIMIT_DATA, (MEMORY_BYTES, MEMORY_BYTES))
        for test in tests:
            yield test
            signal.setitimer(signal.ITIMER_PROF, 2 + 5 * self._traces[test].cpu_s)
            _run_or_exit(self._items[test])
        yield None


class _ExitOnFailure:
    """A plugin that ends the process at a failure. A report would take longer than the test."""

    @pytest.hookimpl(tryfirst=True)
    def pytest_runtest_makereport(self, call: pytest.CallInfo) -> None:
        if call.excinfo and not call.excinfo.errisinstance(pytest.skip.Exception):
            os._exit(1)


EXIT_ON_FAILURE = _ExitOnFailure()


def _run_or_exit(item: pytest.Item) -> None:
    item.ihook.pytest_runtest_protocol(item=item, nextitem=None)


def _exit_when_deadlocked() -> None:
    last_cpu_s = time.process_time()

    def check(signal_number, frame) -> None:
        nonlocal last_cpu_s
        if time.process_time() - last_cpu_s < IDLE_CPU_S:
            os._exit(1)
        last_cpu_s = time.process_time()

    signal.signal(signal.SIGALRM, check)
    signal.setitimer(signal.ITIMER_REAL, IDLE_PERIOD_S, IDLE_PERIOD_S)


def run_forked(generate: Callable[..., Iterable], *arguments) -> Iterator:
    """Yield what `generate` yields in a child process, until that ends."""
    reader, writer = multiprocessing.Pipe(duplex=False)

    def send() -> None:
        os.dup2(os.open(os.devnull, os.O_WRONLY), 1)
        _exit_when_deadlocked()
        for value in generate(*arguments):
            writer.send(value)
        os._exit(0)  # Threads that a test has left behind would delay the exit.

    child = multiprocessing.get_context("fork").Process(target=send)
    child.start()
    writer.close()
    try:
        with contextlib.suppress(EOFError):
            while True:
                yield reader.recv()
    finally:
        child.kill()
        child.join()
