"""Readiness and status notifications for systemd, using the sd_notify(3) protocol.

The node reports READY once its ports are open. It does not wait for peers, which may be down and
would block the boot; `systemctl status` shows what it is waiting for. The protocol needs only a
socket, and the Python packages for it are unmaintained or need a C compiler.
"""

import socket
from collections.abc import Callable
from contextlib import suppress

from twisted.internet.interfaces import IReactorTime

from dynamo.ops.problems.rules.snapshot import Problem
from dynamo.runtime.repeater import Repeater

UNREADY_POLL_S = 0.25
"""The status polling interval while the node is not ready."""
READY_POLL_S = 5.0
"""The status polling interval while the node is ready."""


class SystemdNotifier:
    """Notifies the socket `address` (`NOTIFY_SOCKET`). Does nothing if it is ""."""

    def __init__(
        self, address: str, readiness_problem: Callable[[], Problem | None], clock: IReactorTime
    ) -> None:
        # The names of abstract sockets begin with a NUL, which no environment variable can have.
        self._address = f"\0{address[1:]}" if address.startswith("@") else address
        self._readiness_problem = readiness_problem
        self._reported_status = ""
        self._updates = Repeater(clock, self._update)

    def start(self) -> None:
        """Report that the node has started, and from then on its status. Its ports must be open."""
        if self._address:
            self._updates.wake(self._send_status_if_changed("READY=1\n"))

    async def _update(self) -> float:
        return self._send_status_if_changed()

    def _send_status_if_changed(self, prefix: str = "") -> float:
        """Send the status if it has changed. Return the seconds until the next check."""
        problem = self._readiness_problem()
        status = "Serving clients." if problem is None else " ".join(problem.says.splitlines())
        if status != self._reported_status:
            self._reported_status = status
            self._send(f"{prefix}STATUS={status}")
        return READY_POLL_S if problem is None else UNREADY_POLL_S

    def stop(self) -> None:
        self._updates.stop()
        if self._address:
            self._send("STOPPING=1\nSTATUS=Draining requests.")

    def _send(self, message: str) -> None:
        # A failed notification must not affect the node.
        with suppress(OSError), socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as sender:
            sender.setblocking(False)
            sender.sendto(message.encode(), self._address)
