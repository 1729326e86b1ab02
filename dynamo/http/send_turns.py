"""Bounds the bytes that all downloads of a port send in one reactor iteration.

Every step of a request takes an iteration, so hundreds of fast downloads would delay all others
by seconds. A download that has to give way continues in a later iteration, and the reactor does
not sleep in between. It thus loses no time unless there is other work.
"""

from functools import partial

import attrs
from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IReactorTime

from dynamo.http.turns import KeyTurns

TURN_BYTES = 1024 * 1024
"""A download needs another turn after sending this much."""

TURNS_PER_ITERATION = 4


class SendTurns:
    def __init__(self, clock: IReactorTime) -> None:
        self._clock = clock
        self._waiting = KeyTurns[Deferred[None]]()
        self._free_turns = TURNS_PER_ITERATION
        self._is_scheduled = False

    @property
    def has_queue(self) -> bool:
        return bool(self._waiting)

    async def take(self, key: str) -> None:
        """Wait until a download of the access key `key` may continue."""
        if self._free_turns:
            self._free_turns -= 1
            return
        turn: Deferred[None] = Deferred(partial(self._waiting.remove, key))
        self._waiting.add(key, turn)
        self._schedule()
        await turn

    def _schedule(self) -> None:
        if not self._is_scheduled:
            self._is_scheduled = True
            self._clock.callLater(0, self._run_turns)

    def _run_turns(self) -> None:
        self._is_scheduled = False
        turns_left = TURNS_PER_ITERATION
        while self._waiting and turns_left:
            turns_left -= 1
            key = self._waiting.next_key()
            turn = next(iter(self._waiting.items_of(key)))
            self._waiting.remove(key, turn)
            turn.callback(None)
        if self._waiting:
            self._schedule()
        else:
            self._free_turns = turns_left


@attrs.define(eq=False, repr=False)
class SendAllowance:
    """What one download of the access key `key` may still send. Implements `timeline.Allowance`."""

    _turns: SendTurns
    _key: str
    bytes_left: int = TURN_BYTES

    @property
    def is_contended(self) -> bool:
        return self._turns.has_queue

    async def renew(self) -> None:
        await self._turns.take(self._key)
        self.bytes_left = TURN_BYTES
