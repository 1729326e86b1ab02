"""Runs twistd, and reports the bytes that it sends and the longest turn of its event loop.

    python bench/aging/probe.py FILE ARGUMENTS...

The figures are shared through FILE. This imports nothing of the project, so it runs any release.
"""

import mmap
import socket
import sys
import time
from pathlib import Path
from typing import Any

SENT_BYTES = 0
TURN_NS = 1
"""Indexes of the figures. A turn is measured in the CPU time of the reactor's thread."""


def map_figures(path: Path) -> memoryview:
    """Return the figures as integers that both processes can read and write."""
    with path.open("a+b") as file:
        file.truncate(16)
        return memoryview(mmap.mmap(file.fileno(), 0)).cast("q")


def count_sent(figures: memoryview, method: str) -> None:
    send = getattr(socket.socket, method)

    def send_counted(*arguments: Any) -> int:
        sent: int = send(*arguments)
        figures[SENT_BYTES] += sent
        return sent

    setattr(socket.socket, method, send_counted)


def time_turns(figures: memoryview) -> None:
    from twisted.internet.epollreactor import EPollReactor

    poll = EPollReactor.doIteration
    began_ns = 0

    def poll_timed(reactor: EPollReactor, timeout: float | None) -> None:
        nonlocal began_ns
        now_ns = time.thread_time_ns()
        if began_ns:
            figures[TURN_NS] = max(figures[TURN_NS], now_ns - began_ns)
        began_ns = now_ns
        poll(reactor, timeout)

    EPollReactor.doIteration = poll_timed  # type: ignore[assignment]


def main() -> None:
    from twisted.scripts.twistd import run

    figures = map_figures(Path(sys.argv.pop(1)))
    for method in ("send", "sendto", "sendmsg"):
        count_sent(figures, method)
    time_turns(figures)
    run()


if __name__ == "__main__":
    main()
