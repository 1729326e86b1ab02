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

Uncovered = Callable[[Write, Write], bool]
"""Given writes `u` and `v`, returns True if `v` may legally reappear after `u` superseded it."""


def may_replace(u: Write, v: Write) -> bool:
    """Return True if `u` may have replaced `v`."""
    if u is v or not u.possible:
        return False
    if u.seen is not None:
        return v.id in u.seen
    return v.begun < u.end_or_never()


def owed(writes: Sequence[Write]) -> list[Write]:
    """Return the acknowledged writes that nothing can have superseded, which reads must return."""
    return [
        v
        for v in writes
        if v.outcome == "acked" and not v.deletes and not any(may_replace(u, v) for u in writes)
    ]


def gone(writes: Sequence[Write], uncovered: Uncovered) -> dict[str, Write]:
    """Map the id of each definitely superseded write to the write that superseded it."""
    by_id = {write.id: write for write in writes}
    found: dict[str, Write] = {}
    for u in writes:
        if u.outcome != "acked" or not u.seen:
            continue
        for name in sorted(u.seen):
            v = by_id.get(name)
            if v is not None and not uncovered(u, v):
                found[name] = u
    return found


def deleted(writes: Sequence[Write]) -> dict[str, Write]:
    """Map the id of each write removed by a blind delete to that delete.

    `writes` must have used strict quorums, so that a delete covers all earlier acknowledged writes.
    """
    done = [write for write in writes if write.outcome == "acked"]
    return {
        v.id: u
        for u in done
        if u.deletes and u.seen is None
        for v in done
        if not v.deletes and v.ended < u.begun
    }


def together(
    shown: Iterable[str], writes: Sequence[Write], uncovered: Uncovered
) -> tuple[Write, Write] | None:
    """Return (newer, older) if a read returned a write together with one it superseded, or None."""
    ids = frozenset(shown)
    by_id = {write.id: write for write in writes}
    for name in sorted(ids):
        u = by_id.get(name)
        for older in sorted(ids & u.seen) if u is not None and u.seen else ():
            if older in by_id and u is not None and not uncovered(u, by_id[older]):
                return u, by_id[older]
    return None


def missing(
    shown: frozenset[str], writes: Sequence[Write], begun: float, ended: float
) -> list[Write]:
    """Return the current, previously acknowledged writes that a read failed to return."""
    before = [u for u in writes if u.begun < ended]
    return [
        v
        for v in before
        if v.outcome == "acked"
        and not v.deletes
        and v.ended < begun
        and not v.replaced
        and v.id not in shown
        and not any(may_replace(u, v) for u in before)
    ]


def stale(
    shown: Iterable[str], writes: Sequence[Write], begun: float, uncovered: Uncovered
) -> tuple[Write, Write] | None:
    """Return (newer, older) if a read returned a version superseded before it began, or None.

    Only acknowledged writes count as superseding.
    """
    ids = frozenset(shown)
    by_id = {write.id: write for write in writes}
    for u in writes:
        if u.outcome != "acked" or u.ended >= begun or not u.seen:
            continue
        for name in sorted(u.seen & ids):
            v = by_id.get(name)
            if v is not None and v.ended <= u.begun and not uncovered(u, v):
                return u, v
    return None


def find_undeleted_write(writes: Sequence[Write], begun: float, ended: float) -> Write | None:
    """Return the latest write that proves that the key existed throughout a read, or None.

    The write was acknowledged before the read began, and cannot have been deleted before it ended.
    """
    for v in reversed(writes):
        if v.outcome != "acked" or v.deletes or v.ended >= begun:
            continue
        if not any(
            u.deletes and u.possible and u.begun < ended and u.end_or_never() > v.begun
            for u in writes
        ):
            return v
    return None


def may_be_last(writes: Sequence[Write], apart: float) -> list[Write]:
    """Return the writes that may have the highest timestamp, given `apart` seconds of clock
    skew."""
    last = max((w.begun for w in writes if w.outcome == "acked"), default=-inf)
    return [w for w in writes if w.possible and w.end_or_never() + apart >= last]
