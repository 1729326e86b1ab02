"""A linearizability checker for the history of one file (Herlihy and Wing, 1990).

It uses the search of Wing and Gong (1993) with memoization (Lowe, 2017). The file is modelled as a
register that holds a write id or `ABSENT`.
"""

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
    started_at: float
    ended_at: float

    required_state: str | None = None
    """The state required for success, or None if unconditional."""

    new_state: str | None = None
    """The state after a success, or None if the request changes nothing."""

    outcome: Literal["done", "differs", "unknown"] = "done"
    """The result that the client observed.

    "differs": the file exists but fails the precondition. "unknown": the operation may take effect
    at any time after it began, or never.
    """

    def next_state(self, state: str) -> str | None:
        """Return the state after this call, or None if it cannot happen in `state`."""
        if self.outcome == "differs":
            return None if state in (ABSENT, self.required_state) else state
        if self.required_state not in (None, state):
            return None
        return state if self.new_state is None else self.new_state

    @property
    def is_read_only(self) -> bool:
        """True if the operation leaves the state unchanged."""
        return self.new_state is None or self.outcome == "differs"


@attrs.frozen
class LinearizationFailure:
    """The point at which the longest valid linearization gets stuck."""

    call: ClientCall
    """The earliest completed operation that could not be linearized."""

    state: str
    """The file's state at the end of the longest linearization."""

    is_proven: bool
    """False if the search hit its step limit."""


@attrs.frozen
class _PartialLinearization:
    """A partial linearization: bitsets of the operations applied, and the resulting state."""

    completed_bits: int
    unknown_bits: int
    state: str

    @property
    def first_open_index(self) -> int:
        """The index of the lowest unset bit of `completed_bits`."""
        return (~self.completed_bits & self.completed_bits + 1).bit_length() - 1


def find_contradiction(
    calls: Iterable[ClientCall], steps_max: int = STEPS_MAX
) -> LinearizationFailure | None:
    """Return None if the history of an initially absent file is linearizable."""
    search = _LinearizationSearch(list(calls))
    longest_prefix = _PartialLinearization(0, 0, ABSENT)
    stack = [longest_prefix]
    for _ in range(steps_max):
        prefix = stack.pop()
        if prefix.first_open_index == len(search.completed_calls):
            return None
        if prefix.first_open_index > longest_prefix.first_open_index:
            longest_prefix = prefix
        stack += reversed(list(filter(search.visit_prefix, search.extend_prefix(prefix))))
        if not stack:
            break
    call = search.completed_calls[longest_prefix.first_open_index]
    return LinearizationFailure(call, longest_prefix.state, is_proven=not stack)


class _LinearizationSearch:
    """Generates and memoizes partial linearizations."""

    def __init__(self, calls: list[ClientCall]) -> None:
        self.completed_calls = sorted(
            (c for c in calls if c.outcome != "unknown"), key=lambda c: c.ended_at
        )
        self._unknown_calls = [c for c in calls if c.outcome == "unknown" and not c.is_read_only]
        self._unknown_calls.sort(key=lambda call: call.started_at)
        self._required_states = {ABSENT, *(call.required_state for call in calls)}
        self._visited_states: dict[tuple[int, str], list[int]] = {}
        self._earliest_starts = [inf]
        """Element i is the earliest start time of `completed_calls[i:]`."""
        for call in reversed(self.completed_calls):
            self._earliest_starts.append(min(call.started_at, self._earliest_starts[-1]))
        self._earliest_starts.reverse()

    def extend_prefix(self, prefix: _PartialLinearization) -> Iterator[_PartialLinearization]:
        """Yield the extensions of a partial linearization by one operation, most promising
        first."""
        first_index = prefix.first_open_index
        deadline = self.completed_calls[first_index].ended_at
        writes = []
        for index in range(first_index, len(self.completed_calls)):
            if self._earliest_starts[index] > deadline:
                break
            call = self.completed_calls[index]
            if prefix.completed_bits >> index & 1 or call.started_at > deadline:
                continue
            state = call.next_state(prefix.state)
            if state is None:
                continue
            extension = _PartialLinearization(
                prefix.completed_bits | 1 << index, prefix.unknown_bits, state
            )
            if call.is_read_only:
                yield extension  # Postponing a read-only operation never helps.
                return
            writes.append(extension)
        yield from writes
        yield from self._extend_with_unknown(prefix, deadline)

    def _extend_with_unknown(
        self, prefix: _PartialLinearization, deadline: float
    ) -> Iterator[_PartialLinearization]:
        """Yield extensions of `prefix` by one operation of unknown outcome, skipping duplicates."""
        tried_effects = set()
        for index, call in enumerate(self._unknown_calls):
            if call.started_at > deadline:
                return
            state = call.next_state(prefix.state)
            effect = (call.required_state, state if state in self._required_states else None)
            if (
                state is not None
                and not prefix.unknown_bits >> index & 1
                and effect not in tried_effects
            ):
                tried_effects.add(effect)
                yield _PartialLinearization(
                    prefix.completed_bits, prefix.unknown_bits | 1 << index, state
                )

    def visit_prefix(self, prefix: _PartialLinearization) -> bool:
        """Memoize a partial linearization, and return False if it is redundant.

        It is redundant if the same state was reached with a subset of its indeterminate operations.
        """
        visited_masks = self._visited_states.setdefault((prefix.completed_bits, prefix.state), [])
        if any(mask & prefix.unknown_bits == mask for mask in visited_masks):
            return False
        visited_masks.append(prefix.unknown_bits)
        return True
