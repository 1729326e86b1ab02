"""Checks that a node drops a hint or a copy only after its target has the data (I7).

For each hint, the oracle remembers what its node knew of the key when it last wrote the hint. The
target must know all of that when the hint goes. If the target does not own the key any more, it may
have given the data to the owners. Then these must know it, or other hints must wait for them.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Protocol

import attrs

from dynamo.errors import Corrupt
from dynamo.kernel.model.record import Context, Record
from dynamo.kernel.storage.records import row_keys
from dynamo.kernel.storage.row_codec import HINT
from dynamo.sim.oracle.disk_mirror import Mirror, covers
from dynamo.sim.oracle.visibility import Losses
from dynamo.sim.world.memory_tables import Changes
from dynamo.sim.world.schedule import START_S


@attrs.frozen
class Note:
    """The knowledge of a key that a node had when it last wrote a hint."""

    row: bytes
    """The row of the key."""

    target: str
    """The node that the hint is for."""

    context: Context
    at: float
    """Time of that commit, in virtual seconds."""


class Drives(Protocol):
    """The part of `DiskRegistry` that the checks of hints use."""

    mirrors: dict[str, Mirror]
    losses: Losses
    now: Callable[[], float]
    owners: Callable[[bytes], tuple[str, ...]]

    @property
    def held(self) -> Callable[[str], None]: ...

    def broken(self, invariant: str, text: str) -> None: ...

    def hinted(self, row: bytes, target: str) -> list[str]: ...

    def target(self, hint: bytes) -> str: ...

    def told(self, row: bytes) -> str: ...


@attrs.define(eq=False)
class HintChecks:
    """The hints on all drives, and the checks when they go."""

    registry: Drives
    _notes: dict[tuple[str, bytes], Note] = attrs.field(factory=dict)
    """By node, and the row of the hint on its drive."""

    def committed(self, name: str, changes: Changes) -> None:
        """Remember the hints that a commit of `name` wrote, and check those that it removed.

        The mirrors must contain the commit already.
        """
        for hint, (_, new) in changes.get("hints", {}).items():
            if new is not None:
                self._note(name, hint, new)
            elif note := self._notes.pop((name, hint), None):
                self._dropped(name, note)

    def forget(self, drive: str) -> None:
        """Forget the hints on a drive and those for its node, because the drive lost data."""
        kept = {p: n for p, n in self._notes.items() if drive not in (p[0], n.target)}
        self._notes = kept

    def left(self, drive: str) -> None:
        """Forget the hints on a drive whose node has left the ring.

        If the node comes back, it has an empty disk.
        """
        self._notes = {at: note for at, note in self._notes.items() if at[0] != drive}

    def before(self, at: float) -> list[tuple[str, Note]]:
        """Return the hints that were last written at `at` or earlier, each with the node that keeps
        it."""
        return [(node, note) for (node, _), note in self._notes.items() if note.at <= at]

    def _note(self, name: str, hint: bytes, data: bytes) -> None:
        target = self.registry.target(hint)
        try:
            said = HINT.decode(hint, data)
        except Corrupt:
            return
        row = row_keys.row(said.bucket_id, said.key)
        context = dict(self.registry.mirrors[name].known(row).context)
        now = self.registry.now() + START_S
        self._notes[name, hint] = Note(row, target, context, now)

    def _dropped(self, name: str, note: Note) -> None:
        """Check that nobody lacks what a removed hint stood for."""
        lacking = self.lacking(note.row, note.context, note.target)
        if not lacking:
            self.registry.held("I7")
            return
        self.registry.broken(
            "I7",
            f"{name} dropped its hint for {note.target} of {self.registry.told(note.row)}, which "
            f"stood for {note.context}. But {lacking}",
        )

    # Copies.

    def delivered(self, name: str, row: bytes, old: Record) -> bool:
        """Return True if a copy was delivered, dropped and begun anew in one commit.

        Then its new record need not know what the old one knew. No removed hint shows this, so it
        is enough if all targets know the old record.
        """
        targets = [n.target for (at, _), n in self._notes.items() if (at, n.row) == (name, row)]
        theirs = [self.registry.mirrors.get(target) for target in targets]
        if not theirs or not all(t and covers(t.known(row).context, old.context) for t in theirs):
            return False
        self.registry.held("I7")
        return True

    def lacking(self, row: bytes, context: Context, target: str) -> str:
        """Return who lacks part of a context that was kept for `target`, or "".

        The target needs all of it while it owns the key. Otherwise each owner needs it, or a hint
        for this owner must wait on some node.
        """
        registry, owners = self.registry, self.registry.owners(row)
        if registry.losses.was_lost(row, context) or covers(self._known(target, row), context):
            return ""
        if target in owners:
            return f"{target} only knows {self._known(target, row)}"
        for owner in owners:
            known = self._known(owner, row)
            if not covers(known, context) and not registry.hinted(row, owner):
                return f"{owner} only knows {known}, and there is no hint for it"
        return ""

    def _known(self, node: str, row: bytes) -> Context:
        mirror = self.registry.mirrors.get(node)
        return {} if mirror is None else mirror.known(row).context
