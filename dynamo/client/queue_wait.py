"""Distinguishes a busy node from a frozen one while a request waits.

Both are silent on the request's connection, but a busy node responds to health checks, which bypass
its queue. Resending the request would add load, and lose its place in the queue.
"""

from collections.abc import Callable
from socket import socket
from typing import Protocol

QUEUE_S = 75.0
"""How much longer than its read timeout a request waits for a busy node. The sum exceeds the
timeouts of the node and of the generated load balancer files."""

CHECK_INTERVAL_S = 5.0
"""The interval of the health checks."""


class NodeHealthChecker(Protocol):
    def check_health(self, node: str, timeout_s: float) -> float:
        """Return when an address last responded, after a health check if one is due."""


class QueueTimeout(TimeoutError):
    """A request got no response, although its address still responds to health checks."""


class RequestTimeoutExtender:
    """Extends the timeouts of a request to the address `node` while that responds."""

    def __init__(self, source: NodeHealthChecker, node: str, now: Callable[[], float]) -> None:
        self._source = source
        self._node = node
        self._now = now

    def run[T](self, sock: socket, operation: Callable[[], T], timeout_s: float) -> T:
        """Repeat one `send` or `recv` until the node has been silent for `timeout_s`."""
        deadline = self._now() + timeout_s
        final_deadline = deadline + QUEUE_S
        while (remaining_s := deadline - self._now()) > 0:
            sock.settimeout(min(CHECK_INTERVAL_S, remaining_s))
            try:
                return operation()
            except TimeoutError:
                # Half of the time remains for a response that arrives during the check.
                responded_at = self._source.check_health(self._node, (deadline - self._now()) / 2)
                deadline = min(final_deadline, max(deadline, responded_at + timeout_s))
        raise QueueTimeout if deadline == final_deadline else TimeoutError
