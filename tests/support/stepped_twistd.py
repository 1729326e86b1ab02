"""`twistd` on a machine whose wall clock is set while it runs.

    python -m tests.support.stepped_twistd FILE [TWISTD'S ARGUMENTS]

FILE holds the seconds by which the wall clock is ahead. It is read at every look at the clock.
The monotonic clock goes on as it is, as on a real machine.
"""

import sys
import time
from collections.abc import Callable
from pathlib import Path


def stepped(clock: Callable[[], float], file: Path) -> Callable[[], float]:
    """Return a clock that is ahead of `clock` by the seconds in `file`."""
    return lambda: clock() + float(file.read_text())


if __name__ == "__main__":
    # This has to come before Twisted is imported, which keeps a reference to `time.time`.
    time.time = stepped(time.time, Path(sys.argv.pop(1)))

    from twisted.scripts.twistd import run

    run()
