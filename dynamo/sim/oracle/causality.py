"""Infers from a key's history which writes may, or must, have superseded others.

- A write with a causal context supersedes exactly the versions that its client had read.
- A blind write supersedes all that its coordinator has, so possibly any write that began before it
  ended.
- Attempts are independent: a response to one does not end another.
- A timed-out attempt may be executed until a second after the disconnect arrives, or never.
- Re-executing any other write later has no effect.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from math import inf

from dynamo.sim.world.history import Write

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
    by_id = {write.id: write for write in writes}
    superseded_by: dict[str, Write] = {}
    for newer in writes:
        if newer.outcome != "acked" or not newer.covered_writes:
            continue
        for write_id in sorted(newer.covered_writes):
            older = by_id.get(write_id)
            if older is not None and not may_reappear(newer, older):
                superseded_by[write_id] = newer
    return superseded_by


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
    visible_ids: Iterable[str], writes: Sequence[Write], may_reappear: MayReappear
) -> tuple[Write, Write] | None:
    """Return (newer, older) if a read returned a write together with one it superseded, or None."""
    ids = frozenset(visible_ids)
    by_id = {write.id: write for write in writes}
    for newer_id in sorted(ids):
        newer = by_id.get(newer_id)
        for older_id in (
            sorted(ids & newer.covered_writes) if newer is not None and newer.covered_writes else ()
        ):
            if older_id in by_id and newer is not None and not may_reappear(newer, by_id[older_id]):
                return newer, by_id[older_id]
    return None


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
    visible_ids: Iterable[str],
    writes: Sequence[Write],
    started_at: float,
    may_reappear: MayReappear,
) -> tuple[Write, Write] | None:
    """Return (newer, older) if a read returned a version superseded before it began, or None.

    Only acknowledged writes count as superseding.
    """
    ids = frozenset(visible_ids)
    by_id = {write.id: write for write in writes}
    for newer in writes:
        if newer.outcome != "acked" or newer.ended_at >= started_at or not newer.covered_writes:
            continue
        for write_id in sorted(newer.covered_writes & ids):
            older = by_id.get(write_id)
            if (
                older is not None
                and older.ended_at <= newer.started_at
                and not may_reappear(newer, older)
            ):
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
