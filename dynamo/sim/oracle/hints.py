"""Checks that hints and fallback replicas are deleted only after delivery (I7).

When a hint is deleted, its target must have the causal context for which it was written. If the
target no longer owns the key, each current owner must have that context, or a pending hint.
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
class TrackedHint:
    """A hint, with its node's causal context for the key when the hint was last written."""

    row: bytes

    target: str

    context: Context
    at: float
    """The commit time, in virtual seconds."""


class Drives(Protocol):
    """The interface that `HintChecks` requires of `DiskRegistry`."""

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
    """Tracks the hints on all drives, and checks each deletion."""

    registry: Drives
    _tracked: dict[tuple[str, bytes], TrackedHint] = attrs.field(factory=dict)
    """The pending hints, by (node, hint row)."""

    def committed(self, name: str, changes: Changes) -> None:
        """Track a commit's new hints and check its deleted ones. Requires updated shadow copies."""
        for hint, (_, new) in changes.get("hints", {}).items():
            if new is not None:
                self._track(name, hint, new)
            elif note := self._tracked.pop((name, hint), None):
                self._dropped(name, note)

    def forget(self, drive: str) -> None:
        """Stop tracking the hints on, or addressed to, a drive that has lost data."""
        kept = {p: n for p, n in self._tracked.items() if drive not in (p[0], n.target)}
        self._tracked = kept

    def left(self, drive: str) -> None:
        """Stop tracking the hints on a node that has left. It can rejoin only with an empty
        disk."""
        self._tracked = {at: note for at, note in self._tracked.items() if at[0] != drive}

    def before(self, at: float) -> list[tuple[str, TrackedHint]]:
        """Return (node, hint) for each hint last written no later than `at`."""
        return [(node, note) for (node, _), note in self._tracked.items() if note.at <= at]

    def _track(self, name: str, hint: bytes, data: bytes) -> None:
        target = self.registry.target(hint)
        try:
            decoded = HINT.decode(hint, data)
        except Corrupt:
            return
        row = row_keys.row(decoded.bucket_id, decoded.key)
        context = dict(self.registry.mirrors[name].known(row).context)
        now = self.registry.now() + START_S
        self._tracked[name, hint] = TrackedHint(row, target, context, now)

    def _dropped(self, name: str, note: TrackedHint) -> None:
        """Check that a deleted hint's data was delivered."""
        lacking = self.lacking(note.row, note.context, note.target)
        if not lacking:
            self.registry.held("I7")
            return
        self.registry.broken(
            "I7",
            f"{name} dropped its hint for {note.target} of {self.registry.told(note.row)}, which "
            f"stood for {note.context}. But {lacking}",
        )

    # Fallback replicas.

    def delivered(self, name: str, row: bytes, old: Record) -> bool:
        """Return True if all hint targets have the fallback record `old`.

        The record may then have been deleted and recreated within one commit, which looks like a
        loss of causal history.
        """
        targets = [n.target for (at, _), n in self._tracked.items() if (at, n.row) == (name, row)]
        theirs = [self.registry.mirrors.get(target) for target in targets]
        if not theirs or not all(t and covers(t.known(row).context, old.context) for t in theirs):
            return False
        self.registry.held("I7")
        return True

    def lacking(self, row: bytes, context: Context, target: str) -> str:
        """Describe which node has not yet received a hinted write, or return "".

        If `target` no longer owns the key, each owner must store the write or have a pending hint.
        """
        registry = self.registry
        owners = self.registry.owners(row)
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
