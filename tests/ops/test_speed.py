"""The verdicts on the speed of a process and a disk, and the problems that follow from them."""

import random
from itertools import cycle
from pathlib import Path
from typing import Any

import attrs
import pytest
from twisted.internet.task import Clock

from dynamo.api.redundancy import Partitions
from dynamo.kernel.storage.disk.sync_latency import SyncLatencyTracker
from dynamo.kernel.wire.speed import SpeedReport
from dynamo.ops.problems.rules.snapshot import PeerSnapshot, Problem
from dynamo.ops.speed.rules import StallMeter, TimerSample, is_sync_slow
from dynamo.runtime.cpu_times import read_cpu_times
from tests.ops.test_problems import WELL, found, neighbour

PAUSED = SpeedReport("paused", True, 0.2)
STARVING = SpeedReport("starved", False, 1.7)


def judge(
    beats: list[TimerSample], seconds: float = 40.0, meter: StallMeter | None = None
) -> SpeedReport:
    """Return the verdict after these beats have been repeated for so long."""
    meter, report = meter or StallMeter(), SpeedReport()
    for beat in cycle(beats):
        meter.add(beat)
        report, seconds = meter.assess_stalls(), seconds - beat.elapsed
        if seconds <= 0:
            break
    return report


@pytest.mark.parametrize(
    ("beat", "cause"),
    [
        (TimerSample(0.4, 0.15), "paused"),
        (TimerSample(0.28, 0.03, used=0.07), "paused"),
        (TimerSample(1.0, 0.75, used=0.05, queued=0.9), "starved"),
        (TimerSample(0.27, 0.02, used=0.03, queued=0.24), "starved"),
        (TimerSample(0.29, 0.04, used=0.06, throttled=0.22), "throttled"),
    ],
)
def test_stalling_process_reports_the_cause_until_it_recovers(
    beat: TimerSample, cause: str
) -> None:
    meter = StallMeter()
    report = judge([beat], meter=meter)
    assert (report.is_slow, report.stalls) == (True, cause)
    assert judge([TimerSample(0.25, 0.0)], 30.0, meter) == SpeedReport()


@pytest.mark.parametrize(
    "beats",
    [
        [TimerSample(0.45, 0.2, used=0.45)],  # Its turns are long.
        [TimerSample(0.28, 0.03, used=0.09, queued=0.19)],  # Three busy processes share a CPU.
        [TimerSample(3600.0, 3599.75), *[TimerSample(0.25, 0.0)] * 200],  # The machine has slept.
    ],
)
def test_a_busy_process_and_one_long_pause_are_not_slow(beats: list[TimerSample]) -> None:
    meter = StallMeter()
    for beat in beats * (200 // len(beats) or 1):
        meter.add(beat)
        assert not meter.assess_stalls().is_slow


def test_cpu_times_of_a_limited_cgroup_are_read(tmp_path: Path) -> None:
    (tmp_path / "cpu.stat").write_text("nr_throttled 7\nthrottled_usec 1500000\n")
    assert read_cpu_times([tmp_path, tmp_path / "gone"]).throttled == pytest.approx(1.5)


def test_a_disk_is_slow_if_most_syncs_are_and_a_burst_does_not_decide() -> None:
    clock, rng = Clock(), random.Random(1)
    syncs = SyncLatencyTracker(clock.seconds)
    for number in range(40):
        syncs.measure(lambda: clock.advance(3.0 if number % 3 else rng.uniform(0.001, 0.01)))  # noqa: B023
        clock.advance(2)
    assert (syncs.typical_latency_s or 1) < 0.01
    for _ in range(12):
        syncs.measure(lambda: clock.advance(0.3))
        clock.advance(2)
    assert (syncs.typical_latency_s, syncs.is_suspected_slow) == (pytest.approx(0.3), True)
    clock.advance(60)
    assert (syncs.typical_latency_s, syncs.is_suspected_slow) == (None, False)
    cases = (0.3, []), (0.1, [0.002]), (0.1, [0.03]), (0.1, []), (0.03, [0.001])
    assert [is_sync_slow(*case) for case in cases] == [True, True, False, False, False]


def told(problems: list[Problem]) -> list[tuple[str, str]]:
    assert "firewall" not in repr(problems)
    return [(problem.code, problem.about) for problem in problems]


def test_all_nodes_agree_about_a_slow_node() -> None:
    for report in (PAUSED, SpeedReport(sync=0.4, slow_disk="/data/store")):
        assert neighbour(speed=report) == found(name="n2", peers=(), speed=report) != []


@pytest.mark.parametrize("sign", [{"tcp_blocked": True}, {"udp_blocked": True}])
def test_missed_responses_are_blamed_on_the_process_that_stalls(sign: dict[str, Any]) -> None:
    assert told(neighbour(speed=STARVING)) == []
    assert told(neighbour(speed=STARVING, **sign)) == [("processors_starved", "n2")]
    others = tuple(attrs.evolve(other, **sign) for other in WELL.peers)
    assert told(found(speed=STARVING, peers=others)) == [("processors_starved", "n1")]
    assert "firewall" in repr(neighbour(**sign))


def test_a_starved_node_that_cannot_join_or_reach_a_quorum_blames_no_firewall() -> None:
    joining = found(speed=STARVING, joined=False, unreached_by=("n2",))
    assert told(joining) == [("processors_starved", "n1"), ("not_joined", "n1")]
    others = tuple(attrs.evolve(other, tcp_blocked=True) for other in WELL.peers)
    alone = found(speed=STARVING, peers=others, alive=1, silent=("n2", "n3"))
    assert told(alone) == [("quorum_lost", "n1"), ("processors_starved", "n1")]


@pytest.mark.parametrize(
    ("liveness", "downtime_s", "is_doubtful"),
    [("dead", 3.0, True), ("left", 3.0, False), ("dead", 3000.0, False)],
)
def test_an_overloaded_node_qualifies_its_reports_of_down_members(
    liveness: str, downtime_s: float, is_doubtful: bool
) -> None:
    peers = tuple(
        attrs.evolve(peer, liveness=liveness, downtime_s=downtime_s) for peer in WELL.peers
    )
    problems = found(speed=STARVING, peers=peers, alive=1, silent=("n2", "n3"))
    assert (("processors_starved", "n1") in told(problems)) == is_doubtful
    outages = [problem for problem in problems if problem.code in ("quorum_lost", "node_away")]
    assert [p.means.startswith("n1 is overloaded") for p in outages] == [is_doubtful] * 3
    assert ["slowness of n1" in p.do[0].text for p in outages] == [is_doubtful] * 3


def test_a_member_that_takes_connections_has_no_closed_port() -> None:
    assert told(neighbour(tcp_blocked=True, accepts_connections=True)) == [("node_slow", "n2")]


def test_slow_member_is_reported_down_when_dead_but_not_when_paused() -> None:
    short = {"silent": ("n2",), "partitions": Partitions(10, 54)}
    for away_s, first in ((3.0, "node_slow"), (30.0, "node_away")):
        gone = PeerSnapshot(name="n2", liveness="dead", downtime_s=away_s, speed=PAUSED)
        codes = {code for code, _ in told(found(peers=(gone,), **short))}
        assert codes == {first, "copies_missing"}


@pytest.mark.parametrize(
    ("trips", "slow"),
    [((0.4, 0.002), ["n2"]), ((0.4, 0.5), ["n1"]), ((0.3, 0.2), []), ((0.1, 0.001), [])],
)
def test_a_slow_network_names_the_node_behind_it(trips: tuple[float, ...], slow: list[str]) -> None:
    pairs = zip(WELL.peers, trips, strict=True)
    others = tuple(attrs.evolve(other, round_trip_s=seconds) for other, seconds in pairs)
    assert [about for _, about in told(found(peers=others))] == slow
