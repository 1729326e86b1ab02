"""The times at which versions reached the drives of their owners, and the data that drives lost.

A read must show a version if a quorum has it. It must also show it, whatever R is, if every owner
has it on disk. An owner that lost data must know that, and ask the others. `Visibility` tells when
this is so. `Losses` remembers what no system could have kept, so that the oracle can excuse it.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence

import attrs

from dynamo.kernel.model.record import Context, Record, Version
from dynamo.sim.oracle.disk_mirror import Mirror, dots_of, knows
from dynamo.sim.world.history import History

Dot = tuple[bytes, str, int]
"""Row, actor and counter."""


@attrs.define(eq=False)
class Visibility:
    """The time at which each version last reached each drive as an owner's copy."""

    _at: dict[Dot, dict[str, float]] = attrs.field(factory=dict)
    """Virtual seconds, by dot and node."""

    def note(self, dot: Dot, name: str, now: float) -> None:
        """Record that the drive `name` has received a version that it did not have."""
        self._at.setdefault(dot, {})[name] = now

    def left(self, dot: Dot, name: str) -> None:
        """Record that the drive `name` has lost or dropped a version."""
        self._at.get(dot, {}).pop(name, None)

    def forget(self, name: str) -> None:
        """Record that the drive `name` has left the cluster. If its node joins again, the drive is
        another one."""
        for at in self._at.values():
            at.pop(name, None)

    def everywhere(
        self, dot: Dot, owners: Sequence[str], since: float, spoiled: Mapping[str, float]
    ) -> bool:
        """Return True if every owner has had the version since `since`.

        At least one of them must not have lost data since it got the version. The others know that
        they lost something, and ask this one.
        """
        at = self._at.get(dot, {})
        if not owners or any(at.get(owner, since + 1.0) > since for owner in owners):
            return False
        return any(spoiled.get(owner, -1.0) < at[owner] for owner in owners)


@attrs.define(eq=False)
class Losses:
    """The data that drives lost, and the versions that old drives brought back."""

    history: History
    mirrors: dict[str, Mirror]
    lost: dict[bytes, list[Context]] = attrs.field(factory=dict)
    """Contexts that only one drive knew when it lost them, by row."""

    unkeepable: set[str] = attrs.field(factory=set)
    """Ids of the writes that only one drive had when it lost them."""

    undone: set[Dot] = attrs.field(factory=set)
    """Versions that count as current again. Only one drive knew that a client had replaced or
    deleted them, and it lost that."""

    put_back: set[str] = attrs.field(factory=set)
    """Ids of the deleted writes that an old drive brought back after their tombstones were
    purged."""

    _revived: dict[tuple[str, bytes], set[tuple[str, int]]] = attrs.field(factory=dict)
    """Dots that a drive shows again since it was put back, by node and row."""

    def was_lost(self, row: bytes, context: Context) -> bool:
        """Return True if a drive lost a part of the context that no other drive knew."""
        return any(
            counter > 0 and counter <= lost.get(actor, 0)
            for lost in self.lost.get(row, ())
            for actor, counter in context.items()
        )

    def is_lost(self, dot: Dot) -> bool:
        """Return True if only a drive that has lost it may have had this version."""
        row, actor, counter = dot
        return any(counter <= lost.get(actor, 0) for lost in self.lost.get(row, ()))

    def note_put_back(self, name: str, row: bytes, old: Record, now: Record) -> None:
        """Record the versions that a drive shows again after it was put back to an old state.

        If no other drive remembers that such a version was deleted, its tombstone was purged, and
        the version is excused. The tombstone may also be purged a little later, because the drive
        had agreed to that before. `was_revived` covers this case.
        """
        self._revived.setdefault((name, row), set()).update({*dots_of(now)} - {*dots_of(old)})
        for version in now.versions:
            if knows(old, version.actor, version.counter):
                continue
            write = self.history.by_etag.get(version.etag)
            others = [m.known(row) for m in self.mirrors.values() if m.known(row) != now]
            remembered = any(knows(other, version.actor, version.counter) for other in others)
            if write is not None and not remembered:
                self.put_back.add(write.id)

    def was_revived(self, name: str, row: bytes, version: Version) -> bool:
        """Return True if a drive has a deleted version only because it was put back to an old
        state.

        The version is then excused from now on.
        """
        if (version.actor, version.counter) not in self._revived.get((name, row), ()):
            return False
        write = self.history.by_etag.get(version.etag)
        if write is not None:
            self.put_back.add(write.id)
        return True

    def note_lost(self, row: bytes, old: Record, now: Record) -> None:
        """Record what was lost when a drive's record changed from `old` to `now`.

        Only data that no other drive has is lost. No system could have kept it.
        """
        self._note_undone(row, old)
        gone = {a: c for a, c in old.context.items() if c > now.context.get(a, 0)}
        if not gone:
            return
        for mirror in self.mirrors.values():
            theirs = mirror.known(row).context
            gone = {a: c for a, c in gone.items() if c > theirs.get(a, 0)}
        if gone:
            self.lost.setdefault(row, []).append(gone)
        for version in old.versions:
            held = any(m.holds(row, version.actor, version.counter) for m in self.mirrors.values())
            write = self.history.by_etag.get(version.etag)
            if write is not None and not held:
                self.unkeepable.add(write.id)

    def _note_undone(self, row: bytes, old: Record) -> None:
        """Record the versions of which only the lost record `old` knew that they were replaced.

        A delete adds nothing to a context that has all versions already. So the contexts alone do
        not show that it was lost.
        """
        left = [mirror.known(row) for mirror in self.mirrors.values()]
        for actor, counter in {dot for record in left for dot in dots_of(record)}:
            knew = [r for r in (old, *left) if _has_replaced(r, actor, counter)]
            if knew == [old]:
                self.undone.add((row, actor, counter))


def _has_replaced(record: Record, actor: str, counter: int) -> bool:
    """Return True if a record knows a version and does not show it any more."""
    return knows(record, actor, counter) and (actor, counter) not in dots_of(record)
