"""The files of a bucket with versioning, read from its records in the order of their keys."""

from __future__ import annotations

from collections import deque

import attrs

from dynamo.features.versioning.rules.file_versions import FileVersion, VersionOrder
from dynamo.kernel.coordinator.listing import RecordScan
from dynamo.kernel.model.record import Record


class VersionScan:
    """The versions of files in order: by name, and the newest first in each file."""

    def __init__(self, records: RecordScan, order: VersionOrder | None = None) -> None:
        self._records = records
        self._order = order or VersionOrder()
        self._ready: deque[FileVersion] = deque()
        self._ended = False

    async def next(self) -> FileVersion | None:
        """Return the next version, None at the end."""
        while not self._ready and not self._ended:
            found = await self._records.next()
            if found is None:
                self._ended = True
                self._ready.extend(self._order.finish())
            else:
                self._ready.extend(self._order.add(found[0].decode(), found[1]))
        return self._ready.popleft() if self._ready else None

    def skip(self, group: str) -> None:
        """Skip all versions of the files whose names begin with `group`.

        If `group` ends in a NUL, skip the older versions of one file.
        """
        self._ready = deque(v for v in self._ready if not f"{v.key}\0".startswith(group))
        self._order.skip(group)
        self._records.skip(group.encode())


@attrs.define(eq=False)
class CurrentFiles:
    """The files of a bucket with versioning, each with its current version."""

    versions: VersionScan

    async def next(self) -> tuple[bytes, Record] | None:
        """Return the next file that is not deleted, None at the end."""
        while (found := await self.versions.next()) is not None:
            self.versions.skip(f"{found.key}\0")
            if not found.is_delete_marker:
                return found.key.encode(), Record({}, (found.version,))
        return None

    def skip(self, group: bytes) -> None:
        """Skip all files whose names begin with `group`."""
        self.versions.skip(group.decode())
