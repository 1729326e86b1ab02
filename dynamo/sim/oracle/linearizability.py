"""A linearizability checker for the history of one file (Herlihy and Wing, 1990).

It uses the search of Wing and Gong (1993) with memoization (Lowe, 2017). The file is modelled as a
register that holds a write id or `ABSENT`.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from math import inf
from typing import Literal

import attrs

ABSENT = ""
"""The state of a file that does not exist."""

STEPS_MAX = 200_000
"""Maximum number of search states to explore."""


@attrs.frozen
class ClientCall:
    """One operation in the history. A read is modelled as a precondition without an effect."""

    name: str
    begun: float
    ended: float

    needs: str | None = None
    """The state required for success, or None if unconditional."""

    leaves: str | None = None
    """The state after a success, or None if the request changes nothing."""

    answer: Literal["done", "differs", "unknown"] = "done"
    """The result that the client observed.

    "differs": the file exists but fails the precondition. "unknown": the operation may take effect
    at any time after it began, or never.
    """

    def after(self, state: str) -> str | None:
        """Return the state after this call, or None if it cannot happen in `state`."""
        if self.answer == "differs":
            return None if state in (ABSENT, self.needs) else state
        if self.needs not in (None, state):
            return None
        return state if self.leaves is None else self.leaves

    @property
    def is_read_only(self) -> bool:
        """True if the operation leaves the state unchanged."""
        return self.leaves is None or self.answer == "differs"


@attrs.frozen
class Contradiction:
    """The point at which the longest valid linearization gets stuck."""

    call: ClientCall
    """The earliest completed operation that could not be linearized."""

    state: str
    """The file's state at the end of the longest linearization."""

    is_proven: bool
    """False if the search hit its step limit."""


@attrs.frozen
class _Prefix:
    """A partial linearization: bitsets of the operations applied, and the resulting state."""

    answered: int
    unknown: int
    state: str


def find_contradiction(
    calls: Iterable[ClientCall], steps_max: int = STEPS_MAX
) -> Contradiction | None:
    """Return None if the history of an initially absent file is linearizable."""
    search = _Search(list(calls))
    longest_prefix = _Prefix(0, 0, ABSENT)
    stack = [longest_prefix]
    is_proven = False
    for _ in range(steps_max):
        prefix = stack.pop()
        if _first_missing(prefix.answered) == len(search.answered):
            return None
        longest_prefix = max(
            longest_prefix, prefix, key=lambda candidate: _first_missing(candidate.answered)
        )
        stack += reversed(
            [extension for extension in search.longer(prefix) if search.is_new(extension)]
        )
        if not stack:
            is_proven = True
            break
    return Contradiction(
        search.answered[_first_missing(longest_prefix.answered)], longest_prefix.state, is_proven
    )


class _Search:
    """Generates and memoizes partial linearizations."""

    def __init__(self, calls: list[ClientCall]) -> None:
        self.answered = sorted((c for c in calls if c.answer != "unknown"), key=lambda c: c.ended)
        self._unknown = [c for c in calls if c.answer == "unknown" and not c.is_read_only]
        self._unknown.sort(key=lambda call: call.begun)
        self._needed = {ABSENT, *(call.needs for call in calls)}
        self._seen: dict[tuple[int, str], list[int]] = {}
        self._earliest = [inf]
        """Element i is the earliest start time of the operations in `answered[i:]`."""
        for call in reversed(self.answered):
            self._earliest.append(min(call.begun, self._earliest[-1]))
        self._earliest.reverse()

    def longer(self, prefix: _Prefix) -> Iterator[_Prefix]:
        """Yield the extensions of a partial linearization by one operation, most promising
        first."""
        first_index = _first_missing(prefix.answered)
        deadline = self.answered[first_index].ended
        writes = []
        for index in range(first_index, len(self.answered)):
            if self._earliest[index] > deadline:
                break
            call = self.answered[index]
            if prefix.answered >> index & 1 or call.begun > deadline:
                continue
            state = call.after(prefix.state)
            if state is None:
                continue
            extension = _Prefix(prefix.answered | 1 << index, prefix.unknown, state)
            if call.is_read_only:
                yield extension  # Postponing a read-only operation never helps.
                return
            writes.append(extension)
        yield from writes
        yield from self._with_unknown(prefix, deadline)

    def _with_unknown(self, prefix: _Prefix, deadline: float) -> Iterator[_Prefix]:
        """Yield extensions of `prefix` by one operation of unknown outcome, skipping duplicates."""
        tried_effects = set()
        for index, call in enumerate(self._unknown):
            if call.begun > deadline:
                return
            state = call.after(prefix.state)
            effect = (call.needs, state if state in self._needed else None)
            if (
                state is not None
                and not prefix.unknown >> index & 1
                and effect not in tried_effects
            ):
                tried_effects.add(effect)
                yield _Prefix(prefix.answered, prefix.unknown | 1 << index, state)

    def is_new(self, prefix: _Prefix) -> bool:
        """Memoize a partial linearization, and return False if it is redundant.

        It is redundant if the same state was reached with a subset of its indeterminate operations.
        """
        visited_masks = self._seen.setdefault((prefix.answered, prefix.state), [])
        if any(mask & prefix.unknown == mask for mask in visited_masks):
            return False
        visited_masks.append(prefix.unknown)
        return True


def _first_missing(bits: int) -> int:
    """Return the index of the lowest unset bit."""
    return (~bits & bits + 1).bit_length() - 1
