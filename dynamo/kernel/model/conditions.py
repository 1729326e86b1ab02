"""Write preconditions such as `If-Match`, enforced by `dynamo.features.conditional_writes`."""

from collections.abc import Callable
from typing import Literal

import attrs

from dynamo.kernel.model.record import Version

Refusal = Literal["differs", "missing"]
"""Why a precondition failed: the file does not match, or does not exist."""

Condition = Callable[[Version | None], Refusal | None]
"""Checks a file's current version (metadata only), and returns None to allow the write."""


@attrs.frozen
class PermissionGuard:
    """An implicit precondition for permissions that depend on the file's current version.

    It is skipped in buckets that do not support conditional writes.
    """

    allows: Callable[[Version], bool]
    """Returns True if the client may replace or delete this version."""

    error: Callable[[], Exception]
    """Builds the error to raise if the check fails."""

    order_stamp: int = 0
    """If set, the write also supersedes all writes before this timestamp, like a plain one. The
    guard may not have seen them, so it is then exact only against other conditional writes. That
    needs no strict quorum of plain writes, so every last-write-wins bucket supports it."""

    def __call__(self, version: Version | None) -> Refusal | None:
        return None if version is None or self.allows(version) else "differs"


def order_stamp_of(condition: Condition | None) -> int:
    """Return the `order_stamp` of a guard, or 0 for any other condition."""
    return condition.order_stamp if isinstance(condition, PermissionGuard) else 0


def with_guard(condition: Condition | None, guard: PermissionGuard | None) -> Condition | None:
    """Combine a client's precondition with a permission guard. Either may be None."""
    if condition is None or guard is None:
        return condition or guard
    return lambda version: guard(version) or condition(version)
