"""Tests of the command `python -m sim`: output, exit status and repeatable seeds."""

import os
import re
import signal
import subprocess
import sys
from collections import Counter
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Any

import attrs
import pytest

from sim import __main__ as command
from sim import run as running
from sim import seed_workers
from sim.faults.faults import KINDS
from sim.oracle.invariants import INVARIANTS
from sim.outcome import Outcome
from sim.report import SeedBatchReport
from sim.seed_workers import SimulatorCrash, map_seeds
from sim.shrink import plan_from_json, plan_to_json
from sim.world.plan import Plan
from sim.world.tally import InvariantTally
from tests.support.fork_server import die_with_parent
from tests.support.random_seeds import self_test
from tests.support.seed_work import square

pytestmark = [pytest.mark.long, self_test]

ROOT = Path(__file__).parents[2]
SEED = 3


def simulate(*arguments: str, **environment: str) -> subprocess.CompletedProcess[str]:
    return subprocess.run(
        [sys.executable, "-m", "sim", *arguments],
        cwd=ROOT,
        env={**os.environ, "PYTHONPATH": str(ROOT), **environment},
        capture_output=True,
        text=True,
        check=False,
    )


def test_a_seed_gives_the_same_trace_in_every_process_and_after_other_seeds() -> None:
    told = [
        simulate(
            "--replication", "--seed", str(SEED), "--trace", PYTHONHASHSEED=salt
        ).stdout.splitlines()
        for salt in ("1", "77")
    ]
    assert told[0] == told[1]
    assert told[0][-1].startswith("trace sha256:")
    lines: list[str] = []
    running.run(running.plan(SEED + 1))
    outcome = running.run(running.plan(SEED), traced=True, write=lines.append)
    assert f"trace sha256:{outcome.digest}" == told[0][-1]
    assert [line for line in told[0] if line[2] == ":"] == lines


def test_a_trace_shows_starts_faults_members_clients_and_the_end() -> None:
    lines: list[str] = []
    plan = running.plan(SEED, size=3, seconds=10.0)
    running.run(
        attrs.evolve(plan, operations=plan.operations[:60]), traced=True, write=lines.append
    )
    text = "\n".join(lines)
    assert f"fault    {plan.faults[0].kind}" in text
    for words in (
        "n1       starts (1)",
        "the cluster is ready",
        "is over",
        "all faults are over",
        "log info: The cluster was bootstrapped with n1",
        "acked 200",
        " reads ",
        "udp > ",
    ):
        assert words in text, words


def test_different_seeds_have_different_plans() -> None:
    assert running.plan(1) != running.plan(2)
    assert running.plan(1) == running.plan(1)


def test_seeds_can_run_in_two_processes_with_one_summary() -> None:
    done = simulate("--replication", "--seeds", "2", "--start", "4", "--jobs", "2")
    lines = done.stdout.splitlines()
    assert done.stderr == ""
    for name, about in INVARIANTS.items():
        start = f"{name} exercised="
        assert sum(line.startswith(start) for line in lines) == (
            0 if about.needs_combined_run else 1
        )
    for kind in KINDS:
        start = f"fault {kind} injected="
        assert sum(line.startswith(start) for line in lines) == 1
    assert any(line.startswith("2 seeds, ") for line in lines)


@pytest.mark.parametrize(
    ("arguments", "says"),
    [
        ((), "give --seeds COUNT, --seed N or --plan FILE"),
        (("--seeds", "0"), "argument --seeds: '0' is not a whole number of 1 or more"),
        (("--seeds", "3", "--seed", "4"), "--seeds runs many"),
        (("--shrink",), "--shrink needs a seed"),
        (("--plan", "/nowhere"), "/nowhere cannot be read: No such file or directory"),
        (("--plan", "setup.py"), "setup.py is not a plan"),
        (("--frobnicate",), "unrecognized arguments: --frobnicate"),
    ],
)
def test_wrong_arguments_are_explained_in_one_line(
    arguments: Sequence[str], says: str, capsys: Any, monkeypatch: Any
) -> None:
    monkeypatch.chdir(ROOT)
    monkeypatch.setattr(command, "silence_logs", lambda: None)
    with pytest.raises(SystemExit) as ended:
        command.main(arguments)
    assert ended.value.code == 2
    err = capsys.readouterr().err
    assert says in err
    assert err.count("\n") == 1


# Reports.


def outcome(seed: int, *, broken: bool = False, faults: Sequence[str] = ()) -> Outcome:
    tally = InvariantTally()
    for name in INVARIANTS:
        tally.record_pass(name, 2)
    tally.record_skip("I9", "disk fault")
    if broken:
        tally.record_violation("I1", 12.5, "w7 of plain/k is nowhere")
    return Outcome(
        seed=seed,
        size=5,
        seconds=1800.0,
        operations=Counter({"put 200": 10}),
        faults=Counter(faults),
        tally=tally,
        excused=Counter({"sent twice": 1}),
        settle_time_s=1.0,
        digest="",
        cpu_s=1.0,
    )


ALL_FAULTS = list(KINDS)


def test_a_report_names_each_failing_seed_with_the_command_that_repeats_it() -> None:
    report = SeedBatchReport("--replication")
    for seed in (9, 7):
        report.add(outcome(seed, broken=seed == 9, faults=["kill", "loss"]))
    lines = list(report.format_lines(3.0))
    assert "I1 exercised=5 violated=1" in lines
    assert "I2 exercised=4 violated=0" in lines
    assert "fault kill injected=2" in lines
    assert "excused, sent twice: 2" in lines
    assert "skipped I9, disk fault: 2" in lines
    at = lines.index("seed 9 violates I1")
    assert lines[at + 1] == "  I1 (No lost writes) at 12.500 s: w7 of plain/k is nowhere"
    assert lines[at + 2] == "  python -m sim --seed 9 --replication --trace"
    assert "2 seeds, 1.00 simulated hours (5.0 of nodes), 20 requests, 3.0 s real" in "\n".join(
        lines
    )
    assert report.has_failures


def test_a_fault_that_never_occurred_is_a_failure_from_100_seeds_on() -> None:
    report = SeedBatchReport("--replication")
    for seed in range(99):
        report.add(outcome(seed, faults=ALL_FAULTS[1:]))
    assert not report.has_coverage_gaps
    report.add(outcome(99))
    assert report.has_coverage_gaps
    assert list(report.format_lines(1.0))[-1] == f"never tested: fault {ALL_FAULTS[0]}"
    report.add(outcome(100, faults=ALL_FAULTS))
    assert not report.has_coverage_gaps
    assert not report.has_failures


# Worker processes.


def test_a_worker_that_fails_dies_or_hangs_is_reported_with_its_seed() -> None:
    results = list(map_seeds((1, 2, 3, 4, 6, 7), 2, square, list))
    results += map_seeds((5, 5), 1, square, list, timeout_s=0.5)
    assert len(results) == 8
    assert sorted(r for r in results if not isinstance(r, SimulatorCrash)) == [1, 4, 36, 49]
    crashes = {r.seed: r.message for r in results if isinstance(r, SimulatorCrash)}
    assert "ValueError: three" in crashes[3]
    assert crashes[4] == "its process ended with status 9"
    assert crashes[5] == "timed out after 0.5 real seconds"
    report = SeedBatchReport("--replication")
    for crash in results:
        if isinstance(crash, SimulatorCrash):
            report.add(crash)
    assert report.has_failures
    assert seed_workers.SEED_TIMEOUT_S > 60


def test_a_failed_seed_is_printed_immediately(monkeypatch: Any, capsys: Any) -> None:
    """The user does not have to wait until all seeds are done."""
    done = [outcome(7), outcome(8, broken=True)]

    def seeds(*_: Any) -> Iterator[Outcome]:
        yield from done
        told.append(capsys.readouterr().err)

    told: list[str] = []
    monkeypatch.setattr(command, "map_seeds", seeds)
    assert command.main(["--seeds", "2", "--start", "7"]) == 1
    assert told == ["seed 8 failed\n"]


@pytest.mark.needs("linux")
def test_ctrl_c_prints_the_results_so_far() -> None:
    process = subprocess.Popen(
        [sys.executable, "-m", "sim", "--seeds", "5000", "--jobs", "2"],
        cwd=ROOT,
        env={**os.environ, "PYTHONPATH": str(ROOT)},
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        text=True,
        preexec_fn=die_with_parent,
        start_new_session=True,
    )
    # The first child is the resource tracker of `multiprocessing`.
    while len(children(process.pid).split()) < 3:
        with pytest.raises(subprocess.TimeoutExpired):
            process.wait(0.05)
    os.killpg(process.pid, signal.SIGINT)
    out, err = process.communicate()
    assert process.returncode == command.INTERRUPTED
    assert "interrupted after" in out.splitlines()[-1]
    assert err == ""


@pytest.mark.needs("linux")
def test_ctrl_c_does_not_disturb_a_worker_that_still_starts() -> None:
    """The worker would print a traceback. It holds the signal back until it can ignore it."""
    before = signal.signal(signal.SIGINT, signal.default_int_handler)  # It may be ignored.
    (child,) = seed_workers.start_worker(square, list, iter([1]))
    try:
        status = Path(f"/proc/{child.process.pid}/status").read_text()
        held = [int(mask, 16) for mask in re.findall(r"Sig(?:Blk|Ign):\s+(\w+)", status)]
        assert any(signals & 1 << signal.SIGINT - 1 for signals in held)
        assert signal.SIGINT not in signal.pthread_sigmask(signal.SIG_BLOCK, ())
    finally:
        signal.signal(signal.SIGINT, before)
        child.process.kill()
        child.process.join()


def children(pid: int) -> str:
    return Path(f"/proc/{pid}/task/{pid}/children").read_text()


# Shrinking a run.


def test_shrink_saves_a_smaller_plan_that_still_fails(
    tmp_path: Path, monkeypatch: Any, capsys: Any
) -> None:
    real = running.run

    def sabotaged(plan: Plan, **options: Any) -> Outcome:
        """Run a plan, and report a violation if it stops a node."""
        told = real(plan, **options)
        if any(fault.kind == "stop" for fault in plan.faults):
            told.tally.record_violation("I3", 1.0, "a node was asked to stop")
        return told

    monkeypatch.setattr(running, "run", sabotaged)
    monkeypatch.setattr(command, "SHRINK_SECONDS", float("inf"))
    monkeypatch.setattr(command, "silence_logs", lambda: None)
    drawn = (running.plan(seed, size=3, seconds=10.0) for seed in range(1, 99))
    plan = next(plan for plan in drawn if any(fault.kind == "stop" for fault in plan.faults))
    whole, out = tmp_path / "whole.json", tmp_path / "small.json"
    whole.write_bytes(plan_to_json(attrs.evolve(plan, operations=plan.operations[:20])))
    assert command.main(["--plan", str(whole), "--shrink", "--out", str(out)]) == 1
    small = plan_from_json(out.read_bytes())
    assert [fault.kind for fault in small.faults] == ["stop"]
    assert small.operations == ()
    assert "a node was asked to stop" in capsys.readouterr().out
    assert command.main(["--plan", str(out)]) == 1
