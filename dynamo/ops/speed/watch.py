"""Measures the speed of this process, of its disk, and of the way to the other members."""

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
from dynamo.runtime.cpu_times import ProcessorTimes

BEAT_S = (0.15, 0.35)
"""The range of the seconds between two beats. A fixed time could keep in step with the pauses."""

_GOLDEN = 0.6180339887
"""Steps of this part spread the times evenly over their range, without dice."""

KEPT_S = 60.0
"""Seconds for which a member's report and a round trip count."""

ROUND_TRIPS = 4
"""A member answers slowly if it has done so this often in a row."""

ASKED_MAX = 8
"""Members that are asked again with each look."""

CONNECTED_S = 5.0
"""A member takes connections if it has taken one within so many seconds."""


@attrs.define(eq=False)
class SpeedWatch:
    """The speed of one member. It keeps `NodeIdentity.speed` up to date."""

    kernel: Kernel

    _meter: StallMeter = attrs.field(factory=StallMeter)
    _timer: Any = None
    _step: float = 0.0
    _lost_s: float = 0.0
    _round_trips: dict[str, tuple[tuple[float, float], ...]] = attrs.field(factory=dict)
    """The times at which the last questions to each member were asked and answered."""

    @property
    def report(self) -> SpeedReport:
        return self.kernel.cluster.identity.speed

    def start(self) -> None:
        """Begin to measure."""
        self._await_beat(self.kernel.env.processor_times())

    def stop(self) -> None:
        """Measure no more."""
        if self._timer is not None and self._timer.active():
            self._timer.cancel()

    def look(self) -> None:
        """Judge anew, and ask the members again that seem slow. Call this every few seconds.

        Other members are asked rarely, so a healthy cluster has no messages for this.
        """
        self._judge()
        view, known = self.kernel.cluster.view, self.kernel.cluster.view.peers.by_name
        self._round_trips = {
            name: (*dict.fromkeys((*self._round_trips.get(name, ()), peer.told_time)),)[
                -ROUND_TRIPS:
            ]
            for name, peer in known.items()
            if peer.info is not None
        }
        doubted = [name for name, peer in known.items() if self._seems_slow(peer)]
        if doubted or (self.report.sync or 0.0) >= UNLIKE_SYNC_S:
            # The others are needed for a comparison. Those with the oldest answers come first.
            others = sorted(known.keys() - doubted, key=lambda name: (known[name].told_time, name))
            for name in (*doubted[:ASKED_MAX], *others[:2]):
                view.ask_again(name)

    def report_of(self, peer: PeerState) -> SpeedReport:
        """Return what a member has lately said of its speed."""
        is_recent = self._now() - peer.told_time[1] < KEPT_S
        return peer.info.speed if peer.info is not None and is_recent else SpeedReport()

    def round_trip_s(self, peer: PeerState) -> float | None:
        """Return the shortest of a member's last round trips, but a long one only if confirmed."""
        trips = self._round_trips.get(peer.member.name, ())
        times = [ended - began for began, ended in trips if self._now() - ended < KEPT_S]
        shortest = min(times, default=SLOW_ANSWER_S)
        return shortest if shortest < SLOW_ANSWER_S or len(times) == ROUND_TRIPS else None

    def takes_connections(self, peer: PeerState) -> bool:
        """Return True if a member has taken a new connection of this node since it fell silent."""
        cluster, member = self.kernel.cluster, peer.member
        if not peer.is_running:
            since = cluster.view.gossip.heard.get(member.name, inf) + SLOW_ANSWER_S
        elif peer.failing_since is not None:
            since = max(peer.failing_since, self._now() - CONNECTED_S)
        else:
            return False
        return cluster.peer_agent.connected_at(member.address) >= since

    def readings(self) -> Iterable[Gauge]:
        """Yield the metrics of the speed."""
        yield Gauge("stalled_seconds", {(): self._lost_s}, counter=True)
        if self.report.sync is not None:
            yield Gauge("disk_sync_seconds", {(): self.report.sync})

    def _seems_slow(self, peer: PeerState) -> bool:
        told, (began, ended) = self.report_of(peer), peer.told_time
        return peer.is_running and bool(
            told.stalls or told.slow_disk or ended - began >= SLOW_ANSWER_S
        )

    def _now(self) -> float:
        now: float = self.kernel.env.reactor.seconds()
        return now

    def _await_beat(self, times: ProcessorTimes) -> None:
        self._step = (self._step + _GOLDEN) % 1
        seconds = BEAT_S[0] + self._step * (BEAT_S[1] - BEAT_S[0])
        self._timer = self.kernel.env.reactor.callLater(
            seconds, self._beat, self._now(), seconds, times
        )

    def _beat(self, began: float, seconds: float, before: ProcessorTimes) -> None:
        elapsed, times = self._now() - began, self.kernel.env.processor_times()
        beat = Beat(
            elapsed, elapsed - seconds, *(a - b for a, b in zip(times, before, strict=True))
        )
        self._meter.add(beat)
        self._await_beat(times)
        if beat.lost >= LATE_S:
            self._lost_s += beat.lost
            self._judge()

    def _judge(self) -> None:
        cluster, report = self.kernel.cluster, self._meter.judge()
        syncs = self.kernel.storage.disk.health.syncs.items()
        usual = [
            (seconds, folder) for folder, times in syncs if (seconds := times.usual_s) is not None
        ]
        if usual:
            seconds, folder = max(usual)
            host, peers = host_of(cluster.view.name), cluster.view.peers.by_name.items()
            told = (self.report_of(peer).sync for name, peer in peers if host_of(name) != host)
            # While the process stands still, so does the thread that waits for the disk.
            is_slow = not report.stalls and is_sync_slow(
                seconds, [s for s in told if s is not None]
            )
            report = replace(report, sync=round(seconds, 5), slow_disk=folder if is_slow else "")
        cluster.identity.speed = report
