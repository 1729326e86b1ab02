"""Admission control: throttles background work to protect client latency (Dynamo §6.5).

Each second, the fraction of time for background work (its share) is adjusted by AIMD (Chiu and
Jain, 1989), based on the p99 of recent client latencies:

- If latency exceeded the limit in that second, or a queue overflowed, the share is halved, down to
  `SHARE_MIN`: repair must not stop.
- Without recent client requests, the share is 1.
- If latency is within the limit, the share grows by `SHARE_INCREASE`.
- Otherwise it is unchanged, so that one slow request counts only once.

The limit is the lower of the configured target and `SLOWDOWN` times the baseline latency, because a
target chosen for slow disks is too lax for fast ones. The baseline is measured in quiet seconds,
which have almost no background work. Latency does not reflect throughput, so the share is capped at
`STREAMING_SHARE_MAX` during large uploads and downloads.

Tasks that restore redundancy or add capacity must finish under any load, so they get a
`guaranteed_share`. It starts small, because most such work is short, and then ramps up.
"""

import itertools
import math
from bisect import bisect_left
from collections import deque
from collections.abc import Iterable
from typing import Protocol

import attrs

from dynamo.kernel.settings import TARGET_LATENCY_S

SHARE_MIN = 0.05
"""Minimum fraction of time for background work."""

STREAMING_SHARE_MAX = 0.25
"""Maximum fraction of time for background work during large client uploads or downloads."""

SHARE_INCREASE = 0.02

SHARE_DECREASE = 0.5

SLOT_S = 1.0
"""Interval at which the time budget of background work is adjusted."""

SLOTS = 10
"""Length of the sliding window for p99 client latency, in one-second slots."""

SLOWDOWN = 1.5
"""Factor by which background work may raise the baseline client latency."""

LIMIT_MIN_S = 0.005
"""Lowest latency limit, in seconds. Clients do not notice smaller delays."""

QUIET_SHARE = 0.1
"""A second counts towards the latency baseline if background work used at most this fraction."""

BASELINE_SLOTS = 10
"""Number of one-second samples that form the latency baseline."""

BASELINE_REQUESTS_MIN = 100
"""Minimum number of requests for a valid latency baseline."""

BASELINE_SAMPLES_MAX = 60
"""Baseline samples retained. Spares are needed because a long step invalidates past samples."""

RELEARN_S = 600.0
"""Maximum age of the latency baseline. After that, it is also sampled while this node serves peers'
throttled background work. A join can take hours, during which the client load changes."""

PAUSE_MAX_S = 5.0
"""Maximum throttling pause of a background task, since the load may change meanwhile."""

PER_DOUBLING = 8
"""Histogram buckets per doubling of latency (about 10 % resolution). The target is a bucket bound,
so comparisons with it are exact."""

DOUBLINGS_BELOW = 6
DOUBLINGS_ABOVE = 8


class TransferActivity(Protocol):
    """Reports whether large client transfers are active. `ChunkLeaseHandler` implements it."""

    def is_streaming(self) -> bool:
        """Return True if a client uploads or downloads chunks of this node."""


@attrs.define
class _OneSecondStats:
    """Latency and load statistics for one second."""

    counts: list[int]
    """Number of requests in each latency bucket."""

    max_latency_s: float = 0.0
    """Highest latency, in seconds."""

    has_overflowed: bool = False
    """True if a queue overflowed."""

    background_s: float = 0.0
    """Time used by background work, in seconds."""


class AdmissionControl:
    """Computes the fraction of time that a node's background work may use. Times are in seconds."""

    def __init__(
        self, target: float = TARGET_LATENCY_S, streams: TransferActivity | None = None
    ) -> None:
        self._streams = streams
        # `limit` is the effective p99 latency limit, at most `target`.
        self.target = self.limit = target
        self._bounds = [
            target * 2 ** (i / PER_DOUBLING)
            for i in range(-DOUBLINGS_BELOW * PER_DOUBLING, DOUBLINGS_ABOVE * PER_DOUBLING + 1)
        ]
        self._slots = deque([self._make_slot()], maxlen=SLOTS)
        self._baseline_samples: deque[tuple[int, list[int]]] = deque(maxlen=BASELINE_SAMPLES_MAX)
        self._last_quiet_second = 0
        self._last_served_second = -math.inf
        self._second: int | None = None
        self._slot_start = self._slot_end = 0.0
        self._share = 1.0

    def record_latency(self, now: float, latency_s: float) -> None:
        """Record the latency of a client request."""
        if not self._slot_start <= now < self._slot_end:
            self._close_elapsed_slots(now)
        slot = self._slots[-1]
        bounds = self._bounds
        slot.counts[bisect_left(bounds, latency_s, 0, len(bounds) - 1)] += 1
        if latency_s > slot.max_latency_s:
            slot.max_latency_s = latency_s

    def record_overflow(self, now: float) -> None:
        """Record that a queue holds more than one batch of work."""
        self._close_elapsed_slots(now)
        self._slots[-1].has_overflowed = True

    def share(self, now: float) -> float:
        """Return the fraction of time that all background work may use, from `SHARE_MIN` to 1."""
        self._close_elapsed_slots(now)
        if self._streams is not None and self._streams.is_streaming():
            return min(self._share, STREAMING_SHARE_MAX)
        return self._share

    def share_for_peers(self, now: float) -> float:
        """Return the fraction of time granted to a peer's background requests.

        This second and the next are excluded from the latency baseline.
        """
        share = self.share(now)
        self._last_served_second = now // SLOT_S
        return share

    def pause(
        self,
        now: float,
        duration_s: float,
        task_fraction: float = 1.0,
        granted_share: float = 1.0,
        min_share: float = 0.0,
    ) -> float:
        """Return how long a task must pause after a step of `duration_s` seconds.

        `task_fraction` is the task's part of the background time budget. `granted_share` is
        a limit set by a peer that the step loaded, and `min_share` the task's minimum
        (`guaranteed_share`).
        """
        share = self.effective_share(now, granted_share)
        self._slots[-1].background_s += max(0.0, duration_s)
        # The step overlapped earlier seconds, which must leave the baseline.
        if duration_s > QUIET_SHARE * SLOT_S:
            self._drop_baseline_from(int((now - duration_s) // SLOT_S))
        if share >= 1.0:
            return 0.0
        share = max(share * task_fraction, min(min_share, 1.0))
        return min(max(0.0, duration_s) * (1.0 / share - 1.0), PAUSE_MAX_S)

    def effective_share(self, now: float, granted_share: float) -> float:
        """Return the lower of the local time budget and a peer's, at least `SHARE_MIN`."""
        return max(SHARE_MIN, min(self.share(now), granted_share))

    def p99(self, now: float) -> float | None:
        """Return the recent p99 latency in seconds (up to 10 % high), or None without requests."""
        self._close_elapsed_slots(now)
        return self._recent_p99()

    def _compute_p99(self, histograms: Iterable[list[int]], min_requests: int = 1) -> float | None:
        """Return the 99th percentile, or None if there were fewer than `min_requests` requests."""
        counts = [sum(column) for column in zip(*filter(any, histograms), strict=True)]
        total = sum(counts)
        if total < min_requests:
            return None
        rank = total - total // 100
        for bound, count in zip(self._bounds, counts, strict=True):
            rank -= count
            if count and rank <= 0:
                return bound
        return None

    def _recent_p99(self) -> float | None:
        return self._compute_p99(slot.counts for slot in self._slots)

    def _close_elapsed_slots(self, now: float) -> None:
        """Close the one-second slots that have elapsed, adjusting the time budget after each."""
        second = int(now // SLOT_S)
        if self._second is None:
            self._second = self._last_quiet_second = second
        previous_second, self._second = self._second, second
        self._slot_start = second * SLOT_S
        self._slot_end = (second + 1) * SLOT_S
        if second < previous_second:
            self._last_quiet_second = min(self._last_quiet_second, second)
            self._drop_baseline_from(second)
        # More rounds than this would change nothing, because no slot has any requests left.
        for _ in range(min(second - previous_second, SLOTS + 1)):
            self._sample_baseline(previous_second)
            self._adjust_share()
            self._slots.append(self._make_slot())

    def _sample_baseline(self, second: int) -> None:
        """Add the elapsed second to the latency baseline if background work was nearly idle."""
        last_slot = self._slots[-1]
        if last_slot.background_s > QUIET_SHARE * SLOT_S or not any(last_slot.counts):
            return
        has_served_peers = 0 <= second - self._last_served_second <= 1
        if not has_served_peers:
            self._last_quiet_second = second
        # Peers were served in this second. Use it only after a long time without a quiet one.
        elif self._share > QUIET_SHARE or second - self._last_quiet_second <= RELEARN_S:
            return
        self._baseline_samples.append((second, last_slot.counts))
        self._set_limit()

    def _drop_baseline_from(self, first_second: int) -> None:
        """Drop baseline samples from `first_second` on, after a long step or a backward clock
        jump."""
        if self._baseline_samples and self._baseline_samples[-1][0] >= first_second:
            while self._baseline_samples and self._baseline_samples[-1][0] >= first_second:
                self._baseline_samples.pop()
            self._set_limit()

    def _set_limit(self) -> None:
        samples = itertools.islice(reversed(self._baseline_samples), BASELINE_SLOTS)
        baseline = self._compute_p99((counts for _, counts in samples), BASELINE_REQUESTS_MIN)
        tolerated_s = self.target if baseline is None else max(LIMIT_MIN_S, SLOWDOWN * baseline)
        self.limit = min(self.target, tolerated_s)

    def _adjust_share(self) -> None:
        last_slot = self._slots[-1]
        p99 = self._recent_p99()
        is_over_limit = p99 is not None and p99 > self.limit
        if last_slot.has_overflowed or (is_over_limit and last_slot.max_latency_s > self.limit):
            self._share = max(SHARE_MIN, self._share * SHARE_DECREASE)
        elif p99 is None and not any(slot.has_overflowed for slot in self._slots):
            self._share = 1.0
        elif not is_over_limit:
            self._share = min(1.0, self._share + SHARE_INCREASE)

    def _make_slot(self) -> _OneSecondStats:
        return _OneSecondStats([0] * len(self._bounds))


WINDOW_S = 60.0
"""Time over which a rate is measured, in seconds."""

SAMPLE_INTERVAL_S = 1.0
"""Minimum interval between retained samples."""


class RateMeter:
    """The rate of a cumulative counter over the last `WINDOW_S` seconds."""

    def __init__(self, now: float, count: int) -> None:
        self._samples = deque([(now, count)])

    @property
    def sample_count(self) -> int:
        """The number of counts in memory."""
        return len(self._samples)

    def add_count(self, now: float, count: int) -> None:
        samples = self._samples
        if len(samples) > 1 and now - samples[-2][0] < SAMPLE_INTERVAL_S:
            samples.pop()
        samples.append((now, count))
        while len(samples) > 1 and samples[1][0] <= now - WINDOW_S:
            samples.popleft()

    def per_second(self, now: float) -> float:
        samples = self._samples
        while len(samples) > 1 and samples[1][0] <= now - WINDOW_S:
            samples.popleft()
        oldest_time, oldest_count = samples[0]
        return (samples[-1][1] - oldest_count) / min(
            max(now - oldest_time, SAMPLE_INTERVAL_S), WINDOW_S
        )


INITIAL_GUARANTEE = 0.1
"""Initial fraction of time guaranteed to a task that restores redundancy or capacity."""

FULL_GUARANTEE = 0.5

GROWTH_S = 30.0
"""Seconds over which the guaranteed fraction ramps from `INITIAL_GUARANTEE` to `FULL_GUARANTEE`."""


def guaranteed_share(waited_s: float, tasks: float = 1) -> float:
    """Return the minimum fraction of time for a task that restores redundancy or capacity.

    `waited_s` is how long it has had work. The guarantee is split evenly among `tasks` busy tasks.
    """
    ramp = min(max(0.0, waited_s) / GROWTH_S, 1.0)
    return (INITIAL_GUARANTEE + (FULL_GUARANTEE - INITIAL_GUARANTEE) * ramp) / tasks
