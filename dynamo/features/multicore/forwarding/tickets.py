"""Lets exactly one of two processes carry out a change, although either may stand still.

The sender adds a ticket to a shared counter for each change that it passes. The receiver takes one
before it begins a change. The sender may take back all that are left, and so knows that its last so
many changes will never be begun. The counter is an `eventfd`, which wakes nobody.
"""

from __future__ import annotations

import os
import sys


class TicketCounter:
    """The counter with the descriptor `handle`, or a new one. It has to be closed."""

    handle: int

    def __init__(self, handle: int | None = None) -> None:
        if sys.platform != "linux":
            raise NotImplementedError("A node with several processes requires Linux.")
        flags = os.EFD_SEMAPHORE | os.EFD_NONBLOCK | os.EFD_CLOEXEC
        self.handle = os.eventfd(0, flags) if handle is None else handle

    def add(self) -> None:
        """Add a ticket."""
        if sys.platform == "linux":
            os.eventfd_write(self.handle, 1)

    def take(self) -> bool:
        """Take a ticket. Return False if none is left."""
        if sys.platform != "linux":
            return False
        try:
            os.eventfd_read(self.handle)
        except BlockingIOError:
            return False
        return True

    def take_all(self) -> int:
        """Take the tickets that are left, and return their number."""
        return sum(iter(self.take, False))

    def close(self) -> None:
        os.close(self.handle)
