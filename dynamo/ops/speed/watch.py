"""Measures this process's timer delays, disk sync latency and round-trip times to peers."""

from __future__ import annotations

from collections.abc import Iterable
from math import inf
from typing import Any

import attrs
from msgspec.structs import replace

from dynamo.kernel.assembly.kernel import Kernel
from dynamo.kernel.hosts import host_of
from dynamo.kernel.membership.peer_table import PeerState
from dynamo.kernel.metrics import Gauge
from dynamo.kernel.wire.speed import SpeedReport
from dynamo.ops.problems.rules.speed_rules import SLOW_ANSWER_S
from dynamo.ops.speed.rules import LATE_S, UNLIKE_SYNC_S, Beat, StallMeter, is_sync_slow
from dynamo.runtime.cpu_times import CpuTimes

BEAT_S = (0.15, 0.35)
"""The range of the sampling interval. A fixed interval could synchronize with periodic pauses."""

_GOLDEN = 0.6180339887
"""Golden-ratio steps spread the intervals evenly without a random number generator."""

KEPT_S = 60.0
"""How long speed reports and round-trip samples stay valid."""

ROUND_TRIPS = 4
"""The number of consecutive slow round trips that marks a member as slow."""

ASKED_MAX = 8
"""The maximum number of apparently slow members probed per check."""

CONNECTED_S = 5.0
"""A member counts as accepting connections for this long after it accepted one."""


@attrs.define(eq=False)
class SpeedWatch:
    """Monitors this member's latency, and publishes it in `NodeIdentity.speed`."""

    kernel: Kernel

    _meter: StallMeter = attrs.field(factory=StallMeter)
    _timer: Any = None
    _step: float = 0.0
    _lost_s: float = 0.0
    _round_trips: dict[str, tuple[tuple[float, float], ...]] = attrs.field(factory=dict)
    """The (sent, received) times of the last requests to each member."""

    @property
    def report(self) -> SpeedReport:
        return self.kernel.cluster.identity.speed

    def start(self) -> None:
        self._await_beat(self.kernel.env.processor_times())

    def stop(self) -> None:
        if self._timer is not None and self._timer.active():
            self._timer.cancel()

    def look(self) -> None:
        """Update the report and probe members that seem slow. A healthy cluster sends nothing."""
        self._judge()
        view = self.kernel.cluster.view
        known = self.kernel.cluster.view.peers.by_name
        self._round_trips = {
            name: (*dict.fromkeys((*self._round_trips.get(name, ()), peer.hello_times)),)[
                -ROUND_TRIPS:
            ]
            for name, peer in known.items()
            if peer.info is not None
        }
        doubted = [name for name, peer in known.items() if self._seems_slow(peer)]
        if len(doubted) > 2 and view.patience_s() > SLOW_ANSWER_S:
            # The whole cluster is busy, and more probes would only add to its load.
            view.ask_again(min(doubted, key=lambda name: known[name].hello_times))
        elif doubted or (self.report.sync or 0.0) >= UNLIKE_SYNC_S:
            # Probe some other members as a baseline, least recently measured first.
            others = sorted(
                known.keys() - doubted, key=lambda name: (known[name].hello_times, name)
            )
            for name in (*doubted[:ASKED_MAX], *others[:2]):
                view.ask_again(name)

    def report_of(self, peer: PeerState) -> SpeedReport:
        """Return a member's speed report, or an empty one if it is stale."""
        is_recent = self._now() - peer.hello_times[1] < KEPT_S
        return peer.info.speed if peer.info is not None and is_recent else SpeedReport()

    def round_trip_s(self, peer: PeerState) -> float | None:
        """Return a member's minimum recent round-trip time, or None until slowness is confirmed."""
        trips = self._round_trips.get(peer.member.name, ())
        times = [ended - began for began, ended in trips if self._now() - ended < KEPT_S]
        shortest = min(times, default=SLOW_ANSWER_S)
        return shortest if shortest < SLOW_ANSWER_S or len(times) == ROUND_TRIPS else None

    def takes_connections(self, peer: PeerState) -> bool:
        """Return True if a member has accepted a connection since it became unresponsive."""
        cluster = self.kernel.cluster
        member = peer.member
        if not peer.is_running:
            since = cluster.view.gossip.heard.get(member.name, inf) + SLOW_ANSWER_S
        elif peer.failing_since is not None:
            since = max(peer.failing_since, self._now() - CONNECTED_S)
        else:
            return False
        return cluster.peer_agent.connected_at(member.address) >= since

    def readings(self) -> Iterable[Gauge]:
        yield Gauge("stalled_seconds", {(): self._lost_s}, counter=True)
        if self.report.sync is not None:
            yield Gauge("disk_sync_seconds", {(): self.report.sync})

    def _seems_slow(self, peer: PeerState) -> bool:
        reported = self.report_of(peer)
        (began, ended) = peer.hello_times
        return peer.is_running and bool(
            reported.stalls or reported.slow_disk or ended - began >= SLOW_ANSWER_S
        )

    def _now(self) -> float:
        now: float = self.kernel.env.reactor.seconds()
        return now

    def _await_beat(self, times: CpuTimes) -> None:
        self._step = (self._step + _GOLDEN) % 1
        seconds = BEAT_S[0] + self._step * (BEAT_S[1] - BEAT_S[0])
        self._timer = self.kernel.env.reactor.callLater(
            seconds, self._beat, self._now(), seconds, times
        )

    def _beat(self, began: float, seconds: float, before: CpuTimes) -> None:
        elapsed = self._now() - began
        times = self.kernel.env.processor_times()
        beat = Beat(
            elapsed, elapsed - seconds, *(a - b for a, b in zip(times, before, strict=True))
        )
        self._meter.add(beat)
        self._await_beat(times)
        if beat.lost >= LATE_S:
            self._lost_s += beat.lost
            self._judge()

    def _judge(self) -> None:
        cluster = self.kernel.cluster
        report = self._meter.judge()
        syncs = self.kernel.storage.disk.health.syncs.items()
        usual = [
            (seconds, folder) for folder, times in syncs if (seconds := times.usual_s) is not None
        ]
        if usual:
            seconds, folder = max(usual)
            host = host_of(cluster.view.name)
            peers = cluster.view.peers.by_name.items()
            reported = (self.report_of(peer).sync for name, peer in peers if host_of(name) != host)
            # A stalled process also stalls its disk thread, which inflates sync latency.
            is_slow = not report.stalls and is_sync_slow(
                seconds, [s for s in reported if s is not None]
            )
            report = replace(report, sync=round(seconds, 5), slow_disk=folder if is_slow else "")
        cluster.identity.speed = report
