"""Checks that hints and fallback replicas are deleted only after delivery (I7).

When a hint is deleted, its target must have the causal context for which it was written. If the
target no longer owns the key, each current owner must have that context, or a pending hint.
"""

from collections.abc import Callable
from typing import Protocol

import attrs

from dynamo.errors import Corrupt
from dynamo.kernel.model.record import Context, Record
from dynamo.kernel.storage.records import row_keys
from dynamo.kernel.storage.row_codec import HINT
from sim.oracle.disk_mirror import DriveShadowCopy, covers
from sim.oracle.visibility import DataLossTracker
from sim.world.memory_tables import Changes
from sim.world.schedule import START_S


@attrs.frozen
class TrackedHint:
    """A hint, with its node's causal context for the key when the hint was last written."""

    row: bytes

    target: str

    context: Context
    written_at: float
    """The commit time, in virtual seconds."""


class DriveRegistry(Protocol):
    """The interface that `HintChecker` requires of `DiskRegistry`."""

    mirrors: dict[str, DriveShadowCopy]
    losses: DataLossTracker
    now: Callable[[], float]
    owners: Callable[[bytes], tuple[str, ...]]

    @property
    def record_pass(self) -> Callable[[str], None]: ...

    def record_violation(self, invariant: str, message: str) -> None: ...

    def find_hint_holders(self, row: bytes, target: str) -> list[str]: ...

    def hint_target(self, hint_row: bytes) -> str: ...

    def describe_row(self, row: bytes) -> str: ...


@attrs.define(eq=False)
class HintChecker:
    """Tracks the hints on all drives, and checks each deletion."""

    registry: DriveRegistry
    _pending_hints: dict[tuple[str, bytes], TrackedHint] = attrs.field(factory=dict)
    """The pending hints, by (node, hint row)."""

    def handle_commit(self, node: str, changes: Changes) -> None:
        """Track a commit's new hints and check its deleted ones. Requires updated shadow copies."""
        for hint_row, (_, new_data) in changes.get("hints", {}).items():
            if new_data is not None:
                self._track_hint(node, hint_row, new_data)
            elif hint := self._pending_hints.pop((node, hint_row), None):
                self._check_dropped_hint(node, hint)

    def forget_drive(self, drive: str) -> None:
        """Stop tracking the hints on, or addressed to, a drive that has lost data."""
        self._pending_hints = {
            key: hint
            for key, hint in self._pending_hints.items()
            if drive not in (key[0], hint.target)
        }

    def handle_departure(self, drive: str) -> None:
        """Stop tracking the hints on a node that has left. It can rejoin only with an empty
        disk."""
        self._pending_hints = {
            key: hint for key, hint in self._pending_hints.items() if key[0] != drive
        }

    def hints_written_before(self, cutoff: float) -> list[tuple[str, TrackedHint]]:
        """Return (node, hint) for each hint last written no later than `cutoff`."""
        return [
            (node, hint)
            for (node, _), hint in self._pending_hints.items()
            if hint.written_at <= cutoff
        ]

    def _track_hint(self, node: str, hint_row: bytes, data: bytes) -> None:
        target = self.registry.hint_target(hint_row)
        try:
            hint = HINT.decode(hint_row, data)
        except Corrupt:
            return
        row = row_keys.row_key(hint.bucket_id, hint.key)
        context = dict(self.registry.mirrors[node].merged_record(row).context)
        now = self.registry.now() + START_S
        self._pending_hints[node, hint_row] = TrackedHint(row, target, context, now)

    def _check_dropped_hint(self, node: str, hint: TrackedHint) -> None:
        """Check that a deleted hint's data was delivered."""
        problem = self.delivery_problem(hint.row, hint.context, hint.target)
        if not problem:
            self.registry.record_pass("I7")
            return
        self.registry.record_violation(
            "I7",
            f"{node} dropped its hint for {hint.target} of "
            f"{self.registry.describe_row(hint.row)}, which stood for {hint.context}. But "
            f"{problem}",
        )

    # Fallback replicas.

    def confirm_delivery(self, node: str, row: bytes, old_record: Record) -> bool:
        """Return True if all hint targets have the fallback record `old_record`.

        The record may then have been deleted and recreated within one commit, which looks like a
        loss of causal history.
        """
        targets = [
            hint.target
            for (holder, _), hint in self._pending_hints.items()
            if (holder, hint.row) == (node, row)
        ]
        mirrors = [self.registry.mirrors.get(target) for target in targets]
        if not mirrors or not all(
            mirror and covers(mirror.merged_record(row).context, old_record.context)
            for mirror in mirrors
        ):
            return False
        self.registry.record_pass("I7")
        return True

    def delivery_problem(self, row: bytes, context: Context, target: str) -> str:
        """Describe which node has not yet received a hinted write, or return "".

        If `target` no longer owns the key, each owner must store the write or have a pending hint.
        """
        registry = self.registry
        owners = self.registry.owners(row)
        target_context = self._stored_context(target, row)
        losses = registry.losses
        if covers(target_context, context) or losses.excuse(
            "disk lost", losses.was_lost(row, context)
        ):
            return ""
        if target in owners:
            return f"{target} only knows {target_context}"
        for owner in owners:
            owner_context = self._stored_context(owner, row)
            if not covers(owner_context, context) and not registry.find_hint_holders(row, owner):
                return f"{owner} only knows {owner_context}, and there is no hint for it"
        return ""

    def _stored_context(self, node: str, row: bytes) -> Context:
        mirror = self.registry.mirrors.get(node)
        return {} if mirror is None else mirror.merged_record(row).context
