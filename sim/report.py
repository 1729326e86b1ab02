"""The simulator's summary report and progress bar."""

import sys
from collections import Counter
from collections.abc import Iterable
from math import comb
from typing import Any

lazy from tqdm import tqdm

from sim.combined import run as combined_run
from sim.combined.overlaps import Pair, list_missing_partners
from sim.combined.plan import OPTIONS
from sim.faults import faults
from sim.faults.ssds import SSD_KINDS
from sim.oracle.invariants import INVARIANTS
from sim.outcome import Outcome
from sim.seed_workers import SimulatorCrash
from sim.world.tally import InvariantTally, Violation

ENOUGH_SEEDS = 100
"""A batch of at least this many seeds must exercise every invariant and fault type."""

PRINTED_VIOLATIONS_MAX = 5
"""Maximum number of violations printed per seed."""

REPLICATION_FLAGS = ("--replication", "--retries", "--codes", "--ssds")
"""The presets that `sim.oracle` checks. All others are combined runs."""

REPLAY_COMMAND = "python -m sim --seed {seed}{options} --trace"


class SeedBatchReport:
    """Aggregates the outcomes of many seeds. `flag` is the preset, such as `--retries`."""

    def __init__(self, flag: str = "") -> None:
        self._flag = flag
        self._fault_kinds = faults.KINDS if flag in REPLICATION_FLAGS else combined_run.KINDS
        if flag == "--ssds":
            self._fault_kinds = SSD_KINDS
        self.seeds = 0
        self.tally = InvariantTally()
        self.fault_counts: Counter[str] = Counter()
        """Number of faults, by kind."""
        self.violations_by_seed: dict[int, tuple[Violation, ...]] = {}
        self.crashes: dict[int, str] = {}
        """Error messages of the seeds that crashed or hung."""
        self.excused: Counter[str] = Counter()
        """Number of exempted anomalies over all seeds, by reason."""
        self._covered: Counter[str] = Counter()
        self._writes: Counter[str] = Counter()
        self._overlaps: set[Pair] = set()
        self._operations = 0
        self._virtual_s = 0.0
        self._node_seconds = 0.0
        self._cpu_s = 0.0

    def add(self, outcome: Outcome | SimulatorCrash) -> None:
        self.seeds += 1
        if isinstance(outcome, SimulatorCrash):
            self.crashes[outcome.seed] = outcome.message
            return
        self.tally.exercised.update(outcome.tally.exercised)
        self.tally.skipped.update(outcome.tally.skipped)
        self.tally.violations += outcome.tally.violations
        self.fault_counts.update(outcome.faults)
        self.excused.update(outcome.excused)
        self._covered.update(outcome.covered)
        self._writes.update(outcome.writes)
        self._overlaps |= outcome.overlaps
        self._operations += outcome.operations.total()
        self._virtual_s += outcome.seconds
        self._node_seconds += outcome.seconds * outcome.size
        self._cpu_s += outcome.cpu_s
        if outcome.tally.violations:
            self.violations_by_seed[outcome.seed] = tuple(outcome.tally.violations)

    @property
    def has_failures(self) -> bool:
        """True if an invariant was violated, or if the simulator itself failed."""
        return bool(self.violations_by_seed or self.crashes)

    @property
    def has_coverage_gaps(self) -> bool:
        """True if an invariant or fault type was never exercised, despite enough seeds."""
        return (
            self.seeds >= ENOUGH_SEEDS
            and self._flag in ("", "--replication")
            and bool(self.coverage_gaps())
        )

    def coverage_gaps(self) -> list[str]:
        """Return the invariants and kinds of fault that were never tested."""
        missing = [
            f"invariant {name}"
            for name in _invariant_names(self._flag)
            if not self.tally.exercised[name]
        ]
        return missing + [
            f"fault {kind}" for kind in self._fault_kinds if not self.fault_counts[kind]
        ]

    def format_lines(self, real_seconds: float) -> Iterable[str]:
        yield from _format_counts(self.tally, self._flag)
        for kind in self._fault_kinds:
            yield f"fault {kind} injected={self.fault_counts[kind]}"
        if self.seeds >= ENOUGH_SEEDS and not self._flag:
            yield from self._format_missing_overlaps()
        yield from _format_excuses(self.excused, self._covered, self._writes)
        yield (
            f"{self.seeds} seeds, {self._virtual_s / 3600:.2f} simulated hours "
            f"({self._node_seconds / 3600:.1f} of nodes), {self._operations} requests, "
            f"{real_seconds:.1f} s real, {self._cpu_s:.1f} s CPU"
        )
        for seed, violations in sorted(self.violations_by_seed.items()):
            yield from format_failure(seed, violations, self._flag)
        for seed, message in sorted(self.crashes.items()):
            yield f"seed {seed} could not be run: {message.strip()}"
            yield _format_replay(seed, self._flag)
        if self.has_coverage_gaps:
            for gap in self.coverage_gaps():
                yield f"never tested: {gap}"

    def _format_missing_overlaps(self) -> Iterable[str]:
        names = [*combined_run.KINDS, *OPTIONS]
        partners = list_missing_partners(names, self._overlaps)
        for name, missing_names in partners.items():
            yield f"never overlapped: {name} with {', '.join(missing_names)}"
        yield f"{len(self._overlaps)} of {comb(len(names), 2)} pairs have overlapped"


def format_failure(seed: int, violations: tuple[Violation, ...], flag: str = "") -> Iterable[str]:
    """Yield a seed's violations and its replay command."""
    yield f"seed {seed} violates {', '.join(dict.fromkeys(v.invariant for v in violations))}"
    for violation in violations[:PRINTED_VIOLATIONS_MAX]:
        invariant = INVARIANTS.get(violation.invariant)
        promise = f" ({invariant.promise})" if invariant else ""
        yield f"  {violation.invariant}{promise} at {violation.at:.3f} s: {violation.message}"
    if len(violations) > PRINTED_VIOLATIONS_MAX:
        yield f"  and {len(violations) - PRINTED_VIOLATIONS_MAX} more"
    yield _format_replay(seed, flag)


def _format_replay(seed: int, flag: str) -> str:
    return "  " + REPLAY_COMMAND.format(seed=seed, options=flag and f" {flag}")


def format_summary(outcome: Outcome, flag: str = "") -> Iterable[str]:
    yield (
        f"seed {outcome.seed}: {outcome.size} nodes, {outcome.seconds:.1f} virtual seconds, "
        f"settled {outcome.settle_time_s:.1f} s after the last fault, {outcome.cpu_s:.2f} s CPU"
    )
    for label, count in sorted(outcome.operations.items()):
        yield f"request {label} {count}"
    for kind, count in sorted(outcome.faults.items()):
        yield f"fault {kind} injected={count}"
    yield from _format_counts(outcome.tally, flag)
    yield from _format_excuses(outcome.excused, outcome.covered, outcome.writes)
    if outcome.tally.violations:
        yield from format_failure(outcome.seed, tuple(outcome.tally.violations), flag)


def _format_excuses(
    needed: Counter[str], covered: Counter[str], writes: Counter[str]
) -> Iterable[str]:
    for reason, count in sorted(needed.items()):
        yield f"excused, {reason}: {count}" + (
            f" needed, {covered[reason]} covered" if covered else ""
        )
    for state in filter(writes.get, ("stored", "removed")):
        exempt = writes[f"exempt {state}"]
        yield f"{state} writes: {writes[state]}, exempt: {exempt} ({exempt / writes[state]:.1%})"


def _format_counts(tally: InvariantTally, flag: str) -> Iterable[str]:
    violation_counts = Counter(violation.invariant for violation in tally.violations)
    for name in dict.fromkeys((*_invariant_names(flag), *violation_counts)):
        yield f"{name} exercised={tally.exercised[name]} violated={violation_counts[name]}"
    for (name, reason), count in sorted(tally.skipped.items()):
        yield f"skipped {name}, {reason}: {count}"


def _invariant_names(flag: str) -> tuple[str, ...]:
    if flag not in REPLICATION_FLAGS:
        of_common_plan = ("I34", "I35") if not flag else ()
        return (
            combined_run.INVARIANTS + (("I30",) if flag == "--diagnosis" else ()) + of_common_plan
        )
    return tuple(name for name, invariant in INVARIANTS.items() if not invariant.needs_combined_run)


class SeedProgressPrinter:
    """Reports progress and failed seeds on standard error."""

    def __init__(self, total: int) -> None:
        has_bar = sys.stderr.isatty()
        self._bar: Any = tqdm(total=total, unit="seed", smoothing=0.1) if has_bar else None
        self._failure_count = 0

    def advance(self, seed: int, *, failed: bool) -> None:
        """Count a seed. Print a failure immediately, so it can be examined during a long batch."""
        if failed:
            self._failure_count += 1
            message = f"seed {seed} failed"
            if self._bar is None:
                print(message, file=sys.stderr, flush=True)
            else:
                self._bar.write(message, file=sys.stderr)
                self._bar.set_postfix(failed=self._failure_count)
        if self._bar is not None:
            self._bar.update()

    def close(self) -> None:
        if self._bar is not None:
            self._bar.close()
