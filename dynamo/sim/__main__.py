"""Run simulations, trace a single seed, or minimize a failing one."""

from __future__ import annotations

import argparse
import os
import sys
import time
from collections.abc import Sequence
from pathlib import Path
from typing import NoReturn

from dynamo.sim import run as running
from dynamo.sim.node_logs import silence_logs
from dynamo.sim.operator import plan as operator_plan
from dynamo.sim.report import SeedBatchReport, SeedProgressPrinter, format_failure, format_summary
from dynamo.sim.seed_workers import SimulatorCrash, map_seeds
from dynamo.sim.shrink import PlanShrinker, format_plan, plan_from_json, plan_to_json
from dynamo.sim.world.plan import Plan

SHRINK_RUNS = 300
SHRINK_SECONDS = 600.0
INTERRUPTED = 130

MODES = {
    "": (running.plan, running.run_seed),
    "--retries": (running.plan_with_retries, running.run_seed_with_retries),
    "--codes": (running.plan_with_erasure_coding, running.run_erasure_coding_seed),
    "--operator": (operator_plan.draw, running.run_seed_with_operator),
}
"""The plan generator and the runner for each mode flag."""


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
    draw_plan = MODES[options.flag][0]
    plan = _load_plan(parser, options.plan) if options.plan is not None else draw_plan(options.seed)
    if plan.operator_buckets:
        options.flag = "--operator"
    if options.shrink:
        return _shrink_plan(plan, options.out or f"seed-{plan.seed}.json", options.runs)
    return _run_plan(plan, traced=options.trace, flag=options.flag)


def _build_parser() -> _Parser:
    parser = _Parser("python -m dynamo.sim", description=__doc__)
    parser.add_argument(
        "--seeds", type=_parse_positive, metavar="COUNT", help="number of seeds to run"
    )
    parser.add_argument("--start", type=int, default=1, metavar="FIRST", help="the first seed")
    parser.add_argument(
        "--jobs", type=_parse_positive, default=os.cpu_count() or 1, help="processes: %(default)s"
    )
    parser.add_argument("--seed", type=int, metavar="N", help="run one seed")
    modes = parser.add_mutually_exclusive_group()
    for flag, description in (
        ("--retries", "frequent client retries"),
        ("--codes", "erasure coding"),
        ("--operator", "operator commands on a failing cluster"),
    ):
        modes.add_argument(
            flag,
            dest="flag",
            action="store_const",
            const=flag,
            default="",
            help=f"simulate {description}",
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
    run_seed = MODES[flag][1]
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
    print(f"saved after {shrinker.runs} runs: python -m dynamo.sim --plan {output_path} --trace")
    return 1


def _violates_invariant(plan: Plan, invariant: str) -> bool:
    violations = running.run(plan).tally.violations
    return any(violation.invariant == invariant for violation in violations)


if __name__ == "__main__":
    try:
        sys.exit(main(sys.argv[1:]))
    except KeyboardInterrupt:
        sys.exit(INTERRUPTED)
    except BrokenPipeError:
        os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())
        sys.exit(1)
