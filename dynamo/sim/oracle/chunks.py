"""Checks at each commit that a drive has the chunks that its new records name (I6).

A record may be stored only after its chunks are durable. Otherwise a power cut could leave a record
without its content. Chunks that the row named before are not checked, because they may have been
damaged since.
"""

from __future__ import annotations

from collections.abc import Set

from dynamo.sim.world.disk import SimulatedDrive


def chunks_at_risk(drive: SimulatedDrive, digests: Set[bytes]) -> str:
    """Return as text which of these chunks would be missing after a power cut, or "".

    Damaged chunks are left out. A node deletes such a chunk when it reads it, and this may happen
    while a record that names the chunk is being stored.
    """
    lacking = sorted(
        digest
        for digest in digests
        if digest not in drive.chunks_flipped
        and (drive.placed(digest) is None or digest not in drive.chunks_durable)
    )
    how = "lacks" if all(drive.placed(digest) is None for digest in lacking) else "has not synced"
    names = ", ".join(digest.hex()[:12] for digest in lacking)
    return names and f"{how} its new chunks {names}"
