"""Tracks one process's slow requests, and all matching requests while a trace is active."""

from collections import deque
from collections.abc import Iterable
from heapq import nlargest
from operator import attrgetter

import attrs

from dynamo.api.traffic import TracedRequest
from dynamo.common.bounds import BoundedMap
from dynamo.features.audit.requests import describe_request
from dynamo.features.audit.rules import matches_file_filter
from dynamo.features.trace.messages import TraceFilter, TraceRead, TraceReply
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
USER_AGENT_CHARS_MAX = 200

_CompletedTrace = tuple[float, TracedRequest]
"""(completion time on the reactor's clock, request)."""


@attrs.define(eq=False, repr=False)
class Tracer:
    name: str
    env: Environment

    _slow_traces: deque[_CompletedTrace] = attrs.field(factory=lambda: deque(maxlen=SLOW_MAX))
    _watched_traces: deque[_CompletedTrace] = attrs.field(factory=lambda: deque(maxlen=WATCHED_MAX))
    _filters: BoundedMap[TraceFilter, float] = attrs.field(factory=lambda: BoundedMap(FILTERS_MAX))
    """The active filters and their expiry times."""

    def record(self, request: Request) -> None:
        """Retain a completed request if it was slow or matches an active filter."""
        now = self.env.reactor.seconds()
        duration_s = now - request.started
        if not (request.foreground and (duration_s >= SLOW_S or self._filters)):
            return
        for expired_filter in [
            trace_filter for trace_filter, expires_at in self._filters.items() if expires_at <= now
        ]:
            del self._filters[expired_filter]
        if duration_s < min([SLOW_S, *(trace_filter.slower_s for trace_filter in self._filters)]):
            return
        trace = self._make_trace(request, now, has_ended=True)
        if duration_s >= SLOW_S:
            self._slow_traces.append((now, trace))
        if any(_matches_filter(trace, trace_filter) for trace_filter in self._filters):
            self._watched_traces.append((now, trace))

    def read(self, running_requests: Iterable[Request], query: TraceRead) -> TraceReply:
        """Return the matching traces, and activate the filter for `WATCH_S`."""
        now = self.env.reactor.seconds()
        watched_traces = self._watched_traces
        self._filters[query.wanted] = now + WATCH_S
        since = now - query.past_s
        traces = list(
            {
                id(trace): trace
                for ended_at, trace in (*self._slow_traces, *watched_traces)
                if ended_at >= since
            }.values()
        )
        traces += [
            self._make_trace(request, now, has_ended=False)
            for request in running_requests
            if request.foreground
        ]
        traces = [trace for trace in traces if _matches_filter(trace, query.wanted)]
        has_overflowed = len(watched_traces) == WATCHED_MAX and watched_traces[0][0] > since
        slowest_traces = nlargest(query.limit, traces, key=attrgetter("seconds"))
        return TraceReply(slowest_traces, has_overflowed or len(traces) > query.limit)

    def _make_trace(self, request: Request, now: float, *, has_ended: bool) -> TracedRequest:
        entry = describe_request(request)
        timeline = request.timeline
        duration_s = now - request.started
        assert timeline is not None, "a request of a client has one"
        spent = timeline.spent()
        spent[CLIENT] = spent.get(CLIENT, 0.0) + request.queued_at - request.started
        timings = sorted(spent.items(), key=lambda timing: -timing[1])
        is_anonymous = request.access.kind in ("nobody", "everybody")
        return TracedRequest(
            node=self.name,
            began=timestamp(int((self.env.wall_clock() - duration_s) * 1000)),
            number=int(request.started * 1_000_000),
            key=entry.key,
            name=entry.name,
            address=entry.address,
            operation=request.operation or request.method.decode("ascii"),
            file=entry.file or entry.target,
            status=entry.status if has_ended else None,
            seconds=round(duration_s, 6),
            spent={
                self._label_to_timing_key(label): round(seconds, 6)
                for label, seconds in timings
                if seconds > 0
            },
            waits_for=None if has_ended else self._label_to_timing_key(timeline.category),
            user_agent=request.user_agent[:USER_AGENT_CHARS_MAX] if is_anonymous else "",
        )

    def _label_to_timing_key(self, label: str) -> str:
        """Convert a timeline label into a key of `TracedRequest.spent`."""
        if label.startswith(":"):
            return label[1:]
        return "disk" if label == self.name else f"node {label}"


def _matches_filter(request: TracedRequest, trace_filter: TraceFilter) -> bool:
    has_key = trace_filter.key in ("", request.key, request.name)
    return (
        has_key
        and request.seconds >= trace_filter.slower_s
        and matches_file_filter(request.file, trace_filter.file)
    )
