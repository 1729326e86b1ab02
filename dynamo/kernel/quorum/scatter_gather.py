"""Scatter-gather: send requests to several nodes and wait until enough have responded.

`ScatterGather` tracks pending, answered and failed requests. `HedgedRequest` adds hedging: it
queries as few nodes as possible, and another whenever one fails or is slow.
"""

from collections.abc import Callable, Hashable, Iterable, Sequence, Set
from enum import Enum, auto
from math import inf

from twisted.internet.defer import CancelledError, Deferred, TimeoutError
from twisted.internet.interfaces import IDelayedCall, IReactorTime
from twisted.python.failure import Failure

from dynamo.errors import DynamoError
from dynamo.kernel.quorum.hedging import HedgeTimer
from dynamo.kernel.quorum.timeout_queue import Timeout, TimeoutQueue
from dynamo.log import make_logger
from dynamo.runtime import timeline

POSTPONEMENT_MIN_S = 0.005
"""A hedge that is due sooner than this is sent at once."""


log = make_logger()


class GatherPhase(Enum):
    """The state of a `ScatterGather`. Another wait may begin after one is over."""

    NEW = auto()
    """No wait has begun. Requests may already be pending."""
    WAITING = auto()
    """A wait is in progress, and no client request is charged for it."""
    CHARGING = auto()
    """A wait is in progress, and is charged to a client request's latency trace."""
    OVER = auto()
    """The last wait has ended. Responses are still recorded, but errors query no further node."""


_WAITING_PHASES = (GatherPhase.WAITING, GatherPhase.CHARGING)


class ScatterGather[K: Hashable, T]:
    """Collects responses of type `T` from several nodes.

    Requests are keyed by node name, or by a tuple that starts with it. `hedge_timer` sets the
    hedging delay (`on_hedge_timeout`), which is fixed unless it is a `HedgeTimer`. Requests are
    never cancelled, which would close the connection to a slow node, so responses are still
    recorded after a wait ends.
    """

    timeout_s = inf
    """The client's timeout, if it is shorter than the wait. No hedge is postponed beyond half."""

    _wait_started_at = _hedged_at = 0.0
    _timer_due_at = inf
    _overdue: Set[K] = frozenset()
    """The pending requests that the last hedge is racing against."""

    def __init__(self, clock: IReactorTime, hedge_timer: TimeoutQueue | None = None) -> None:
        self.clock = clock
        self._hedge_timer = hedge_timer
        self._adaptive_timer = hedge_timer if isinstance(hedge_timer, HedgeTimer) else None
        self.pending: set[K] = set()
        """The pending requests."""
        self.responses: dict[K, T] = {}
        self.errors: dict[K, BaseException] = {}
        """The errors of failed requests, in arrival order."""
        self._phase = GatherPhase.NEW
        self._is_enough: Callable[[], bool] | None = None
        self._waiter: Deferred[None] | None = None
        self._timer: IDelayedCall | Timeout | None = None
        self._deadline = inf
        self._hook_depth = 0
        """Nesting depth of hook calls. A request that a hook sends may complete synchronously."""
        self._timeline = timeline.current.get()
        self._current_key: K | None = None
        """The request whose completion is being handled."""

    def track(self, key: K, deferred: Deferred[T]) -> None:
        """Track a request, given the Deferred of its response."""
        self.errors.pop(key, None)
        self.pending.add(key)
        deferred.addBoth(self._on_result, key)

    def wait(self, timeout_s: float, is_enough: Callable[[], bool] | None = None) -> Deferred[None]:
        """Fire when enough responses have arrived, no more can arrive, or `timeout_s` have passed.

        `is_enough` overrides the method of that name. Cancelling the Deferred ends the wait.
        """
        waiter = self._waiter = Deferred(self._stop)
        self._is_enough = is_enough
        self.begin(timeout_s)
        return waiter

    def begin(self, timeout_s: float = inf) -> None:
        """Start waiting without a Deferred. `finish` is called when the wait ends."""
        if self._phase not in _WAITING_PHASES:
            self._phase = GatherPhase.WAITING
        self.advance()
        if self._phase in _WAITING_PHASES:
            if self._timeline is not None and self._phase is GatherPhase.WAITING:
                self._phase = GatherPhase.CHARGING
                self._timeline.begin(self)
            self._wait_started_at = self._hedged_at = self.clock.seconds()
            self._deadline = self._wait_started_at + timeout_s
            self._set_timer(
                inf if self._hedge_timer is None else self._hedge_timer.seconds, timeout_s
            )

    def advance(self) -> None:
        """End the wait if it is satisfied; otherwise query another node if nothing is pending."""
        while self._phase in _WAITING_PHASES and not self._hook_depth:
            if self._is_enough is None:
                self.update_verdict()
                is_enough = self.is_enough()
            else:
                is_enough = self._is_enough()
            if is_enough or not (self.pending or self.query_next()):
                self._end()
            elif self.pending:
                return

    @property
    def is_over(self) -> bool:
        """True after a wait has ended, until the next begins."""
        return self._phase is GatherPhase.OVER

    @property
    def category(self) -> str:
        """The nodes that the request trace blames for this wait: the last to respond, or all
        pending."""
        if self._current_key is not None:
            return _node_of(self._current_key)
        return " ".join(sorted({*map(_node_of, self.pending)})) or timeline.WORK

    @property
    def waited_s(self) -> float:
        """The duration of the current wait."""
        return self.clock.seconds() - self._wait_started_at

    def detach_request_trace(self) -> None:
        """Record that the client no longer waits, and stop charging its request trace."""
        if self._timeline is not None and self._phase is GatherPhase.CHARGING:
            self._phase = GatherPhase.WAITING
            self._timeline.end(self)

    def describe_failures(self) -> str:
        """Describe the failed and pending requests, for an error message."""
        errors = sorted(self.errors.items(), key=lambda item: str(item[0]))
        failures = [
            str(e) if isinstance(e, DynamoError) else f"no answer from {n}" for n, e in errors
        ]
        pending = (
            [f"no answer from {', '.join(sorted(map(str, self.pending)))}"] if self.pending else []
        )
        return "; ".join([*failures, *pending])

    # The hooks for subclasses.

    def update_verdict(self) -> None:
        """Evaluate the responses so far. Called before `is_enough`, and only during a wait."""

    def is_enough(self) -> bool:
        """Return True if the wait can end although requests are pending."""
        return False

    def query_next(self) -> bool:
        """Send the request to one more node. Return False if none is left."""
        return False

    def hedge_candidates(self) -> Iterable[str]:
        """Return the nodes of which the fastest sets the hedging delay."""
        return map(_node_of, self.pending)

    def on_response(self, key: K, response: T) -> None:
        self.responses[key] = response

    def on_error(self, key: K, error: BaseException) -> None:
        """Record a node's error and query another node instead."""
        self.errors[key] = error
        if not self.is_over:
            self.query_next()

    def on_hedge_timeout(self, remaining_s: float) -> float:
        """Send a hedged request, with `remaining_s` until the deadline. Return the delay until the
        next."""
        assert self._hedge_timer is not None
        return self._hedge_timer.seconds if self.query_next() else inf

    def finish(self) -> None:
        """Called when the wait ends."""

    def _on_result(self, result: T | Failure, key: K) -> None:
        self.pending.discard(key)
        self._current_key = key
        self._hook_depth += 1
        try:
            if not isinstance(result, Failure):
                if self._adaptive_timer is not None:
                    self._adaptive_timer.add_response()
                    if self._overdue:
                        self._charge_useless_hedge(key, self._adaptive_timer)
                self.on_response(key, result)
            else:
                if not result.check(DynamoError, CancelledError, TimeoutError):
                    log.failure("Internal error in a request to a peer", result)
                assert result.value is not None
                self.on_error(key, result.value)
        except Exception:  # An errback for this would cost time with every answer.
            log.failure("Internal error while handling a peer's response")
        finally:
            self._hook_depth -= 1
        if self._phase in _WAITING_PHASES:
            self.advance()
        self._current_key = None

    def _charge_useless_hedge(self, responder: K, timer: HedgeTimer) -> None:
        """Charge the last hedge to the budget if all overdue requests have beaten it."""
        if self._overdue == {responder}:
            timer.add_useless_hedge()
        self._overdue = self._overdue - {responder} if responder in self._overdue else frozenset()

    def _set_timer(self, delay_s: float, remaining_s: float) -> None:
        self._timer_due_at = self.clock.seconds() + delay_s
        if self._hedge_timer is not None and delay_s == self._hedge_timer.seconds <= remaining_s:
            self._timer = self._hedge_timer.start_timeout(self._on_timeout)
        elif delay_s < remaining_s:
            self._timer = self.clock.callLater(delay_s, self._on_timeout)
        elif remaining_s < inf:
            self._timer = self.clock.callLater(max(remaining_s, 0.0), self._on_timeout, True)

    def _on_timeout(self, is_last: bool = False) -> None:
        self._timer = None
        remaining_s = self._deadline - self.clock.seconds()
        if is_last or remaining_s <= 0:
            self._end()
            return
        delay_s = self._time_until_hedge_s()
        if delay_s >= POSTPONEMENT_MIN_S:
            self._set_timer(delay_s, remaining_s)
        elif (
            self._adaptive_timer and self.clock.seconds() - self._timer_due_at > POSTPONEMENT_MIN_S
        ):
            # This process was busy or paused, and may not have read the responses yet.
            self._set_timer(POSTPONEMENT_MIN_S, remaining_s)
            self._timer_due_at = inf
        else:
            self._set_timer(self._hedge(remaining_s), remaining_s)
        self.advance()

    def _time_until_hedge_s(self) -> float:
        """Return the time until the next hedge is due, given the peers' latencies."""
        if self._adaptive_timer is None:
            return 0.0
        due_at = self._hedged_at + self._adaptive_timer.delay_s(self.hedge_candidates())
        halfway_at = (
            self._wait_started_at + min(self.timeout_s, self._deadline - self._wait_started_at) / 2
        )
        return min(due_at, halfway_at) - self.clock.seconds()

    def _hedge(self, remaining_s: float) -> float:
        """Call `on_hedge_timeout`, and remember which requests were overdue."""
        overdue = set(self.pending)
        self._hedged_at = self.clock.seconds()
        self._hook_depth += 1
        try:
            delay_s = self.on_hedge_timeout(remaining_s)
        finally:
            self._hook_depth -= 1
        if not self.pending <= overdue:
            self._overdue = overdue & self.pending
        return delay_s

    def _end(self) -> None:
        waiter = self._waiter
        self._stop()
        self.finish()
        if waiter is not None:
            waiter.callback(None)

    def _stop(self, _: object = None) -> None:
        self.detach_request_trace()
        timer = self._timer
        self._phase = GatherPhase.OVER
        self._timer = self._waiter = self._is_enough = None
        if timer is not None:
            timer.cancel()


def _node_of(key: Hashable) -> str:
    return str(key[0] if isinstance(key, tuple) else key)


class HedgedRequest[T](ScatterGather[str, T]):
    """A hedged request that queries nodes in preference order until `needed` have responded.

    The callback `send` sends it to one node. Each failure or hedging timeout adds the next node.
    """

    def __init__(
        self,
        send: Callable[[str], Deferred[T]],
        names: Sequence[str],
        needed: int,
        hedge_timer: TimeoutQueue,
    ) -> None:
        ScatterGather.__init__(self, hedge_timer.clock, hedge_timer)
        self._send = send
        self._candidates = list(names)
        self._needed = needed

    def start(self, timeout_s: float) -> Deferred[None]:
        """Send the minimum number of requests, and wait up to `timeout_s` for a quorum."""
        while not self.is_quorum(self.pending | self.responses.keys()) and self.query_next():
            pass
        return self.wait(timeout_s)

    @property
    def error(self) -> DynamoError | None:
        """Return the most recent error from any node, or None."""
        errors = [error for error in self.errors.values() if isinstance(error, DynamoError)]
        return errors[-1] if errors else None

    def is_enough(self) -> bool:
        return self.is_quorum(self.responses.keys())

    def query_next(self) -> bool:
        if not self._candidates:
            return False
        name = self._candidates.pop(0)
        self.track(name, self._send(name))
        return True

    def hedge_candidates(self) -> Iterable[str]:
        return (*self.pending, *self._candidates[:1])

    def is_quorum(self, names: Set[str]) -> bool:
        """Return True if responses from these nodes would form a quorum."""
        return len(names) >= self._needed
