"""Decides which issuers and trust rules a restore adds, updates or removes."""

from collections.abc import Iterator, Mapping
from typing import Literal, NamedTuple

import attrs
from msgspec.structs import replace

from dynamo.cli.backup.permissions.grants import tombstone
from dynamo.cli.backup.permissions.history import PermissionHistory, PermissionIndex
from dynamo.cli.backup.permissions.keys import KeyRestorePlan
from dynamo.features.access.rules.entries import key_entry_name
from dynamo.features.backup.permissions.stored import EntryChange, EntryState
from dynamo.features.identity.rules.trust import IDENTITY_PREFIXES, decode_issuer, decode_rule
from dynamo.kernel.model.formats.entries import ISSUER_PREFIX, TRUST_PREFIX


class TrustRestorePlan(NamedTuple):
    name: str
    outcome: Literal["added", "recorded", "removed", "revoked", "orphaned", "kept", "untracked"]
    change: EntryChange | None = None


@attrs.frozen
class TrustRestorePlanner:
    """Apply each plan to `cluster` before taking the next, because rules depend on issuers."""

    history: PermissionHistory
    cluster: PermissionIndex
    keys: Mapping[str, KeyRestorePlan]

    def plan_removals(self) -> Iterator[TrustRestorePlan]:
        """Yield the removals that the backup records, and those of rules whose key it revokes."""
        entries = self.cluster.entries[b""]
        for name in sorted({*entries, *self.history.revoked[""]}):
            if not name.startswith(IDENTITY_PREFIXES):
                continue
            existing = entries.get(name)
            revoked_at = self.history.revoked[""][name]
            if existing is None:
                if revoked_at:
                    change = EntryChange(tombstone(EntryState(name), revoked_at), 0)
                    yield TrustRestorePlan(name, "recorded", change)
            elif not existing.is_deleted and self._is_ended(existing, revoked_at):
                change = EntryChange(
                    tombstone(existing, max(revoked_at, existing.made)), existing.stamp
                )
                yield TrustRestorePlan(name, "removed", change)

    def _is_ended(self, existing: EntryState, revoked_at: int) -> bool:
        if existing.made <= revoked_at and not self.history.births.isdisjoint(existing.births):
            return True
        key_id = (
            decode_rule(existing.content).key_id if existing.name.startswith(TRUST_PREFIX) else None
        )
        return key_id is not None and key_id in self.keys and self.keys[key_id].revokes_existing_key

    def plan_additions(self) -> Iterator[TrustRestorePlan]:
        """Yield the decisions for the snapshot's issuers, and then for its trust rules."""
        snapshot = self.history.selected
        for name in sorted(entry.name for entry in snapshot.catalog.entries):
            if not name.startswith(IDENTITY_PREFIXES):
                continue
            saved = snapshot.entries[b""].get(name)
            if saved is None:
                yield TrustRestorePlan(name, "untracked")
            elif name.startswith(ISSUER_PREFIX) or _is_in_effect(saved, snapshot):
                yield from self._plan_entry(saved)

    def _plan_entry(self, saved: EntryState) -> Iterator[TrustRestorePlan]:
        name = saved.name
        existing = self.cluster.entries[b""].get(name)
        revoked_at = max(self.history.revoked[""][name], existing.revoked if existing else 0)
        # A later snapshot may have withdrawn an audience or a signing key.
        latest = self.history.targets[name]
        is_replaced = not _is_same_entry(saved, latest)
        if existing is not None and not existing.is_deleted:
            if existing.content == latest.content:
                return
            if existing.is_local or existing.stamp >= latest.stamp:
                yield TrustRestorePlan(name, "kept")
                return
        if saved.made <= revoked_at or is_replaced or (existing is not None and existing.is_local):
            yield TrustRestorePlan(name, "revoked")
        elif name.startswith(TRUST_PREFIX) and not self._can_take_effect(saved):
            yield TrustRestorePlan(name, "orphaned")
        else:
            change = EntryChange(
                replace(latest, revoked=revoked_at), existing.stamp if existing else 0
            )
            yield TrustRestorePlan(name, "added", change)

    def _can_take_effect(self, saved: EntryState) -> bool:
        key_id = decode_rule(saved.content).key_id
        is_saved_key = key_id is None or self.keys[key_id].status == "present"
        return is_saved_key and _is_in_effect(saved, self.cluster)


def _is_same_entry(first: EntryState, second: EntryState) -> bool:
    """Return False for two issuers that only share their name."""
    if first.name.startswith(TRUST_PREFIX):
        return True
    return decode_issuer(first.content).id == decode_issuer(second.content).id


def _is_in_effect(entry: EntryState, index: PermissionIndex) -> bool:
    """Return True if the issuer and the access key of a trust rule exist."""
    rule = decode_rule(entry.content)
    issuer = index.entries[b""].get(ISSUER_PREFIX + rule.issuer)
    if issuer is None or issuer.is_deleted or decode_issuer(issuer.content).id != rule.issuer_id:
        return False
    if rule.key_id is None:
        return True
    key = index.entries[b""].get(key_entry_name(rule.key_id))
    return key is not None and not key.is_deleted and key.revoked < rule.key_stamp
