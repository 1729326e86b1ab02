"""Reports to the service manager that started the node, such as systemd.

`systemctl restart` then returns when the node's ports are open. It does not wait for other nodes,
because they may be down, and the machine has to finish its start. `systemctl status` says what the
node still waits for. The protocol is that of sd_notify(3). The packages for it on PyPI are not
maintained or need a C compiler, and it only takes a socket.
"""

from __future__ import annotations

import socket
from collections.abc import Callable
from contextlib import suppress
from typing import Any

from twisted.internet.interfaces import IDelayedCall

from dynamo.ops.problems.rules.snapshot import Problem

LOOK_S = 0.25
"""Seconds between two looks at the status while the node does not serve clients."""
SERVING_S = 5.0
"""The same while it does."""


class ServiceManager:
    """The service manager at `address`, the value of `NOTIFY_SOCKET`. There is none if it is "".

    `why_not_ready` returns the reason why the node does not serve clients yet. `clock` is the
    reactor.
    """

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
        """Report that the node stops."""
        if self._timer is not None and self._timer.active():
            self._timer.cancel()
        if self._address:
            self._send("STOPPING=1\nSTATUS=Draining requests.")

    def _send(self, text: str) -> None:
        # A node also works if nobody listens.
        with suppress(OSError), socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as sender:
            sender.setblocking(False)
            sender.sendto(text.encode(), self._address)
