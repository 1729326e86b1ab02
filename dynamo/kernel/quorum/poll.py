"""The one way to ask several nodes and wait for enough of them.

A `Poll` knows which questions are open, which were answered and which have failed. Its user says
whom to ask and what is enough, by a function or in a subclass. `Inquiry` is the subclass for the
most frequent case: ask as few nodes as possible, and the next one if a node fails or is slow.
"""

from __future__ import annotations

from collections.abc import Callable, Hashable, Sequence, Set
from math import inf
from typing import Generic, TypeVar

from twisted.internet.defer import CancelledError, Deferred, TimeoutError
from twisted.internet.interfaces import IDelayedCall, IReactorTime
from twisted.python.failure import Failure

from dynamo.errors import DynamoError
from dynamo.kernel.quorum.timeout_queue import Timeout, TimeoutQueue
from dynamo.log import make_logger
from dynamo.runtime import timeline

ASK_NEXT_AFTER_S = 0.15
"""Seconds of silence after which the next node is asked as well."""

K = TypeVar("K", bound=Hashable)
T = TypeVar("T")

log = make_logger()


class Poll(Generic[K, T]):
    """Questions to several nodes, and their answers of the type `T`.

    Each question has a name of the type `K`, which is that of its node, or a tuple that begins with
    that. If there is a `pace`, `note_silence` is called after its seconds.

    Questions are never cancelled, because that would close the connection to a slow node. So
    answers are still noted after a wait has ended.
    """

    def __init__(self, clock: IReactorTime, pace: TimeoutQueue | None = None) -> None:
        self.clock, self._pace = clock, pace
        self.open: set[K] = set()
        """The questions that have neither an answer nor an error yet."""
        self.answers: dict[K, T] = {}
        self.errors: dict[K, BaseException] = {}
        """The answers and the errors, each in the order of their arrival."""
        self.is_over = False
        """True after a wait has ended."""
        self._is_waiting = False
        self._is_enough: Callable[[], bool] | None = None
        self._done: Deferred[None] | None = None
        self._timer: IDelayedCall | Timeout | None = None
        self._until = inf
        self._noting = 0
        """Calls of the hooks that are in progress. A question that they ask may end at once."""
        self._timeline = timeline.current.get()
        self._is_awaited = False
        """True while the timeline of a client's request counts this wait."""
        self._last: K | None = None
        """The question that has ended last, while nothing else has happened since."""

    def ask(self, name: K, asked: Deferred[T]) -> None:
        """Add a question. `asked` is the Deferred of its answer."""
        self.errors.pop(name, None)
        self.open.add(name)
        asked.addBoth(self._ended, name)

    def wait(self, seconds: float, is_enough: Callable[[], bool] | None = None) -> Deferred[None]:
        """Fire when the answers are enough, when no more can come, or after so many `seconds`.

        `is_enough` takes the place of the method. To cancel the result ends the wait.
        """
        done = self._done = Deferred(self._stop)
        self._is_enough = is_enough
        self.begin(seconds)
        return done

    def begin(self, seconds: float = inf) -> None:
        """Begin a wait whose end only `finish` learns."""
        self._is_waiting, self.is_over = True, False
        self.go_on()
        if self._is_waiting:
            if self._timeline is not None and not self._is_awaited:
                self._is_awaited = True
                self._timeline.begin(self)
            self._until = self.clock.seconds() + seconds
            self._set_timer(inf if self._pace is None else self._pace.seconds, seconds)

    def go_on(self) -> None:
        """End the wait if that is due. Ask another node if the answers so far are too few, and no
        question is open."""
        while self._is_waiting and not self._noting:
            is_enough = self.is_enough() if self._is_enough is None else self._is_enough()
            if is_enough or not (self.open or self.ask_next()):
                self._end()
            elif self.open:
                return

    @property
    def place(self) -> str:
        """The node whose answer has ended the wait, or else those that have not answered."""
        if self._last is not None:
            return _node_of(self._last)
        return " ".join(sorted({*map(_node_of, self.open)})) or timeline.WORK

    def release_request(self) -> None:
        """Note that the client's request waits no longer, although the questions may go on."""
        if self._timeline is not None and self._is_awaited:
            self._is_awaited = False
            self._timeline.end(self)

    def missing_answers(self) -> str:
        """Return one clause that says which nodes gave no answer, and why."""
        errors = sorted(self.errors.items(), key=lambda each: str(each[0]))
        said = [str(e) if isinstance(e, DynamoError) else f"no answer from {n}" for n, e in errors]
        silent = [f"no answer from {', '.join(sorted(map(str, self.open)))}"] if self.open else []
        return "; ".join([*said, *silent])

    # The hooks for subclasses.

    def is_enough(self) -> bool:
        """Return True if the wait can end although questions are open."""
        return False

    def ask_next(self) -> bool:
        """Ask one more node. Return False if there is none."""
        return False

    def note_answer(self, name: K, answer: T) -> None:
        """Take an answer."""
        self.answers[name] = answer

    def note_error(self, name: K, error: BaseException) -> None:
        """Take the error of a node, and ask another one in its place."""
        self.errors[name] = error
        if not self.is_over:
            self.ask_next()

    def note_silence(self, left_s: float) -> float:
        """Ask another node because the answers are late. The wait may last `left_s` seconds longer.

        Return the seconds after which this is called again.
        """
        assert self._pace is not None
        self.ask_next()
        return self._pace.seconds

    def finish(self) -> None:
        """Take the end of the wait."""

    # What drives the hooks.

    def _ended(self, result: T | Failure, name: K) -> None:
        self.open.discard(name)
        self._last = name
        self._noting += 1
        try:
            if not isinstance(result, Failure):
                self.note_answer(name, result)
            else:
                if not result.check(DynamoError, CancelledError, TimeoutError):
                    log.failure("A bug in this program stopped a request to a node", result)
                assert result.value is not None
                self.note_error(name, result.value)
        except Exception:  # An errback for this would cost time with every answer.
            log.failure("A bug in this program stopped the handling of a node's answer")
        finally:
            self._noting -= 1
        if self._is_waiting:
            self.go_on()
        self._last = None

    def _set_timer(self, seconds: float, left_s: float) -> None:
        if self._pace is not None and seconds == self._pace.seconds <= left_s:
            self._timer = self._pace.start_timeout(self._late)
        elif seconds < left_s:
            self._timer = self.clock.callLater(seconds, self._late)
        elif left_s < inf:
            self._timer = self.clock.callLater(max(left_s, 0.0), self._late, True)

    def _late(self, is_last: bool = False) -> None:
        self._timer, left_s = None, self._until - self.clock.seconds()
        if is_last or left_s <= 0:
            self._end()
            return
        self._noting += 1
        try:
            seconds = self.note_silence(left_s)
        finally:
            self._noting -= 1
        self._set_timer(seconds, left_s)
        self.go_on()

    def _end(self) -> None:
        done = self._done
        self._stop()
        self.finish()
        if done is not None:
            done.callback(None)

    def _stop(self, _: object = None) -> None:
        self.release_request()
        timer = self._timer
        self._is_waiting, self.is_over = False, True
        self._timer = self._done = self._is_enough = None
        if timer is not None:
            timer.cancel()


def _node_of(question: Hashable) -> str:
    return str(question[0] if isinstance(question, tuple) else question)


class Inquiry(Poll[str, T]):
    """A question to the nodes in `names`, in this order, until enough of them have answered.

    `ask(name)` sends the question. More nodes than necessary may get it. `needed` is their number.
    After each `pace` of silence, and for each node that fails, the next one is asked as well.
    """

    def __init__(
        self,
        ask: Callable[[str], Deferred[T]],
        names: Sequence[str],
        needed: int,
        pace: TimeoutQueue,
    ) -> None:
        Poll.__init__(self, pace.clock, pace)
        self._send, self._left, self._needed = ask, list(names), needed

    def start(self, seconds: float) -> Deferred[None]:
        """Ask as many nodes as must answer, and `wait` for them."""
        while not self.suffice(self.open | self.answers.keys()) and self.ask_next():
            pass
        return self.wait(seconds)

    @property
    def error(self) -> DynamoError | None:
        """Return the last error that a node gave, or None."""
        errors = [each for each in self.errors.values() if isinstance(each, DynamoError)]
        return errors[-1] if errors else None

    def is_enough(self) -> bool:
        return self.suffice(self.answers.keys())

    def ask_next(self) -> bool:
        if not self._left:
            return False
        name = self._left.pop(0)
        self.ask(name, self._send(name))
        return True

    def suffice(self, names: Set[str]) -> bool:
        """Return True if the answers of these nodes would be enough."""
        return len(names) >= self._needed
