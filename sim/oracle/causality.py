"""Infers from a key's history which writes may, or must, have superseded others.

- A write with a causal context supersedes exactly the versions that its client had read.
- A blind write supersedes all that its coordinator has, so possibly any write that began before it
  ended.
- Attempts are independent: a response to one does not end another.
- A timed-out attempt may be executed until a second after the disconnect arrives, or never.
- Re-executing any other write later has no effect.
"""

from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from math import inf

from sim.world.history import Write

MayReappear = Callable[[Write, Write], bool]
"""Given (newer, older), returns True if the older write may legally reappear."""


def may_replace(newer: Write, older: Write) -> bool:
    """Return True if `newer` may have replaced `older`."""
    if newer is older or not newer.may_have_executed:
        return False
    if newer.covered_writes is not None:
        return older.id in newer.covered_writes
    return older.started_at < newer.execution_deadline()


def required_writes(writes: Sequence[Write]) -> list[Write]:
    """Return the acknowledged writes that nothing can have superseded, which reads must return."""
    return [
        write
        for write in writes
        if write.outcome == "acked"
        and not write.is_delete
        and not any(may_replace(rival, write) for rival in writes)
    ]


def superseded_writes(writes: Sequence[Write], may_reappear: MayReappear) -> dict[str, Write]:
    """Map the id of each definitely superseded write to the write that superseded it."""
    acked_writes = (write for write in writes if write.outcome == "acked")
    return {
        older.id: newer
        for newer, older in _pair_with_covered(acked_writes, writes)
        if not may_reappear(newer, older)
    }


def _pair_with_covered(
    newer_writes: Iterable[Write], writes: Iterable[Write]
) -> Iterator[tuple[Write, Write]]:
    """Yield (newer, older) for each of `writes` that the context of a newer write covers."""
    by_id = {write.id: write for write in writes}
    for newer in newer_writes:
        for write_id in sorted(by_id.keys() & (newer.covered_writes or ())):
            yield newer, by_id[write_id]


def deleted_writes(writes: Sequence[Write]) -> dict[str, Write]:
    """Map the id of each write removed by a blind delete to that delete.

    `writes` must have used strict quorums, so that a delete covers all earlier acknowledged writes.
    """
    acked_writes = [write for write in writes if write.outcome == "acked"]
    return {
        write.id: delete
        for delete in acked_writes
        if delete.is_delete and delete.covered_writes is None
        for write in acked_writes
        if not write.is_delete and write.ended_at < delete.started_at
    }


def find_false_siblings(
    visible_ids: Collection[str], writes: Sequence[Write], may_reappear: MayReappear
) -> tuple[Write, Write] | None:
    """Return (newer, older) if a read returned a write together with one it superseded, or None."""
    visible_writes = sorted((w for w in writes if w.id in visible_ids), key=lambda write: write.id)
    pairs = _pair_with_covered(visible_writes, visible_writes)
    return next((pair for pair in pairs if not may_reappear(*pair)), None)


def missing_writes(
    visible_ids: frozenset[str], writes: Sequence[Write], started_at: float, ended_at: float
) -> list[Write]:
    """Return the current, previously acknowledged writes that a read failed to return."""
    prior_writes = [write for write in writes if write.started_at < ended_at]
    return [
        write
        for write in prior_writes
        if write.outcome == "acked"
        and not write.is_delete
        and write.ended_at < started_at
        and not write.is_superseded
        and write.id not in visible_ids
        and not any(may_replace(rival, write) for rival in prior_writes)
    ]


def find_stale_version(
    visible_ids: Collection[str],
    writes: Sequence[Write],
    started_at: float,
    may_reappear: MayReappear,
) -> tuple[Write, Write] | None:
    """Return (newer, older) if a read returned a version superseded before it began, or None.

    Only acknowledged writes count as superseding.
    """
    acked_writes = (w for w in writes if w.outcome == "acked" and w.ended_at < started_at)
    visible_writes = (write for write in writes if write.id in visible_ids)
    for newer, older in _pair_with_covered(acked_writes, visible_writes):
        if older.ended_at <= newer.started_at and not may_reappear(newer, older):
            return newer, older
    return None


def find_undeleted_write(
    writes: Sequence[Write], started_at: float, ended_at: float
) -> Write | None:
    """Return the latest write that proves that the key existed throughout a read, or None.

    The write was acknowledged before the read began, and cannot have been deleted before it ended.
    """
    for write in reversed(writes):
        if write.outcome != "acked" or write.is_delete or write.ended_at >= started_at:
            continue
        if not any(
            rival.is_delete
            and rival.may_have_executed
            and rival.started_at < ended_at
            and rival.execution_deadline() > write.started_at
            for rival in writes
        ):
            return write
    return None


def newest_candidates(writes: Sequence[Write], skew_s: float) -> list[Write]:
    """Return the writes that may have the highest timestamp, given `skew_s` seconds of clock
    skew."""
    last_started_at = max((w.started_at for w in writes if w.outcome == "acked"), default=-inf)
    return [
        w
        for w in writes
        if w.may_have_executed and w.execution_deadline() + skew_s >= last_started_at
    ]
