"""The condition of a write, such as `If-Match`. `dynamo.features.conditional_writes` decides on
it."""

from __future__ import annotations

from collections.abc import Callable
from typing import Literal

import attrs

from dynamo.kernel.model.record import Version

Refusal = Literal["differs", "missing"]
"""The reason why a condition does not hold: the file is not as the client expects, or there is none
although the condition needs one."""

Condition = Callable[[Version | None], Refusal | None]
"""A function that gets the current version of a file, or None, and returns None if the write may
happen. It must not look at the version's content."""


@attrs.frozen
class Guard:
    """A condition that the store adds by itself, because a right depends on the current version.

    The client has not asked for it. So a bucket that takes no conditions writes without it.
    """

    allows: Callable[[Version], bool]
    """Returns True if the client may replace or delete this version."""

    error: Callable[[], Exception]
    """Returns the error for a client that may not."""

    def __call__(self, current: Version | None) -> Refusal | None:
        return None if current is None or self.allows(current) else "differs"


def with_guard(condition: Condition | None, guard: Guard | None) -> Condition | None:
    """Return a condition that holds if the client's own and the guard hold. Each may be None."""
    if condition is None or guard is None:
        return condition or guard
    return lambda current: guard(current) or condition(current)
