"""Limit how much time background work may use, so that clients do not have to wait (Dynamo §6.5).

As in the paper, the limit depends on the 99th percentile of recent client latencies. At the end of
each second, `AdmissionControl` adjusts the share of time for background work:

- If clients waited too long in this second, or a queue overflowed, the share is halved. It never
  falls below `FLOOR`, because repair must not stop.
- If there were no client requests lately, background work gets all of the time.
- If latencies are within the limit, the share grows by `INCREASE`.
- Otherwise it stays. So a single slow request counts only once.

This is additive increase and multiplicative decrease (Chiu and Jain, "Analysis of the Increase and
Decrease Algorithms for Congestion Avoidance in Computer Networks", 1989).

The latency limit is the configured target, or `SLOWDOWN` times the usual latency if that is lower.
A client that usually waits 10 ms notices 30 ms, although 30 ms is far below a target chosen for
slow disks. The usual latency is measured in *quiet* seconds, which are those with almost no
background work.

The latency of a request does not show how fast its body travels. So while clients upload or
download large files, the share is at most `BESIDE_STREAMS`.

Some tasks restore lost copies or add capacity. They must end even if clients never pause, so
`guaranteed_share` gives them a minimum share of the time. It starts small, because most of this
work ends soon, and then grows up to a bound.
"""

from __future__ import annotations

import itertools
import math
from bisect import bisect_left
from collections import deque
from collections.abc import Iterable
from typing import Protocol

import attrs

from dynamo.kernel.settings import TARGET_S

FLOOR = 0.05
"""Lowest share of time for background work."""

BESIDE_STREAMS = 0.25
"""Highest share while clients upload or download large files."""

INCREASE = 0.02
"""Growth of the share in each second with good latencies."""

DECREASE = 0.5
"""Factor for the share after a second with bad latencies."""

SLOT_S = 1.0
"""Length of the period after which the share is adjusted, in seconds."""

SLOTS = 10
"""Number of periods that the percentile covers."""

SLOWDOWN = 1.5
"""Background work may raise the usual latency by this factor."""

LIMIT_MIN_S = 0.005
"""Lowest latency limit, in seconds. Clients do not notice smaller delays."""

QUIET = 0.1
"""A second counts as quiet if background work used at most this part of it."""

USUAL_SLOTS = 10
"""The usual latency is taken from this many quiet seconds."""

USUAL_MIN = 100
"""Fewest requests in these seconds from which a percentile is taken."""

USUAL_KEPT = 60
"""Quiet seconds that are remembered. More are kept than used, because a long step can show later
that some were not quiet."""

RELEARN_S = 600.0
"""After this many seconds without a quiet one, some others count as quiet too.

These are seconds in which peers got only the smallest share. The load may have changed since, for
example from day to night, and a large join can take hours.
"""

PAUSE_MAX_S = 5.0
"""Longest pause after a step, in seconds. After that the load may have changed."""

PER_DOUBLING = 8
"""Latencies are counted in buckets, with this many for each doubling. So percentiles are accurate
to about a tenth. The target is a bucket's bound, so comparing with it is exact."""

DOUBLINGS_BELOW, DOUBLINGS_ABOVE = 6, 8


class Streams(Protocol):
    """The large bodies of clients: `dynamo.kernel.replica.chunk_leases.ChunkKeeper`."""

    def is_streaming(self) -> bool:
        """Return True if a client uploads or downloads chunks of this node."""


@attrs.define
class _Slot:
    """The events of one second."""

    counts: list[int]
    """Number of requests in each latency bucket."""

    slowest: float = 0.0
    """Highest latency, in seconds."""

    crowded: bool = False
    """True if a queue overflowed."""

    worked: float = 0.0
    """Time used by background work, in seconds."""


class AdmissionControl:
    """The limit on background work of one node.

    `target` is in seconds. Each `now` is in seconds, and all of them come from the same clock.
    """

    def __init__(self, target: float = TARGET_S, streams: Streams | None = None) -> None:
        self._streams = streams
        # `limit` is the latency that clients may see now. It is never above `target`.
        self.target = self.limit = target
        self._bounds = [
            target * 2 ** (i / PER_DOUBLING)
            for i in range(-DOUBLINGS_BELOW * PER_DOUBLING, DOUBLINGS_ABOVE * PER_DOUBLING + 1)
        ]
        self._slots = deque([self._empty()])
        self._quiet: deque[tuple[int, list[int]]] = deque(maxlen=USUAL_KEPT)
        self._last_quiet = 0
        self._last_served = -math.inf
        self._second: int | None = None
        self._from = self._until = 0.0
        self._share = 1.0

    def request_waited(self, now: float, seconds: float) -> None:
        """Count a client request that was answered after `seconds`."""
        if not self._from <= now < self._until:
            self._advance(now)
        slot = self._slots[-1]
        bounds = self._bounds
        slot.counts[bisect_left(bounds, seconds, 0, len(bounds) - 1)] += 1
        if seconds > slot.slowest:
            slot.slowest = seconds

    def queue_overflowed(self, now: float) -> None:
        """Note that a queue has more work than it can handle at once."""
        self._advance(now)
        self._slots[-1].crowded = True

    def share(self, now: float) -> float:
        """Return the part of the time that all background work may use, from `FLOOR` to 1."""
        self._advance(now)
        if self._streams is not None and self._streams.is_streaming():
            return min(self._share, BESIDE_STREAMS)
        return self._share

    def share_for_peers(self, now: float) -> float:
        """Return the share for a peer whose background work causes requests here.

        This second and the next one do not count as quiet, because the peer's requests may slow
        down clients.
        """
        share = self.share(now)
        self._last_served = now // SLOT_S
        return share

    def pause(
        self,
        now: float,
        took: float,
        part: float = 1.0,
        granted: float = 1.0,
        guaranteed: float = 0.0,
    ) -> float:
        """Return how many seconds a task must wait after a step that took `took` seconds.

        `part` is the task's part of the share, above 0 and up to 1. `granted` is the share that a
        peer allows, if the step caused work there too. The smaller share counts. `guaranteed` is
        the minimum share of the task (`guaranteed_share`).
        """
        share = self.effective_share(now, granted)
        self._slots[-1].worked += max(0.0, took)
        # The step also ran in earlier seconds, which may have been taken for quiet ones.
        if took > QUIET * SLOT_S:
            self._take_back(int((now - took) // SLOT_S))
        if share >= 1.0:
            return 0.0
        share = max(share * part, min(guaranteed, 1.0))
        return min(max(0.0, took) * (1.0 / share - 1.0), PAUSE_MAX_S)

    def effective_share(self, now: float, granted: float) -> float:
        """Return the smaller of this node's share and `granted`, but at least `FLOOR`."""
        return max(FLOOR, min(self.share(now), granted))

    def p99(self, now: float) -> float | None:
        """Return the 99th percentile of recent latencies in seconds, None without requests.

        The result may be up to a tenth too high.
        """
        self._advance(now)
        return self._lately()

    def _percentile(self, seconds: Iterable[list[int]], least: int = 1) -> float | None:
        """Return the 99th percentile, or None if there were fewer than `least` requests."""
        counts = [sum(column) for column in zip(*filter(any, seconds), strict=True)]
        told = sum(counts)
        if told < least:
            return None
        # Go from the fastest bucket up to the one with the 99th percentile.
        rank = told - told // 100
        for bound, count in zip(self._bounds, counts, strict=True):
            rank -= count
            if count and rank <= 0:
                return bound
        return None

    def _lately(self) -> float | None:
        return self._percentile(slot.counts for slot in self._slots)

    def _advance(self, now: float) -> None:
        """Close all seconds that have ended, and adjust the share after each.

        After a long time without calls, all recent latencies are forgotten.
        """
        second = int(now // SLOT_S)
        if self._second is None:
            self._second = self._last_quiet = second
        last, self._second = self._second, second
        self._from, self._until = second * SLOT_S, (second + 1) * SLOT_S
        if second < last:
            self._last_quiet = min(self._last_quiet, second)
            self._take_back(second)
        # More rounds than this would change nothing, because no slot has any requests left.
        for _ in range(min(second - last, SLOTS + 1)):
            self._learn(last)
            self._judge()
            self._begin_slot()

    def _learn(self, second: int) -> None:
        """Use the second that ends to measure the usual latency, if it was quiet."""
        latest = self._slots[-1]
        if latest.worked > QUIET * SLOT_S or not any(latest.counts):
            return
        served = 0 <= second - self._last_served <= 1
        if not served:
            self._last_quiet = second
        # Peers were served in this second. Use it only after a long time without a quiet one.
        elif self._share > QUIET or second - self._last_quiet <= RELEARN_S:
            return
        self._quiet.append((second, latest.counts))
        self._set_limit()

    def _take_back(self, first: int) -> None:
        """Stop counting seconds from `first` on as quiet.

        A long step was running in them, or the clock was set back.
        """
        if self._quiet and self._quiet[-1][0] >= first:
            while self._quiet and self._quiet[-1][0] >= first:
                self._quiet.pop()
            self._set_limit()

    def _set_limit(self) -> None:
        latest = itertools.islice(reversed(self._quiet), USUAL_SLOTS)
        usual = self._percentile((counts for _, counts in latest), USUAL_MIN)
        slowed = self.target if usual is None else max(LIMIT_MIN_S, SLOWDOWN * usual)
        self.limit = min(self.target, slowed)

    def _judge(self) -> None:
        latest, high = self._slots[-1], self._lately()
        late = high is not None and high > self.limit
        if latest.crowded or (late and latest.slowest > self.limit):
            self._share = max(FLOOR, self._share * DECREASE)
        elif high is None and not any(slot.crowded for slot in self._slots):
            self._share = 1.0
        elif not late:
            self._share = min(1.0, self._share + INCREASE)

    def _begin_slot(self) -> None:
        if len(self._slots) == SLOTS:
            self._slots.popleft()
        self._slots.append(self._empty())

    def _empty(self) -> _Slot:
        return _Slot([0] * len(self._bounds))


WINDOW_S = 60.0
"""Time over which a rate is measured, in seconds."""

EVERY_S = 1.0
"""Shortest time between two counts that are kept, in seconds."""


class RateMeter:
    """The growth of a count per second, over the last `WINDOW_S` seconds.

    Counts may be added at any time. All times are in seconds.
    """

    def __init__(self, now: float, count: int) -> None:
        self._looks = deque([(now, count)])

    def add_count(self, now: float, count: int) -> None:
        looks = self._looks
        if len(looks) > 1 and now - looks[-2][0] < EVERY_S:
            looks.pop()
        looks.append((now, count))
        while len(looks) > 1 and looks[1][0] <= now - WINDOW_S:
            looks.popleft()

    def per_second(self, now: float) -> float:
        """Return the growth per second up to now, as far as counts were added."""
        looks = self._looks
        while len(looks) > 1 and looks[1][0] <= now - WINDOW_S:
            looks.popleft()
        first, before = looks[0]
        return (looks[-1][1] - before) / min(max(now - first, EVERY_S), WINDOW_S)


FIRST = 0.1
"""Guaranteed share of a task that has just got work."""

FULL = 0.5
"""Guaranteed share after `GROWTH_S` seconds, and from then on."""

GROWTH_S = 30.0
"""Seconds in which the guaranteed share grows evenly from `FIRST` to `FULL`."""


def guaranteed_share(waited: float, tasks: float = 1) -> float:
    """Return the minimum share of one task that restores copies or capacity.

    `waited` says for how many seconds there has been work. `tasks` is the number of such tasks that
    are busy, at least 1. They divide the guaranteed share evenly, so that none of them starves
    another.
    """
    grown = min(max(0.0, waited) / GROWTH_S, 1.0)
    return (FIRST + (FULL - FIRST) * grown) / tasks
