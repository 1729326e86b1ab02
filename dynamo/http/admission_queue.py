"""Makes new client requests wait while the node is busy with those that it has started.

Each reactor iteration starts only a few requests. Iterations thus stay short under any load, and
peers, gossip and health checks get prompt responses. The backlog must not move to disks or peers
either, where it would cause hedges and timeouts, so `AdmissionLimit` bounds the started requests.
"""

from collections import OrderedDict, defaultdict
from collections.abc import Callable, Collection
from functools import partial
from itertools import islice, takewhile

from twisted.internet.interfaces import IReactorTime

from dynamo.errors import Overloaded
from dynamo.http.admission_limit import STARVED_LIMIT_MIN, AdmissionLimit
from dynamo.http.connections import CONNECTIONS_MAX
from dynamo.http.errors import HttpResponse
from dynamo.http.overload import CONNECTIONS_SHARE, OVERLOAD_S, SHORT_WAIT_S, AbandonmentMeter
from dynamo.http.request import Request
from dynamo.http.retries import add_outcome_header
from dynamo.http.turns import KeyTurns
from dynamo.timeouts import QUEUE_S, REQUEST_S, SHORT_QUEUE_S

DIRECT_MAX = 64
"""A node that runs this many requests is busy, so new ones have to queue."""

TURN_S = 0.01
TURN_REQUESTS_MAX = 32
"""One reactor iteration starts at most this many requests. It stops after `TURN_S`, but only on
a busy node, because requests that start together share batches and commits."""

TURN_REFUSALS_MAX = 1024
"""One reactor iteration refuses at most this many requests of a key.

That is four times the connections that it accepts. Refusals must overtake the clients' timeouts:
a refused client reuses its connection, but one that gives up opens another, which costs far more.
"""

RECHECK_INTERVAL_S = 0.025
"""The pause at the concurrency limit. The requests that start after it share batches."""

_TOO_EARLY = HttpResponse(425, [])
"""Tells a balancer to resend a request with a timeout that allows for the whole queue."""

StartRequest = Callable[[Request], None]


class AdmissionQueue:
    """The queue of all client ports, in which access keys take turns.

    `running` holds the requests in progress. The queue holds at most one request for each open
    connection. Those of connections that closed at once stay until their turn, or their refusal.
    """

    def __init__(
        self,
        clock: IReactorTime,
        running: Collection[Request],
        timeout_s: float,
        congestion_s: Callable[[], float],
        since_pause_s: Callable[[], float],
        connections_max: int = CONNECTIONS_MAX,
    ) -> None:
        self._clock = clock
        self._running = running
        self._wait_max_s = QUEUE_S * max(1, timeout_s / REQUEST_S)
        self._length_max = CONNECTIONS_SHARE * connections_max
        self._meters: defaultdict[str, AbandonmentMeter] = defaultdict(AbandonmentMeter)
        self._overloaded_until: dict[str, float] = {}
        self._is_scheduled = False
        self.limit = AdmissionLimit(running, congestion_s, since_pause_s)
        self._direct_count = 0
        self.waiting: OrderedDict[Request, tuple[str, StartRequest]] = OrderedDict()
        self._turns = KeyTurns[Request]()
        self._returnable: OrderedDict[Request, None] = OrderedDict()
        """The waiting requests whose balancer allows only for `SHORT_QUEUE_S`."""
        self.refused_count = 0

    @property
    def wait_s(self) -> float:
        """The time for which the oldest request has waited."""
        return self._clock.seconds() - next(iter(self.waiting)).queued_at if self.waiting else 0.0

    def compute_limit(self) -> int:
        """Return the number of queued requests that may run at once on a busy cluster."""
        return self.limit.compute()

    def check_must_queue(self) -> bool:
        """Return True if a new request has to queue. This may detect a process pause."""
        return self._is_scheduled or self._check_busy()

    def _check_busy(self) -> bool:
        running = len(self._running)
        return running >= DIRECT_MAX or (
            running >= STARVED_LIMIT_MIN and self.limit.detect_process_pause()
        )

    def count_direct_start(self) -> None:
        """Count a request that has not queued.

        Requests that finish at once never make the node busy. So after every `DIRECT_MAX` of them,
        the rest of the reactor iteration has to queue.
        """
        self._direct_count += 1
        if self._direct_count % DIRECT_MAX == 0:
            self._ensure_turn()

    def add(self, request: Request, key: str, start: StartRequest) -> None:
        """Call `start(request)` in a turn of the access key `key`, or refuse the request."""
        backlog_mode = request.header(b"x-backlog")
        wait_s = self._find_wait_s(key, request.queued_at)
        is_full = len(self.waiting) >= self._length_max
        if (is_full or backlog_mode == "full") and wait_s > SHORT_WAIT_S:
            # Anybody can send the header, so it affects others only if they are far behind anyway.
            if wait_s > REQUEST_S:
                self._begin_overload(key, request.queued_at)
            self._refuse(request, "connection table" if is_full else "request queue")
            return
        if backlog_mode == "return":
            if wait_s > SHORT_QUEUE_S:
                _return_to_balancer(request)
                return
            self._returnable[request] = None
        self.waiting[request] = key, start
        self._turns.add(key, request)
        request.on_abandoned = partial(self._handle_abandonment, key)
        self._ensure_turn()

    def _find_wait_s(self, key: str, now: float) -> float:
        oldest = next(iter(self._turns.items_of(key)), None)
        return 0.0 if oldest is None else now - oldest.queued_at

    def _handle_abandonment(self, key: str, request: Request) -> None:
        now = self._clock.seconds()
        age_s, wait_s = now - request.queued_at, self._find_wait_s(key, now)
        if key in self._turns and self._meters[key].count_abandonment(now, age_s, wait_s):
            self._begin_overload(key, now)
        # It would use up a turn, and make later clients seem to leave long before theirs.
        # A client that half-closes sooner may still wait for its response.
        if age_s >= SHORT_WAIT_S and request in self.waiting:
            self._remove(request)
            reject_overloaded(request, "request queue")

    def _begin_overload(self, key: str, now: float) -> None:
        self._overloaded_until.setdefault(key, now + OVERLOAD_S)

    def _ensure_turn(self) -> None:
        if not self._is_scheduled:
            self._is_scheduled = True
            self._schedule_turn(0)

    def _schedule_turn(self, delay_s: float) -> None:
        self._clock.callLater(delay_s, self._run_turn, self._clock.seconds() + delay_s)

    def _run_turn(self, due_at: float) -> None:
        now = self._clock.seconds()
        if now - due_at > RECHECK_INTERVAL_S:
            self.limit.lagged_at = now
        free_slots = self.limit.count_free_slots(now)
        try:
            self._refuse_expired(now)
            self._return_delayed(now)
            for _ in range(min(len(self.waiting), free_slots, TURN_REQUESTS_MAX)):
                self._start_next(now)
                if self._clock.seconds() - now >= TURN_S and self._check_busy():
                    break
        finally:
            self._is_scheduled = bool(self.waiting)
            if self._is_scheduled:
                self._schedule_turn(0 if free_slots else RECHECK_INTERVAL_S)

    def _refuse_expired(self, now: float) -> None:
        if self.wait_s > self._wait_max_s:
            key, _ = next(iter(self.waiting.values()))
            self._begin_overload(key, now)
        for key, until in list(self._overloaded_until.items()):
            if now >= until:
                del self._overloaded_until[key]
                self._meters.pop(key, None)
                continue
            oldest = islice(self._turns.items_of(key), TURN_REFUSALS_MAX)
            for request in list(takewhile(lambda r: r.queued_at < now - SHORT_WAIT_S, oldest)):
                self._remove(request)
                self._refuse(request)

    def _return_delayed(self, now: float) -> None:
        cutoff = now - SHORT_QUEUE_S
        while self._returnable and (request := next(iter(self._returnable))).queued_at < cutoff:
            self._remove(request)
            _return_to_balancer(request)

    def _start_next(self, now: float) -> None:
        """Start a request of the next key, if there is one that still has a connection."""
        while self.waiting:
            key = self._turns.next_key()
            requests = self._turns.items_of(key)
            request = next(reversed(requests) if key in self._overloaded_until else iter(requests))
            self._meters[key].count_turn()
            start = self._remove(request)
            # After a half-close, a read is still served, and the router rejects a write.
            if not (request.is_disconnected or request.finished):
                self.limit.add(request, now)
                start(request)
                return

    def _remove(self, request: Request) -> StartRequest:
        key, start = self.waiting.pop(request)
        self._turns.remove(key, request)
        self._returnable.pop(request, None)
        if key not in self._turns:
            self._meters.pop(key, None)
            self._overloaded_until.pop(key, None)
        return start

    def _refuse(self, request: Request, resource: str = "request queue") -> None:
        self.refused_count += 1
        # A balancer retries 503 on other nodes, each time closing a connection, so it may opt out.
        wants_429 = request.header(b"x-overload-status") == "429"
        reject_overloaded(request, resource, 429 if wants_429 else 503)


def _return_to_balancer(request: Request) -> None:
    request.is_shed = True
    request.respond_with_result(_TOO_EARLY)


def reject_overloaded(request: Request, resource: str, status: int = 503) -> None:
    """Refuse a request that has not started, because `resource` is exhausted."""
    request.is_shed = True
    error = Overloaded(resource)
    error.is_rejection = True
    add_outcome_header(request, error)
    request.respond_with_error(error, status)
