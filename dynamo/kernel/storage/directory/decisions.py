"""The marker files by which an operator decides about an outdated or replaced data directory.

Files work on a node that serves no requests. Each is removed once it has taken effect.
"""

from contextlib import suppress
from functools import partial

import attrs

from dynamo.runtime.folder import Folder
from dynamo.runtime.worker_threads import Executor

KEEP_RECORDS = "keep_records"
"""Serve the records that no other owner can confirm."""

SET_ASIDE_RECORDS = "set_aside_records"
"""Set those records aside."""

RECLAIM_NAME = "reclaim_name"
"""Let a replaced directory take its name back, for one start."""


@attrs.frozen
class DecisionMarkerFiles:
    """The marker files in a data directory. An unreadable directory has decided nothing."""

    _directory: Folder
    _in_thread: Executor

    async def find(self, *names: str) -> str:
        """Return the one of these markers that exists, or "" if none or several do."""
        markers: set[str] = set()
        with suppress(OSError):
            markers = set(names).intersection(await self._in_thread(self._directory.sizes))
        return markers.pop() if len(markers) == 1 else ""

    async def clear(self, *names: str) -> None:
        for name in names:
            with suppress(OSError):
                await self._in_thread(partial(self._directory.remove, name))

    def consume(self, name: str) -> bool:
        """Remove a marker at startup. Return True if it existed. Blocks, and raises `OSError`."""
        if name not in self._directory.sizes():
            return False
        self._directory.remove(name)
        return True
