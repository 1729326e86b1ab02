"""Ensures that only one of two processes executes a forwarded write, even if either stalls.

The sender adds a ticket to a shared `eventfd` semaphore for each write, and the receiver takes one
before starting it. If the sender takes back N tickets, its last N writes will never start.
"""

import os
import sys


class TicketSemaphore:
    """An `eventfd` semaphore, either new or wrapping `handle`. The caller must `close` it."""

    handle: int

    def __init__(self, handle: int | None = None) -> None:
        if sys.platform != "linux":
            raise NotImplementedError("A node with several processes requires Linux.")
        flags = os.EFD_SEMAPHORE | os.EFD_NONBLOCK | os.EFD_CLOEXEC
        self.handle = os.eventfd(0, flags) if handle is None else handle

    def add(self) -> None:
        if sys.platform == "linux":
            os.eventfd_write(self.handle, 1)

    def take(self) -> bool:
        """Decrement the semaphore. Return False if it is already zero."""
        if sys.platform != "linux":
            return False
        try:
            os.eventfd_read(self.handle)
        except BlockingIOError:
            return False
        return True

    def take_all(self) -> int:
        """Drain the semaphore, and return its previous value."""
        return sum(iter(self.take, False))

    def close(self) -> None:
        os.close(self.handle)
