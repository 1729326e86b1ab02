"""Decides which grants a restore adds or revokes.

Revocations are matched by the name of the bucket, because each restore gives it a new id.
"""

from collections.abc import Iterator, Mapping
from typing import Literal, NamedTuple

import attrs
from msgspec.structs import replace

from dynamo.cli.backup.permissions.history import PermissionHistory, PermissionIndex
from dynamo.cli.backup.permissions.keys import KeyRestorePlan
from dynamo.features.access.rules.entries import ALL_BUCKETS, Right, parse_grant_entry_name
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
    keys: Mapping[str, KeyRestorePlan]

    def plan(self, source: GrantScope, target: GrantScope) -> Iterator[GrantPlan]:
        """Yield the decisions for a saved bucket that is restored into `target`."""
        revocations = self.history.revoked[source.name] | self.history.revoked[target.name]
        revocations |= self.cluster.revoked[source.name] | self.cluster.revoked[target.name]
        entries = self.history.selected.entries[source.id]
        saved_grants = {name: entry for name, entry in entries.items() if not entry.is_deleted}
        for name in sorted({*saved_grants, *revocations}):
            right = parse_grant_entry_name(name)
            if right is not None and right.key_id in self.keys:
                yield from self._plan_grant(
                    right, saved_grants.get(name), revocations[name], target
                )

    def _plan_grant(
        self, right: Right, saved: EntryState | None, revoked_at: int, target: GrantScope
    ) -> Iterator[GrantPlan]:
        name = right.entry_name
        key = self.keys[right.key_id]
        existing = self.cluster.entries[target.id].get(name)
        read_stamp = existing.stamp if existing else 0
        is_present = existing is not None and not existing.is_deleted
        is_withdrawn = existing is not None and existing.is_deleted and existing.is_local
        is_valid = saved is not None and saved.made > revoked_at and not is_withdrawn
        # The bootstrap grant is created automatically, so it does not override a revocation.
        is_configured = key.is_adopted and (target.name, right.right) == ("", "owner")
        is_outdated = existing is not None and (existing.made <= revoked_at or is_configured)
        is_newly_revoked = revoked_at > self.cluster.revoked[target.name][name]
        if saved is not None and is_valid and key.status == "present":
            if not is_present or is_configured or (is_outdated and is_newly_revoked):
                change = EntryChange(
                    replace(saved, bucket_id=target.id, revoked=revoked_at), read_stamp
                )
                yield GrantPlan(right, "recorded" if is_present else "added", change)
            return
        if is_newly_revoked and not is_withdrawn and (not is_present or is_outdated):
            change = EntryChange(tombstone(EntryState(name, *target), revoked_at), read_stamp)
            if not is_present:
                yield GrantPlan(right, "recorded", change)
            elif self._is_saved_key(right.key_id):
                yield GrantPlan(right, "removed", change)
        if saved is not None and not is_present:
            yield GrantPlan(
                right, key.status if is_valid and key.status != "present" else "revoked"
            )

    def _is_saved_key(self, key_id: str) -> bool:
        key = self.keys[key_id]
        return (
            key.existing is None
            or key.is_adopted
            or self.history.keys[key_id].is_revision_of_key(key.existing)
        )

    def plan_revoked_key_grants(self) -> Iterator[EntryChange]:
        """Yield the revocations of all grants whose key the restore revokes or replaces."""
        for entry in self.cluster.permissions.entries:
            right = None if entry.is_deleted else parse_grant_entry_name(entry.name)
            key = self.keys.get(right.key_id) if right else None
            if key is not None and key.desired is not None and key.revokes_existing_key:
                yield EntryChange(tombstone(entry, key.desired.revoked), entry.stamp)


def tombstone(entry: EntryState, stamp: int) -> EntryState:
    """Return the entry as revoked at this timestamp."""
    return replace(entry, is_deleted=True, stamp=stamp, revoked=stamp)
