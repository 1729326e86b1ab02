"""Tracks one process's slow requests, and all matching requests while a trace is active."""

from __future__ import annotations

from collections import deque
from collections.abc import Iterable
from heapq import nlargest
from operator import attrgetter

import attrs

from dynamo.bounds import BoundedMap
from dynamo.features.audit.requests import describe_request
from dynamo.features.audit.rules import is_within
from dynamo.features.trace.messages import TracedRequest, TraceFilter, TraceRead, TraceReply
from dynamo.http.request import Request
from dynamo.kernel.assembly.environment import Environment
from dynamo.runtime.timeline import CLIENT
from dynamo.text.timestamps import timestamp

SLOW_S = 0.25
SLOW_MAX = 100
"""Number of slow requests retained even when no trace is active."""

WATCHED_MAX = 2000
WATCH_S = 10.0
"""How long a trace filter stays active after a poll."""

FILTERS_MAX = 8

_Ended = tuple[float, TracedRequest]
"""(completion time on the reactor's clock, request)."""


@attrs.define(eq=False)
class Tracer:
    name: str
    env: Environment

    _slow: deque[_Ended] = attrs.field(factory=lambda: deque(maxlen=SLOW_MAX))
    _watched: deque[_Ended] = attrs.field(factory=lambda: deque(maxlen=WATCHED_MAX))
    _filters: BoundedMap[TraceFilter, float] = attrs.field(factory=lambda: BoundedMap(FILTERS_MAX))
    """The active filters and their expiry times."""

    def record(self, request: Request) -> None:
        """Retain a completed request if it was slow or matches an active filter."""
        now = self.env.reactor.seconds()
        took = now - request.started
        if not (request.foreground and (took >= SLOW_S or self._filters)):
            return
        for expired in [each for each, until in self._filters.items() if until <= now]:
            del self._filters[expired]
        if took < min([SLOW_S, *(each.slower_s for each in self._filters)]):
            return
        traced = self._describe(request, now, has_ended=True)
        if took >= SLOW_S:
            self._slow.append((now, traced))
        if any(_is_wanted(traced, each) for each in self._filters):
            self._watched.append((now, traced))

    def read(self, running: Iterable[Request], asked: TraceRead) -> TraceReply:
        """Return the matching traces, and activate the filter for `WATCH_S`."""
        now = self.env.reactor.seconds()
        watched = self._watched
        self._filters[asked.wanted] = now + WATCH_S
        since = now - asked.past_s
        found = list(
            {id(each): each for at, each in (*self._slow, *watched) if at >= since}.values()
        )
        found += [self._describe(each, now, has_ended=False) for each in running if each.foreground]
        found = [each for each in found if _is_wanted(each, asked.wanted)]
        has_lost = len(watched) == WATCHED_MAX and watched[0][0] > since
        slowest = nlargest(asked.limit, found, key=attrgetter("seconds"))
        return TraceReply(slowest, has_lost or len(found) > asked.limit)

    def _describe(self, request: Request, now: float, *, has_ended: bool) -> TracedRequest:
        entry = describe_request(request)
        timeline = request.timeline
        took = now - request.started
        assert timeline is not None, "a request of a client has one"
        spent = timeline.spent()
        spent[CLIENT] = spent.get(CLIENT, 0.0) + request.begun - request.started
        ordered = sorted(spent.items(), key=lambda each: -each[1])
        return TracedRequest(
            node=self.name,
            began=timestamp(int((self.env.wall_clock() - took) * 1000)),
            number=int(request.started * 1_000_000),
            key=entry.key,
            name=entry.name,
            address=entry.address,
            operation=request.operation or request.method.decode("ascii"),
            file=entry.file or entry.target,
            status=entry.status if has_ended else None,
            seconds=round(took, 6),
            spent={self._word(place): round(each, 6) for place, each in ordered if each > 0},
            waits_for=None if has_ended else self._word(timeline.place),
        )

    def _word(self, place: str) -> str:
        """Convert a timeline label into a key of `TracedRequest.spent`."""
        if place.startswith(":"):
            return place[1:]
        return "disk" if place == self.name else f"node {place}"


def _is_wanted(request: TracedRequest, wanted: TraceFilter) -> bool:
    has_key = wanted.key in ("", request.key, request.name)
    return has_key and request.seconds >= wanted.slower_s and is_within(request.file, wanted.file)
