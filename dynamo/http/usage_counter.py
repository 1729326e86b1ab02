"""The hook that counts each client request once. Implemented in `dynamo.features.usage.meter`."""

from typing import Any, Protocol

PROGRESS_BYTES = 64 * 1024
"""A body beyond this size is counted while it is transferred."""


class UsageCounter(Protocol):
    def count_progress(self, request: Any) -> None:
        """Count the bytes that a running `Request` has transferred so far."""

    def count_end(self, request: Any, is_error: bool) -> None:
        """Count a `Request` that has ended in any way."""
