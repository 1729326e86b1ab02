"""Rules that tell from a key's history which writes may have replaced others, and which must have.

- A write with a context replaces the versions that its client had been shown, and no others.
- A write without a context replaces all that its coordinator holds at that moment. So it may have
  replaced any write that began before it was over.
- Each try is a request of its own. An answer to one try does not end another.
- If a client gave up, nodes may still execute its try until a second after the network has
  delivered the end of the connection. They may also never execute it.
- If nodes execute any other write again later, this changes nothing.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from math import inf

from dynamo.sim.world.history import Write

Uncovered = Callable[[Write, Write], bool]
"""Called with `u` and `v`. Returns True if `v` may be shown again although `u` replaced it."""


def may_replace(u: Write, v: Write) -> bool:
    """Return True if `u` may have replaced `v`."""
    if u is v or not u.possible:
        return False
    if u.seen is not None:
        return v.id in u.seen
    return v.begun < u.end_or_never()


def owed(writes: Sequence[Write]) -> list[Write]:
    """Return the acknowledged versions of a key that no write can have replaced. Reads must show
    them."""
    return [
        v
        for v in writes
        if v.outcome == "acked" and not v.deletes and not any(may_replace(u, v) for u in writes)
    ]


def gone(writes: Sequence[Write], uncovered: Uncovered) -> dict[str, Write]:
    """Return the versions of a key that reads must not show again, each with the write that
    replaced it."""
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
    """Return the versions that deletes without a context have deleted, each with its delete.

    Such a delete means every version that was acknowledged before it began. `writes` are those that
    used a strict quorum.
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
    """Return two versions that a read shows as siblings although one replaced the other.

    The result is (newer, older), or None.
    """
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
    """Return the versions that a read should have shown but did not.

    The read took place from `begun` to `ended`. It must show all that was acknowledged before it
    began.
    """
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
    """Return a version that a read shows although it was replaced before the read began.

    Only acknowledged writes count. The result is (newer, older), or None.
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


def surely_there(writes: Sequence[Write], begun: float, ended: float) -> Write | None:
    """Return the last version that proves that the key exists during a request, or None.

    It was acknowledged before `begun`, and no delete can have reached it by `ended`.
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
    """Return the writes that may have the highest stamp, if clocks differ by `apart` seconds.

    Each of the others was over so long before an acknowledged one began.
    """
    last = max((w.begun for w in writes if w.outcome == "acked"), default=-inf)
    return [w for w in writes if w.possible and w.end_or_never() + apart >= last]
