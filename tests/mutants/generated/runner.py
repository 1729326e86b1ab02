"""A pytest plugin that collects the tests once, and forks for each mutant."""

from __future__ import annotations

import gc
import multiprocessing
import os
import resource
import signal
import sys
import time
from collections import Counter, defaultdict
from collections.abc import Callable, Iterable, Iterator

import pytest
from hypothesis import Phase, settings

from tests.mutants.generated.generate import Mutant

MEMORY_BYTES = 2 << 30
SILENCE_S = 300
"""The time after which a test counts as deadlocked. Endless loops are stopped by CPU time."""


class Runner:
    """Runs the tests that call each mutant's function, and lists the mutants that pass them."""

    def __init__(self, mutants: list[Mutant]) -> None:
        self.mutants = mutants
        self.survivors: list[Mutant] = []
        self._items: list[pytest.Item] = []
        self._cpu_s: list[float] = []
        self._is_mutated = False

    def pytest_sessionstart(self) -> None:
        settings.register_profile(
            "no shrinking", settings(), phases=[Phase.explicit, Phase.generate]
        )
        settings.load_profile("no shrinking")

    @pytest.hookimpl(tryfirst=True)
    def pytest_runtest_makereport(self, call: pytest.CallInfo) -> None:
        if (
            self._is_mutated
            and call.excinfo
            and not call.excinfo.errisinstance(pytest.skip.Exception)
        ):
            os._exit(1)  # A report would take longer than the test.

    def pytest_runtestloop(self, session: pytest.Session) -> bool:
        self._items = session.items
        gc.freeze()  # Otherwise the first collection of each child would copy the whole heap.
        callers = defaultdict[str, list[int]](list)
        for index, (cpu_s, called) in enumerate(run_forked(self._trace_tests)):
            self._cpu_s.append(cpu_s)
            for name in called:
                callers[name].append(index)
        if session.testsfailed or not self._items or len(self._cpu_s) < len(self._items):
            pytest.exit("The tests do not pass without mutations.")
        used = sorted(set[int]().union(*callers.values()), reverse=True)
        if None not in list(run_forked(self._test_mutant, None, used)):
            pytest.exit("The tests fail in another order, so they would seem to catch any mutant.")
        kills = defaultdict[str, Counter[int]](Counter)
        for mutant in self.mutants:
            name = mutant.function.__code__.co_qualname
            tests = sorted(callers[name], key=lambda i: self._cpu_s[i] / (0.1 + kills[name][i]))
            progress = list(run_forked(self._test_mutant, mutant, tests))
            if not progress:
                pytest.exit(f"This mutant of {name} cannot be applied: {mutant.change}")
            if progress[-1] is None:
                self.survivors.append(mutant)
            else:
                kills[name][progress[-1]] += 1
        return True

    def _trace_tests(self) -> Iterator[tuple[float, set[str]]]:
        """Yield each test's CPU time and the module's functions that it calls, until one fails."""
        path = self.mutants[0].function.__code__.co_filename
        called = set[str]()

        def trace(frame, event, argument) -> None:
            if frame.f_code.co_filename == path:
                called.add(frame.f_code.co_qualname)

        for item in self._items:
            called.clear()
            began = time.process_time()
            sys.settrace(trace)
            item.ihook.pytest_runtest_protocol(item=item, nextitem=None)
            if item.session.testsfailed:
                print(f"{item.nodeid} fails.", file=sys.stderr)
                return
            yield time.process_time() - began, called

    def _test_mutant(self, mutant: Mutant | None, tests: list[int]) -> Iterator[int | None]:
        """Yield each test's index before it runs, and None if all have passed."""
        if mutant is not None:
            mutant.apply()
            os.dup2(1, 2)  # Discards the tracebacks that Twisted logs for the mutant.
        self._is_mutated = True
        resource.setrlimit(resource.RLIMIT_DATA, (MEMORY_BYTES, MEMORY_BYTES))
        for index in tests:
            yield index
            signal.setitimer(signal.ITIMER_PROF, 2 + 5 * self._cpu_s[index])
            item = self._items[index]
            item.ihook.pytest_runtest_protocol(item=item, nextitem=None)
        yield None


def run_forked(generate: Callable[..., Iterable], *arguments) -> Iterator:
    """Yield what `generate` yields in a child process, until that ends or hangs."""
    reader, writer = multiprocessing.Pipe(duplex=False)

    def send() -> None:
        os.dup2(os.open(os.devnull, os.O_WRONLY), 1)
        for value in generate(*arguments):
            writer.send(value)

    child = multiprocessing.get_context("fork").Process(target=send)
    child.start()
    writer.close()
    try:
        while reader.poll(SILENCE_S):
            yield reader.recv()
    except EOFError:
        pass
    finally:
        child.kill()
        child.join()
