"""Finds an order of the requests for one file that explains all their answers.

The answers are *linearizable* if each request can be given one moment between its begin and its
answer, so that a single copy of the file would have answered the same (Herlihy and Wing, 1990). The
search is that of Wing and Gong (1993), and remembers the states that it has seen (Lowe, 2017).

A state of the file is the name of its content, or `ABSENT`.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from math import inf
from typing import Literal

import attrs

ABSENT = ""
"""The state of a file that does not exist."""

STEPS_MAX = 200_000
"""States that a search looks at before it gives up."""


@attrs.frozen
class ClientCall:
    """A request and its answer. A read is a call that needs what it has shown, and leaves it."""

    name: str
    begun: float
    ended: float

    needs: str | None = None
    """The state in which the request succeeds, or None if it does so in any."""

    leaves: str | None = None
    """The state after a success, or None if the request changes nothing."""

    answer: Literal["done", "differs", "unknown"] = "done"
    """With "differs" there is a file, but not the needed one. A request with an unknown outcome
    takes effect at any time after its begin, or never."""

    def after(self, state: str) -> str | None:
        """Return the state after this call, or None if it cannot happen in `state`."""
        if self.answer == "differs":
            return None if state in (ABSENT, self.needs) else state
        if self.needs not in (None, state):
            return None
        return state if self.leaves is None else self.leaves

    @property
    def only_looks(self) -> bool:
        """True if the call changes no state."""
        return self.leaves is None or self.answer == "differs"


@attrs.frozen
class Contradiction:
    """The point at which the longest order of the calls ends."""

    call: ClientCall
    """The call with the earliest answer that is not in this order."""

    state: str
    """The state of the file after this order."""

    is_proven: bool
    """False if the search gave up before it had tried all orders."""


@attrs.frozen
class _Prefix:
    """The first calls of an order, as sets of bits, and the state that they leave."""

    answered: int
    unknown: int
    state: str


def find_contradiction(
    calls: Iterable[ClientCall], steps_max: int = STEPS_MAX
) -> Contradiction | None:
    """Return None if some order explains the calls for a file that was absent at first."""
    search = _Search(list(calls))
    best = _Prefix(0, 0, ABSENT)
    stack, is_proven = [best], False
    for _ in range(steps_max):
        prefix = stack.pop()
        if _first_missing(prefix.answered) == len(search.answered):
            return None
        best = max(best, prefix, key=lambda each: _first_missing(each.answered))
        stack += reversed([longer for longer in search.longer(prefix) if search.is_new(longer)])
        if not stack:
            is_proven = True
            break
    return Contradiction(search.answered[_first_missing(best.answered)], best.state, is_proven)


class _Search:
    """The calls, and the prefixes of their orders that were found so far."""

    def __init__(self, calls: list[ClientCall]) -> None:
        self.answered = sorted((c for c in calls if c.answer != "unknown"), key=lambda c: c.ended)
        self._unknown = [c for c in calls if c.answer == "unknown" and not c.only_looks]
        self._unknown.sort(key=lambda call: call.begun)
        self._needed = {ABSENT, *(call.needs for call in calls)}
        self._seen: dict[tuple[int, str], list[int]] = {}
        self._earliest = [inf]
        """The earliest begin of the answered calls from each one on."""
        for call in reversed(self.answered):
            self._earliest.append(min(call.begun, self._earliest[-1]))
        self._earliest.reverse()

    def longer(self, prefix: _Prefix) -> Iterator[_Prefix]:
        """Yield the prefixes with one more call, the most promising first."""
        first = _first_missing(prefix.answered)
        until, writes = self.answered[first].ended, []
        for number in range(first, len(self.answered)):
            if self._earliest[number] > until:
                break
            call = self.answered[number]
            if prefix.answered >> number & 1 or call.begun > until:
                continue
            state = call.after(prefix.state)
            if state is None:
                continue
            taken = _Prefix(prefix.answered | 1 << number, prefix.unknown, state)
            if call.only_looks:
                yield taken  # No order can be better for taking this call later.
                return
            writes.append(taken)
        yield from writes
        yield from self._with_unknown(prefix, until)

    def _with_unknown(self, prefix: _Prefix, until: float) -> Iterator[_Prefix]:
        """Yield the prefixes in which a call without an answer takes effect next.

        Of calls that no other call can tell apart, only the earliest is tried.
        """
        tried = set()
        for number, call in enumerate(self._unknown):
            if call.begun > until:
                return
            state = call.after(prefix.state)
            effect = (call.needs, state if state in self._needed else None)
            if state is not None and not prefix.unknown >> number & 1 and effect not in tried:
                tried.add(effect)
                yield _Prefix(prefix.answered, prefix.unknown | 1 << number, state)

    def is_new(self, prefix: _Prefix) -> bool:
        """Note a prefix. Return False if an earlier one came as far with fewer unknown calls."""
        earlier = self._seen.setdefault((prefix.answered, prefix.state), [])
        if any(used & prefix.unknown == used for used in earlier):
            return False
        earlier.append(prefix.unknown)
        return True


def _first_missing(bits: int) -> int:
    """Return the number of the lowest bit that is not set."""
    return (~bits & bits + 1).bit_length() - 1
