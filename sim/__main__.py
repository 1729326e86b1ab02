"""Run simulations, trace a single seed, or minimize a failing one."""

import argparse
import os
import sys
import time
from collections.abc import Callable, Sequence
from functools import partial
from pathlib import Path
from typing import NamedTuple, NoReturn

from sim import run as running
from sim.combined import plan as combined_plan
from sim.node_logs import silence_logs
from sim.report import SeedBatchReport, SeedProgressPrinter, format_failure, format_summary
from sim.seed_workers import SimulatorCrash, map_seeds
from sim.shrink import PlanShrinker, format_plan, plan_from_json, plan_to_json
from sim.world.plan import Plan

SHRINK_RUNS = 300
SHRINK_SECONDS = 600.0
INTERRUPTED = 130


class Preset(NamedTuple):
    description: str
    draw_plan: Callable[[int], Plan]


def _combined_preset(name: str, description: str) -> Preset:
    return Preset(description, partial(combined_plan.draw, preset=name))


PRESETS = {
    "": _combined_preset("", "a random subset of all faults, commands and features"),
    "--operator": _combined_preset("operator", "operator commands on failing disks"),
    "--identity": _combined_preset("identity", "replaced, cloned and restored nodes"),
    "--rebuild": _combined_preset("rebuild", "evictions and returns"),
    "--undelete": _combined_preset("undelete", "deleted buckets"),
    "--diagnosis": _combined_preset("diagnosis", "lasting faults, and check their diagnosis"),
    "--replication": Preset("concurrent clients, and check every commit", running.plan),
    "--retries": Preset("frequent client retries", running.plan_with_retries),
    "--ssds": Preset("the loss of the disk with a host's databases", running.plan_with_ssds),
    "--codes": Preset("erasure coding under concurrent clients", running.plan_with_erasure_coding),
}
"""The presets, by their flags."""


class _Parser(argparse.ArgumentParser):
    def error(self, message: str) -> NoReturn:
        self.exit(2, f"{self.prog}: {message} (--help lists all options)\n")


def main(arguments: Sequence[str]) -> int:
    parser = _build_parser()
    options = parser.parse_args(arguments)
    selectors = [options.seeds, options.seed, options.plan, options.shrink or None]
    if options.shrink is True and options.seed is None and options.plan is None:
        parser.error("--shrink needs a seed: --shrink N")
    if type(options.shrink) is int:
        options.seed = options.shrink
    if all(selector is None for selector in selectors):
        parser.error("give --seeds COUNT, --seed N or --plan FILE")
    if options.seeds is not None and (options.seed is not None or options.plan is not None):
        parser.error("--seeds runs many, so it cannot be used with --seed, --shrink or --plan")
    if options.seeds is not None:
        return _run_batch(
            range(options.start, options.start + options.seeds), options.jobs, options.flag
        )
    silence_logs()
    draw_plan = PRESETS[options.flag].draw_plan
    plan = _load_plan(parser, options.plan) if options.plan is not None else draw_plan(options.seed)
    if options.plan is not None and not options.flag and not plan.operator_buckets:
        options.flag = "--replication"
    if options.shrink:
        return _shrink_plan(plan, options.out or f"seed-{plan.seed}.json", options.runs)
    return _run_plan(plan, traced=options.trace, flag=options.flag)


def _build_parser() -> _Parser:
    parser = _Parser("python -m sim", description=__doc__)
    parser.add_argument(
        "--seeds", type=_parse_positive, metavar="COUNT", help="number of seeds to run"
    )
    parser.add_argument("--start", type=int, default=1, metavar="FIRST", help="the first seed")
    parser.add_argument(
        "--jobs", type=_parse_positive, default=os.cpu_count() or 1, help="processes: %(default)s"
    )
    parser.add_argument("--seed", type=int, metavar="N", help="run one seed")
    presets = parser.add_mutually_exclusive_group()
    for flag in filter(None, PRESETS):
        presets.add_argument(
            flag,
            dest="flag",
            action="store_const",
            const=flag,
            default="",
            help=f"simulate {PRESETS[flag].description}",
        )
    parser.add_argument("--trace", action="store_true", help="print every simulated event")
    parser.add_argument("--plan", metavar="FILE", help="run a plan that --shrink has saved")
    parser.add_argument(
        "--shrink", nargs="?", type=int, const=True, metavar="N", help="minimize a failing seed"
    )
    parser.add_argument("--out", metavar="FILE", help="output of --shrink (default: seed-N.json)")
    parser.add_argument(
        "--runs",
        type=_parse_positive,
        default=SHRINK_RUNS,
        help="run limit for --shrink: %(default)s",
    )
    return parser


def _parse_positive(text: str) -> int:
    number = int(text) if text.isascii() and text.isdigit() else 0
    if number < 1:
        raise argparse.ArgumentTypeError(f"{text!r} is not a whole number of 1 or more")
    return number


def _load_plan(parser: _Parser, path: str) -> Plan:
    try:
        return plan_from_json(Path(path).read_bytes())
    except OSError as error:
        parser.error(f"{path} cannot be read: {error.strerror}")
    except ValueError as error:
        parser.error(f"{path} is not a plan: {error}")


def _run_batch(seeds: Sequence[int], jobs: int, flag: str) -> int:
    report = SeedBatchReport(flag)
    started_at = time.perf_counter()
    run_seed = partial(running.run_drawn_plan, PRESETS[flag].draw_plan)
    progress_bar = SeedProgressPrinter(len(seeds))
    interrupted = False
    try:
        for outcome in map_seeds(seeds, min(jobs, len(seeds)), run_seed, silence_logs):
            report.add(outcome)
            failed = isinstance(outcome, SimulatorCrash) or bool(outcome.tally.violations)
            progress_bar.advance(outcome.seed, failed=failed)
    except KeyboardInterrupt:
        interrupted = True
    progress_bar.close()
    for line in report.format_lines(time.perf_counter() - started_at):
        print(line)
    if interrupted:
        print(f"interrupted after {report.seeds} of {len(seeds)} seeds")
        return INTERRUPTED
    return 1 if report.has_failures or report.has_coverage_gaps else 0


def _run_plan(plan: Plan, *, traced: bool, flag: str) -> int:
    outcome = running.run(plan, traced=traced, write=print if traced else None)
    if traced:
        if outcome.tally.violations:
            for line in format_failure(outcome.seed, tuple(outcome.tally.violations), flag):
                print(line)
        print(f"trace sha256:{outcome.digest}")
    else:
        for line in format_summary(outcome, flag):
            print(line)
    return 1 if outcome.tally.violations else 0


def _shrink_plan(plan: Plan, output_path: str, runs_max: int) -> int:
    violations = running.run(plan).tally.violations
    if not violations:
        print(f"seed {plan.seed} violates no invariant, so there is nothing to shrink")
        return 0
    invariant = violations[0].invariant
    print(f"seed {plan.seed} violates {invariant}: {violations[0].message}")
    deadline = time.perf_counter() + SHRINK_SECONDS
    shrinker = PlanShrinker(
        lambda plan: _violates_invariant(plan, invariant),
        runs_max=runs_max,
        is_expired=lambda: time.perf_counter() > deadline,
        on_progress=lambda plan: print(
            f"  {len(plan.faults)} faults, {len(plan.operations)} operations", file=sys.stderr
        ),
    )
    try:
        minimal_plan = shrinker.shrink(plan)
    except KeyboardInterrupt:
        minimal_plan = shrinker.smallest_plan or plan
    Path(output_path).write_bytes(plan_to_json(minimal_plan))
    for line in format_plan(minimal_plan):
        print(line)
    for violation in running.run(minimal_plan).tally.violations:
        print(f"{violation.invariant} at {violation.at:.3f} s: {violation.message}")
    print(f"saved after {shrinker.runs} runs: python -m sim --plan {output_path} --trace")
    return 1


def _violates_invariant(plan: Plan, invariant: str) -> bool:
    violations = running.run(plan).tally.violations
    return any(violation.invariant == invariant for violation in violations)


def run_command(arguments: Sequence[str]) -> NoReturn:
    try:
        sys.exit(main(arguments))
    except KeyboardInterrupt:
        sys.exit(INTERRUPTED)
    except BrokenPipeError:
        os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())
        sys.exit(1)


if __name__ == "__main__":
    run_command(sys.argv[1:])
