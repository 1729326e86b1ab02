"""`python -m tests.mutants` checks that the simulator finds every mutant.

A mutant with a situation (`tests.mutants.registry.SITUATIONS`) has to go wrong in it. The others
run the seeds that are known to find them (`tests.mutants.seeds`), and then those from 1 on, until
one violates an invariant. With `--first` or `--seeds`, only the given seeds are run, for all.

The situations, and the seeds that have found a mutant, must pass without one. The exit status is 1
if they do not, if a mutant survives, or if a run does not end.
"""

import argparse
import os
import sys
from typing import Any

import dynamo.node
import sim.run
from sim.node_logs import silence_logs
from tests.mutants.hunt import SOUND, Hunt, Kill, hunt_all
from tests.mutants.patch import applied
from tests.mutants.registry import MUTANTS, PRESETS, SITUATIONS
from tests.mutants.seeds import KNOWN

SEEDS = 60
CPU_PER_SEED_S = 120
TEXT_CHARS = 110

LOADED = (dynamo.node, sim.run)
"""These import all modules of a node before any of them is patched."""


def main(arguments: list[str] | None = None) -> int:
    """Run the command, and return its exit status."""
    asked = _parser().parse_args(arguments)
    names = asked.only or sorted(MUTANTS)
    unknown = [name for name in names if name not in MUTANTS]
    if unknown:
        sys.exit(f"There is no mutant {unknown[0]!r}; --list names them.")
    if asked.list:
        for name in names:
            print(f"{name:32} {MUTANTS[name].breaks}")
        return 0
    silence_logs()
    how: dict[str, Any] = {"jobs": asked.jobs, "cpu_per_seed": asked.cpu}
    first, many = asked.first or 1, asked.seeds or SEEDS
    rest = tuple(range(first, first + many))
    is_usual = asked.first is None and asked.seeds is None
    hunts, kills = [], []
    for name in names:
        if is_usual and name in SITUATIONS:
            kills.append(_told(_play(name)))
        else:
            known = KNOWN[name] if is_usual else ()
            hunts.append(Hunt(name, tuple(dict.fromkeys((*known, *rest))), PRESETS.get(name)))
    kills += map(_told, hunt_all(hunts, **how))
    used = dict.fromkeys((kill.seed, PRESETS.get(kill.name)) for kill in kills if kill.seed)
    bad = _sound([Hunt(SOUND, (seed,), preset) for seed, preset in used], how)
    print(_table(kills))
    found = sum(kill.word == "caught" and kill.seed not in (bad - {0}) for kill in kills)
    print(f"{found} of {len(kills)} mutants were caught.")
    return 1 if bad or found < len(kills) else 0


def _play(name: str) -> Kill:
    """Play the situation of a mutant, without it and with it."""
    if not SITUATIONS[name]():
        return Kill(name, "failed", text="Its situation goes wrong without the mutant.")
    with applied(MUTANTS[name]):
        if SITUATIONS[name]():
            return Kill(name, "survived")
    return Kill(name, "caught", invariant="situation", text=MUTANTS[name].breaks)


def _told(kill: Kill) -> Kill:
    print(_line(kill), flush=True)
    return kill


def _parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(prog="python -m tests.mutants", description=__doc__)
    parser.add_argument("--only", action="append", metavar="NAME", help="this one (repeatable)")
    parser.add_argument("--seeds", type=int, metavar="MAX", help="number of seeds to run")
    parser.add_argument("--first", type=int, metavar="SEED", help="the first seed to run")
    parser.add_argument("--jobs", type=int, default=os.cpu_count() or 1, help="processes at once")
    parser.add_argument("--cpu", type=int, default=CPU_PER_SEED_S, help="CPU seconds for a seed")
    parser.add_argument("--list", action="store_true", help="list the mutants and exit")
    return parser


def _sound(seeds: list[Hunt], how: dict[str, Any]) -> set[int]:
    """Run the seeds without a mutant, and return those that fail. There should be none."""
    bad: set[int] = set()
    cpu = 0.0
    for kill in hunt_all(seeds, **how):
        cpu += kill.cpu
        if kill.word == "caught":
            bad.add(kill.seed)
            print(f"Without a mutant, seed {kill.seed}: {kill.invariant}: {kill.text}", flush=True)
        elif kill.word == "failed":
            print(f"Without a mutant, a run failed: {kill.text}", flush=True)
            bad.add(0)
    passed = len(seeds) - len(bad)
    print(
        f"Without a mutant, {passed} of {len(seeds)} seeds passed in {cpu:.0f} CPU s.", flush=True
    )
    return bad


def _line(kill: Kill) -> str:
    text = " ".join(kill.text.split())[:TEXT_CHARS]
    if kill.word == "caught":
        return f"{kill.name:32} seed {kill.seed or '-'}, {kill.invariant}: {text}"
    return f"{kill.name:32} {kill.word.upper()} {text}"


def _table(kills: list[Kill]) -> str:
    lines = ["", "| Mutant | Seed | Tried | Caught by | Expected | CPU s |"]
    lines.append("|---|---:|---:|---|---|---:|")
    for kill in sorted(kills, key=lambda kill: kill.name):
        expected = ", ".join(MUTANTS[kill.name].invariants)
        caught = kill.invariant if kill.word == "caught" else f"**{kill.word}**"
        of = f"{kill.seed or '-'} | {kill.tried}"
        lines.append(f"| {kill.name} | {of} | {caught} | {expected} | {kill.cpu:.0f} |")
    return "\n".join([*lines, ""])


if __name__ == "__main__":
    sys.exit(main())
