"""Readiness and status notifications for systemd, using the sd_notify(3) protocol.

The node reports READY once its ports are open. It does not wait for peers, which may be down and
would block the boot; `systemctl status` shows what it is waiting for. The protocol needs only a
socket, and the Python packages for it are unmaintained or need a C compiler.
"""

from __future__ import annotations

import socket
from collections.abc import Callable
from contextlib import suppress
from typing import Any

from twisted.internet.interfaces import IDelayedCall

from dynamo.ops.problems.rules.snapshot import Problem

LOOK_S = 0.25
"""The status polling interval while the node is not ready."""
SERVING_S = 5.0
"""The status polling interval while the node is ready."""


class ServiceManager:
    """Notifies the socket `address` (`NOTIFY_SOCKET`). Does nothing if it is ""."""

    def __init__(
        self, address: str, why_not_ready: Callable[[], Problem | None], clock: Any
    ) -> None:
        # The names of abstract sockets begin with a NUL, which no environment variable can have.
        self._address = f"\0{address[1:]}" if address.startswith("@") else address
        self._why_not_ready = why_not_ready
        self._clock = clock
        self._told = ""
        self._timer: IDelayedCall | None = None

    def start(self) -> None:
        """Report that the node has started, and from then on its status. Its ports must be open."""
        if self._address:
            self._report("READY=1\n")

    def _report(self, before: str = "") -> None:
        why = self._why_not_ready()
        status = "Serving clients." if why is None else " ".join(why.says.splitlines())
        if status != self._told:
            self._told = status
            self._send(f"{before}STATUS={status}")
        self._timer = self._clock.callLater(SERVING_S if why is None else LOOK_S, self._report)

    def stop(self) -> None:
        if self._timer is not None and self._timer.active():
            self._timer.cancel()
        if self._address:
            self._send("STOPPING=1\nSTATUS=Draining requests.")

    def _send(self, text: str) -> None:
        # A failed notification must not affect the node.
        with suppress(OSError), socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as sender:
            sender.setblocking(False)
            sender.sendto(text.encode(), self._address)
