"""Mutate the safety rules, and fail if a mutant of a gated rule survives without a reason."""

import argparse
import json
import os
import random
import sys
from collections import Counter
from pathlib import Path
from tempfile import TemporaryDirectory

import pytest
from hypothesis import Phase, settings

from tests.mutants.generated.catalog import Entry, find_stale_parts, read_areas
from tests.mutants.generated.generate import Mutant, generate_mutants
from tests.mutants.generated.runner import EXIT_ON_FAILURE, Runner

CAUGHT = Path("build/mutations")
"""For each module, the test that has last caught each mutant. The next run tries it first."""

SAMPLE = 10
"""The number of mutants outside the gate that are tested in each module."""


class MutationRun:
    """A pytest plugin that tests the mutants of some modules, and prints the survivors."""

    def __init__(self, entries: dict[str, Entry], options: argparse.Namespace) -> None:
        self.total = Counter[str]()
        self._entries = entries
        self._options = options
        self._mutants = {module: self._select(module, entry) for module, entry in entries.items()}

    def pytest_sessionstart(self) -> None:
        phases = [Phase.explicit, Phase.generate]
        settings.register_profile("no shrinking", settings(), phases=phases)
        settings.load_profile("no shrinking")

    def pytest_runtestloop(self, session: pytest.Session) -> bool:
        if session.testsfailed:
            pytest.exit("The tests cannot be collected.", returncode=1)
        runner = Runner(session, {sys.modules[module].__file__ for module in self._entries})
        for module, entry in self._entries.items():
            self._test_module(runner, module, entry)
        runner.check_independence()
        return True

    def _select(self, module: str, entry: Entry) -> list[Mutant]:
        """Return all mutants in the gate and a sample of the others, without the equivalent."""
        mutants = {
            mutant.name: mutant
            for mutant in generate_mutants(module)
            if not entry.functions or mutant.function.__name__ in entry.functions
        }
        for name in entry.list_equivalents():
            if mutants.pop(name, None) is None:
                print(f"{module} has no such mutant. Remove it from the equivalent ones: {name}")
        gated = [mutant for mutant in mutants.values() if is_gated(mutant, entry)]
        others = [mutant for mutant in mutants.values() if not is_gated(mutant, entry)]
        if self._options.gate:
            return gated
        if not self._options.all and len(others) > SAMPLE:
            others = random.Random(f"{self._options.seed} {module}").sample(others, SAMPLE)
        return gated + others

    def _test_module(self, runner: Runner, module: str, entry: Entry) -> None:
        began = measure_cpu_s()
        saved = CAUGHT / f"{module}.json"
        caught_by = json.loads(saved.read_text()) if saved.exists() else {}
        counts, findings = Counter[str](), []
        for mutant in self._mutants[module]:
            test = caught_by.pop(mutant.name, None)
            if not (test and self._options.survivors):
                test = runner.find_catching_test(mutant, entry.tests, likely=test)
            if test:
                caught_by[mutant.name] = test
                counts["caught"] += 1
            else:
                kind = "unexplained" if is_gated(mutant, entry) else "reported"
                counts[kind] += 1
                findings.append(f"  {kind}: {mutant.name}")
        saved.write_text(json.dumps(caught_by, indent=1))
        summary = f"{module}: {summarize(counts, measure_cpu_s() - began)}"
        print(summary, *findings, sep="\n", flush=True)
        self.total += counts


def is_gated(mutant: Mutant, entry: Entry) -> bool:
    return entry.gate and mutant.function.__name__ not in entry.reported


def measure_cpu_s() -> float:
    times = os.times()
    return times.user + times.system + times.children_user + times.children_system


def summarize(counts: Counter[str], cpu_s: float) -> str:
    return (
        f"{counts['caught']} of {counts.total()} mutants caught, {counts['unexplained']} "
        f"unexplained in the gate, {counts['reported']} reported, {cpu_s:.0f} s of CPU time"
    )


def parse_arguments() -> tuple[dict[str, Entry], argparse.Namespace]:
    parser = argparse.ArgumentParser(prog="make mutations", description=__doc__)
    parser.add_argument("names", nargs="*", help="areas or modules, such as locks or last_copies")
    scope = parser.add_mutually_exclusive_group()
    scope.add_argument("--gate", action="store_true", help="test nothing outside the gate")
    scope.add_argument("--all", action="store_true", help="test all mutants outside the gate too")
    parser.add_argument("--seed", type=int, default=1, help="selects the sample outside the gate")
    parser.add_argument("--survivors", action="store_true", help="skip those caught last time")
    options = parser.parse_args()
    entries = {}
    unknown = set(options.names)
    for area, modules in read_areas().items():
        for module, entry in modules.items():
            names = {area, module, module.rpartition(".")[2]}
            unknown -= names
            is_named = not options.names or names.intersection(options.names)
            if is_named and (entry.gate or not options.gate):
                entries[module] = entry
    if unknown:
        parser.error(f"{min(unknown)} is no area or module in tests/mutants/generated/*.toml")
    if not entries:
        parser.error("None of these modules is in the gate. Leave out --gate.")
    return entries, options


def main() -> int:
    entries, options = parse_arguments()
    if stale := [text for item in entries.items() for text in find_stale_parts(*item)]:
        print(*stale, "Update tests/mutants/generated/*.toml.", sep="\n")
        return 1
    CAUGHT.mkdir(parents=True, exist_ok=True)
    run = MutationRun(entries, options)
    tests = sorted({test for entry in entries.values() for test in entry.tests})
    arguments = ["-qq", "-s", "--assert=plain", "-m", "not long", "--test-timeout=0", *tests]
    with TemporaryDirectory() as scratch:
        if pytest.main([f"--basetemp={scratch}", *arguments], [run, EXIT_ON_FAILURE]):
            return 1
    print(f"Total: {summarize(run.total, measure_cpu_s())}")
    return 1 if run.total["unexplained"] else 0


if __name__ == "__main__":
    sys.exit(main())
