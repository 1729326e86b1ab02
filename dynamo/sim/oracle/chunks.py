"""Checks at each commit that a drive has the chunks that its new records name (I6).

A record may be stored only after its chunks are durable. Otherwise a power cut could leave a record
without its content. Chunks that the row named before are not checked, because they may have been
damaged since.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable

import attrs

from dynamo.kernel.model.record import Record
from dynamo.sim.world.disk import SimulatedDrive


@attrs.define(eq=False)
class ChunkChecks:
    """The checks of chunks on all drives."""

    told: Callable[[bytes], str]
    """Returns a row as text."""

    held: Callable[[str], None]
    """Called with the invariant after each check that finds no fault."""

    broken: Callable[[str, str], None]
    """Called with the invariant and a description of the fault."""

    drive: Callable[[str], SimulatedDrive | None] = lambda name: None
    """Returns the drive of a node, or None if its chunks are not checked."""

    def committed(self, name: str, table: str, row: bytes, old: Record, new: Record) -> None:
        """Check a row of the node `name` that a commit changed from `old` to `new`."""
        named = new.chunk_digests() - old.chunk_digests()
        drive = self.drive(name) if named else None
        if drive is None:
            return
        lacking = _lacking(drive, named)
        if not lacking:
            self.held("I6")
            return
        gone = all(drive.placed(digest) is None for digest in lacking)
        self.broken(
            "I6",
            f"{name} stored a record of {self.told(row)} in table {table}, but "
            f"{'lacks' if gone else 'has not synced'} its new chunks "
            f"{', '.join(digest.hex()[:12] for digest in lacking)}",
        )


def _lacking(drive: SimulatedDrive, digests: Iterable[bytes]) -> list[bytes]:
    """Return the chunks that would be missing after a power cut.

    Damaged chunks are left out. A node deletes such a chunk when it reads it, and this may happen
    while a record that names the chunk is being stored.
    """
    return sorted(
        digest
        for digest in digests
        if digest not in drive.chunks_flipped
        and (drive.placed(digest) is None or digest not in drive.chunks_durable)
    )
