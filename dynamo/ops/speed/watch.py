"""Measures this process's timer delays, disk sync latency and round-trip times to peers."""

from collections.abc import Iterable
from math import inf
from typing import Any

import attrs
from msgspec.structs import replace

from dynamo.kernel.assembly.kernel import Kernel
from dynamo.kernel.hosts import host_of
from dynamo.kernel.membership.cluster_clock import RECOMPUTE_S, TOLERATED_S
from dynamo.kernel.membership.peer_table import PeerState
from dynamo.kernel.metrics import Gauge
from dynamo.kernel.wire.speed import OVERLOADS, SpeedReport
from dynamo.ops.problems.rules.speed_rules import SLOW_RESPONSE_S
from dynamo.ops.speed.disk_check import DiskCheck
from dynamo.ops.speed.rules import LATE_S, OUTLIER_SYNC_S, StallMeter, TimerSample, is_sync_slow
from dynamo.runtime.cpu_times import CpuTimes

INTERVAL_RANGE_S = (0.15, 0.35)
"""The range of the sampling interval. A fixed interval could synchronize with periodic pauses."""

_GOLDEN = 0.6180339887
"""Golden-ratio steps spread the intervals evenly without a random number generator."""

SAMPLE_TTL_S = 60.0
"""How long speed reports and round-trip samples stay valid."""

ROUND_TRIPS = 4
"""The number of consecutive slow round trips that marks a member as slow."""

PROBES_MAX = 8
"""The maximum number of apparently slow members probed per check."""

CONNECTED_S = 5.0
"""A member counts as accepting connections for this long after it accepted one."""


@attrs.define(eq=False, repr=False)
class SlownessMonitor:
    """Monitors this member's latency, and publishes it in `NodeIdentity.speed`."""

    kernel: Kernel
    disk_check: DiskCheck = attrs.field(init=False)

    _meter: StallMeter = attrs.field(factory=StallMeter)
    _timer: Any = None
    _phase: float = 0.0
    _lost_s: float = 0.0
    _was_stalling: bool = False
    _host_starved_s: float = 0.0
    _round_trips: dict[str, tuple[tuple[float, float], ...]] = attrs.field(factory=dict)
    """The (sent, received) times of the last requests to each member."""

    def __attrs_post_init__(self) -> None:
        self.disk_check = DiskCheck(self.kernel.storage.disk, self.kernel.env.reactor)

    @property
    def report(self) -> SpeedReport:
        return self.kernel.cluster.identity.speed

    def start(self) -> None:
        self._schedule_sample(self.kernel.env.processor_times())

    def stop(self) -> None:
        if self._timer is not None and self._timer.active():
            self._timer.cancel()

    def poll(self) -> None:
        """Update the report and probe members that seem slow. A healthy cluster sends nothing."""
        self._update_report()
        view = self.kernel.cluster.view
        peers = self.kernel.cluster.view.peers.by_name
        self._round_trips = {
            name: (*dict.fromkeys((*self._round_trips.get(name, ()), peer.hello_times)),)[
                -ROUND_TRIPS:
            ]
            for name, peer in peers.items()
            if peer.info is not None
        }
        self._probe_clocks()
        suspects = [name for name, peer in peers.items() if self._seems_slow(peer)]
        if len(suspects) > 2 and view.silence_grace_s() > SLOW_RESPONSE_S:
            # The whole cluster is busy, and more probes would only add to its load.
            view.poll_member(min(suspects, key=lambda name: peers[name].hello_times))
        elif suspects or (self.report.sync or 0.0) >= OUTLIER_SYNC_S:
            # Probe some other members as a baseline, least recently measured first.
            baseline = sorted(
                peers.keys() - suspects, key=lambda name: (peers[name].hello_times, name)
            )
            for name in (*suspects[:PROBES_MAX], *baseline[:2]):
                view.poll_member(name)

    def record_host_starvation(self, starved_s: float) -> None:
        """Report on behalf of another process of this host that it lacks CPU time. 0 ends that."""
        if starved_s != self._host_starved_s:
            self._host_starved_s = starved_s
            self._update_report()

    def _probe_clocks(self) -> None:
        """Read the clocks again that seem wrong, so that their correction is noticed."""
        view = self.kernel.cluster.view
        wall_time = self.kernel.env.wall_clock()
        now = self._now()
        samples = sorted(
            (peer.hello_times[1], name)
            for name, peer in view.peers.by_name.items()
            if peer.is_running and abs(peer.clock_offset(wall_time, now)) > TOLERATED_S
        )
        for received_at, name in samples[:PROBES_MAX]:
            if now - received_at >= RECOMPUTE_S:
                view.poll_member(name)

    def peer_speed_report(self, peer: PeerState) -> SpeedReport:
        """Return a member's latest speed report, or an empty one if it is stale.

        Minutes can pass between handshakes, so the reports of a survey count too.
        """
        speeds = self.kernel.redundancy.speeds
        reported_at, report = speeds.get(peer.member.name, (-inf, SpeedReport()))
        if peer.info is not None and peer.hello_times[1] >= reported_at:
            reported_at = peer.hello_times[1]
            report = peer.info.speed
        return report if self._now() - reported_at < SAMPLE_TTL_S else SpeedReport()

    def round_trip_s(self, peer: PeerState) -> float | None:
        """Return a member's minimum recent round-trip time, or None until slowness is confirmed."""
        round_trips = self._round_trips.get(peer.member.name, ())
        durations = [
            received_at - sent_at
            for sent_at, received_at in round_trips
            if self._now() - received_at < SAMPLE_TTL_S
        ]
        shortest_s = min(durations, default=SLOW_RESPONSE_S)
        return shortest_s if shortest_s < SLOW_RESPONSE_S or len(durations) == ROUND_TRIPS else None

    def accepts_connections(self, peer: PeerState) -> bool:
        """Return True if a member has accepted a connection since it became unresponsive."""
        cluster = self.kernel.cluster
        member = peer.member
        if not peer.is_running:
            since = cluster.view.gossip.last_contact.get(member.name, inf) + SLOW_RESPONSE_S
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
        report = self.peer_speed_report(peer)
        (sent_at, received_at) = peer.hello_times
        return peer.is_running and bool(
            report.stalls or report.slow_disk or received_at - sent_at >= SLOW_RESPONSE_S
        )

    def _now(self) -> float:
        now: float = self.kernel.env.reactor.seconds()
        return now

    def _schedule_sample(self, times: CpuTimes) -> None:
        self._phase = (self._phase + _GOLDEN) % 1
        interval_s = INTERVAL_RANGE_S[0] + self._phase * (INTERVAL_RANGE_S[1] - INTERVAL_RANGE_S[0])
        self._timer = self.kernel.env.reactor.callLater(
            interval_s, self._take_sample, self._now(), interval_s, times
        )

    def _take_sample(
        self, scheduled_at: float, interval_s: float, previous_times: CpuTimes
    ) -> None:
        elapsed = self._now() - scheduled_at
        times = self.kernel.env.processor_times()
        sample = TimerSample(
            elapsed,
            elapsed - interval_s,
            *(current - previous for current, previous in zip(times, previous_times, strict=True)),
        )
        self._meter.add(sample)
        self._schedule_sample(times)
        if sample.lost >= LATE_S:
            self._lost_s += sample.lost
            self._update_report()

    def _update_report(self) -> None:
        cluster = self.kernel.cluster
        report = self._meter.assess_stalls()
        syncs = self.kernel.storage.disk.health.sync_times.items()
        if self._was_stalling and not report.stalls:
            for _, times in syncs:
                times.discard_samples()  # They include the stalls, and would outlive them.
        self._was_stalling = bool(report.stalls)
        latencies = [
            (seconds, folder)
            for folder, times in syncs
            if (seconds := times.typical_latency_s) is not None
        ]
        if latencies:
            seconds, folder = max(latencies)
            host = host_of(cluster.view.name)
            peers = cluster.view.peers.by_name.items()
            peer_syncs = (
                self.peer_speed_report(peer).sync for name, peer in peers if host_of(name) != host
            )
            # A stalled process also stalls its disk thread, which inflates sync latency.
            is_slow = not report.stalls and is_sync_slow(
                seconds, [sync_s for sync_s in peer_syncs if sync_s is not None]
            )
            report = replace(report, sync=round(seconds, 5), slow_disk=folder if is_slow else "")
        if self._host_starved_s and not (report.is_slow or report.stalls in OVERLOADS):
            report = replace(report, stalls="starved", delay=self._host_starved_s)
        backlog_s = self.disk_check.backlog_s()
        if backlog_s and not report.slow_disk:
            if not report.stalls:
                report = replace(report, stalls="backlog", delay=round(backlog_s, 3))
            report = replace(report, is_slow=True)
        cluster.identity.speed = report
