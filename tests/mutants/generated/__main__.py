"""Mutate the safety rules, and fail if a mutant passes their tests without a recorded reason."""

from __future__ import annotations

import argparse
import json
import sys
import tomllib
from collections import Counter
from concurrent.futures import ProcessPoolExecutor
from multiprocessing import get_context
from pathlib import Path
from tempfile import TemporaryDirectory

import pytest

from tests.mutants.generated.generate import Mutant, generate_mutants
from tests.mutants.generated.runner import Runner

CAUGHT = Path("build/mutations")
"""For each module, the mutants that the last run has caught."""


def name_of(mutant: Mutant) -> str:
    return f"{mutant.function.__qualname__}: {mutant.change}"


def check_module(module: str, entry: dict, only_survivors: bool) -> Counter[str]:
    """Test a module's mutants, print the findings, and return their counts."""
    mutants = list(generate_mutants(module))
    if functions := entry.get("functions"):
        mutants = [mutant for mutant in mutants if mutant.function.__name__ in functions]
        if missing := set(functions).difference(mutant.function.__name__ for mutant in mutants):
            raise SystemExit(f"{module} has no function {min(missing)}.")
    saved = CAUGHT / f"{module}.json"
    caught = set(json.loads(saved.read_text()) if only_survivors and saved.exists() else ())
    runner = Runner([mutant for mutant in mutants if name_of(mutant) not in caught])
    with TemporaryDirectory() as scratch:
        options = ["-qq", "-s", "--assert=plain", "-m", "not long", f"--basetemp={scratch}"]
        if runner.mutants and pytest.main([*options, *entry["tests"]], [runner]):
            raise SystemExit(f"The mutants of {module} could not be tested.")
    survivors = list(map(name_of, runner.survivors))
    saved.write_text(json.dumps(sorted({*map(name_of, mutants)}.difference(survivors))))
    equivalent = [name for names in entry.get("equivalent", {}).values() for name in names]
    findings = {
        "unexplained": [name for name in survivors if name not in equivalent],
        "stale": [name for name in equivalent if name not in survivors],
    }
    counts = Counter({kind: len(names) for kind, names in findings.items()})
    counts.update(mutants=len(mutants), caught=len(mutants) - len(survivors))
    print(f"{module}: {summarize(counts)}")
    for kind, names in findings.items():
        for name in names:
            print(f"  {kind}: {name}")
    return counts


def summarize(counts: Counter[str]) -> str:
    equivalent = counts["mutants"] - counts["caught"] - counts["unexplained"]
    return (
        f"{counts['caught']} of {counts['mutants']} mutants caught "
        f"({counts['caught'] / max(counts['mutants'], 1):.1%}), {equivalent} equivalent, "
        f"{counts['unexplained']} unexplained"
    )


def main() -> int:
    parser = argparse.ArgumentParser(prog="make mutations", description=__doc__)
    parser.add_argument("names", nargs="*", help="areas or modules, such as quorums or survey")
    parser.add_argument("--survivors", action="store_true", help="skip those caught last time")
    options = parser.parse_args()
    modules = {}
    unknown = set(options.names)
    for area in sorted(Path(__file__).parent.glob("*.toml")):
        for module, entry in tomllib.loads(area.read_text()).items():
            names = {area.stem, module.rpartition(".")[2]}
            unknown -= names
            if not options.names or names.intersection(options.names):
                modules[module] = entry
    if unknown:
        parser.error(f"{min(unknown)} is no area or module in tests/mutants/generated/*.toml")
    CAUGHT.mkdir(parents=True, exist_ok=True)
    total = Counter[str]()
    for module, entry in modules.items():
        # pytest can run only once in a process.
        with ProcessPoolExecutor(1, get_context("fork")) as process:
            total += process.submit(check_module, module, entry, options.survivors).result()
    print(f"Total: {summarize(total)}")
    return bool(total["unexplained"] or total["stale"])


if __name__ == "__main__":
    sys.exit(main())
