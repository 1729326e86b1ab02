"""Decides which grants a restore adds or revokes.

Revocations are matched by the name of the bucket, because each restore gives it a new id.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Literal, NamedTuple

import attrs
from msgspec.structs import replace

from dynamo.features.access.rules.entries import ALL_BUCKETS, Right, right_of
from dynamo.features.backup.permissions.history import PermissionHistory, PermissionIndex
from dynamo.features.backup.permissions.keys import KeyPlan
from dynamo.features.backup.permissions.stored import EntryChange, EntryState


class GrantScope(NamedTuple):
    """The bucket that grants apply to. The default is all buckets."""

    name: str = ""
    id: bytes = ALL_BUCKETS


@attrs.frozen
class GrantPlan:
    """The planned action for a grant that differs between the cluster and the backup."""

    right: Right
    outcome: Literal["added", "removed", "recorded", "revoked", "absent", "conflict"]
    """"recorded" only updates timestamps. "revoked", "absent" and "conflict" explain why a saved
    grant is skipped (see `KeyStatus`)."""

    change: EntryChange | None = None


@attrs.frozen
class GrantPlanner:
    """Compares the grants of a backup with those of the cluster."""

    history: PermissionHistory
    cluster: PermissionIndex
    keys: Mapping[str, KeyPlan]

    def plan(self, source: GrantScope, target: GrantScope) -> Iterator[GrantPlan]:
        """Yield the decisions for a saved bucket that is restored into `target`."""
        revoked = self.history.revoked[source.name] | self.history.revoked[target.name]
        revoked |= self.cluster.revoked[source.name] | self.cluster.revoked[target.name]
        entries = self.history.chosen.entries[source.id]
        saved = {name: entry for name, entry in entries.items() if not entry.is_deleted}
        for name in sorted({*saved, *revoked}):
            right = right_of(name)
            if right is not None and right.key_id in self.keys:
                yield from self._plan_grant(right, saved.get(name), revoked[name], target)

    def _plan_grant(
        self, right: Right, saved: EntryState | None, revoked: int, target: GrantScope
    ) -> Iterator[GrantPlan]:
        name = right.entry_name
        key = self.keys[right.key_id]
        held = self.cluster.entries[target.id].get(name)
        seen = held.stamp if held else 0
        is_held = held is not None and not held.is_deleted
        is_withdrawn = held is not None and held.is_deleted and held.is_local
        is_valid = saved is not None and saved.made > revoked and not is_withdrawn
        # The bootstrap grant is created automatically, so it does not override a revocation.
        is_configured = key.is_adopted and (target.name, right.right) == ("", "owner")
        is_outdated = held is not None and (held.made <= revoked or is_configured)
        is_newly_revoked = revoked > self.cluster.revoked[target.name][name]
        if saved is not None and is_valid and key.status == "present":
            if not is_held or is_configured or (is_outdated and is_newly_revoked):
                change = EntryChange(replace(saved, bucket_id=target.id, revoked=revoked), seen)
                yield GrantPlan(right, "recorded" if is_held else "added", change)
            return
        if is_newly_revoked and not is_withdrawn and (not is_held or is_outdated):
            change = EntryChange(tombstone(EntryState(name, *target), revoked), seen)
            if not is_held:
                yield GrantPlan(right, "recorded", change)
            elif self._is_saved_key(right.key_id):
                yield GrantPlan(right, "removed", change)
        if saved is not None and not is_held:
            yield GrantPlan(
                right, key.status if is_valid and key.status != "present" else "revoked"
            )

    def _is_saved_key(self, key_id: str) -> bool:
        key = self.keys[key_id]
        return key.held is None or key.is_adopted or self.history.keys[key_id].is_related(key.held)

    def plan_ended_keys(self) -> Iterator[EntryChange]:
        """Yield the revocations of all grants whose key the restore revokes or replaces."""
        for entry in self.cluster.permissions.entries:
            right = None if entry.is_deleted else right_of(entry.name)
            key = self.keys.get(right.key_id) if right else None
            if key is not None and key.wanted is not None and key.ends_held:
                yield EntryChange(tombstone(entry, key.wanted.revoked), entry.stamp)


def tombstone(entry: EntryState, stamp: int) -> EntryState:
    """Return the entry as revoked at this timestamp."""
    return replace(entry, is_deleted=True, stamp=stamp, revoked=stamp)
