"""Checks that chunks are durable before a record referencing them is committed (I6).

Otherwise a power cut could leave a record without its body. Only new references are checked, since
older chunks may have been corrupted by a fault.
"""

from collections.abc import Set

from sim.world.disk import SimulatedDrive


def describe_chunks_at_risk(drive: SimulatedDrive, digests: Set[bytes]) -> str:
    """Describe which of these chunks a power cut would lose, or return "".

    Corrupt chunks are ignored: a read may delete one while its record is being committed.
    """
    unsafe_chunks = sorted(
        digest
        for digest in digests
        if digest not in drive.chunks_flipped
        and (drive.stored_at(digest) is None or digest not in drive.chunks_durable)
    )
    problem = (
        "lacks"
        if all(drive.stored_at(digest) is None for digest in unsafe_chunks)
        else "has not synced"
    )
    digest_list = ", ".join(digest.hex()[:12] for digest in unsafe_chunks)
    return digest_list and f"{problem} its new chunks {digest_list}"
