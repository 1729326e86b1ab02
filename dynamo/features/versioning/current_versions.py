"""Reduces the scan of a versioned bucket to the current version of each file, for listings."""

import attrs

from dynamo.features.versioning.reader import VersionScan
from dynamo.kernel.coordinator.listing import Rows
from dynamo.kernel.model.formats.versions import VERSION_PREFIX, stamp_of
from dynamo.kernel.model.record import Record
from dynamo.kernel.storage.row_codec import ScannedRow, decode_listed


@attrs.define(eq=False)
class CurrentVersionScan:
    """Iterates over the current version of each file."""

    versions: VersionScan

    async def next(self) -> tuple[bytes, Record] | None:
        """Return the next file that is not deleted, None at the end."""
        while (file_version := await self.versions.next()) is not None:
            self.versions.skip(f"{file_version.key}\0")
            if not file_version.is_delete_marker:
                return file_version.key.encode(), Record({}, (file_version.version,))
        return None

    def skip(self, group: bytes) -> None:
        self.versions.skip(group.decode())

    def select_newest(self, rows: Rows) -> Rows:
        """Yield each file's newest row, up to the first file whose null version may be current."""
        if self.versions.has_read_ahead:
            return
        last_file = None
        remaining_rows = iter(rows)
        for key, row in remaining_rows:
            file, _, name = key.partition(b"\0")
            if file == last_file:
                continue
            last_file = file
            if name[:1] == VERSION_PREFIX:
                yield file, row
            elif (entry := next(remaining_rows, None)) and _is_superseded_null(key, row, entry[0]):
                yield file, entry[1]
            else:
                return


def _is_superseded_null(key: bytes, row: ScannedRow, next_key: bytes) -> bool:
    """Return True if a row is a null version, and `next_key` a newer version of the same file."""
    file, _, name = next_key.partition(b"\0")
    if file != key or name[:1] != VERSION_PREFIX:
        return False
    if (listed := decode_listed(row)) is None:
        return False
    # A null version is never ordered later than its timestamp (`null_order_stamp`).
    return listed[0].stamp < stamp_of(name[1:].decode())
