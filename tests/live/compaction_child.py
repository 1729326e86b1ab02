"""Kills a forked node after one step of a compaction.

A step is a call that changes a name or syncs. The first has the number 0.
"""

import os
import signal
import traceback
from itertools import count


def kill_after_step(last_step):
    steps = count()

    def kill_after(call):
        def replacement(*arguments, **options):
            result = call(*arguments, **options)
            paths = (frame.f_code.co_filename for frame, _ in traceback.walk_stack(None))
            if any(path.endswith("copier.py") for path in paths) and next(steps) == last_step:
                os.kill(os.getpid(), signal.SIGKILL)
            return result

        return replacement

    for name in ("mkdir", "fsync", "symlink", "replace", "unlink", "rmdir"):
        setattr(os, name, kill_after(getattr(os, name)))
