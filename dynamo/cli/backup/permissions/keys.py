"""Decides what a restore does with an access key."""

from collections.abc import Iterable
from functools import reduce
from typing import Literal

import attrs
from msgspec.structs import replace

from dynamo.features.access.rules.entries import StoredKey, decode_key, encode_key, key_id_of
from dynamo.features.backup.permissions.statements import intersect_key_policies
from dynamo.features.backup.permissions.stored import EntryState
from dynamo.features.encryption.rules.sealing import unseal

KeyStatus = Literal["present", "absent", "revoked", "conflict"]
"""The state of a saved key after a restore. With "conflict", the cluster has a key with the same id
that is unrelated, or that has changed independently of the saved one."""


def decrypt_secret(key_id: str, ciphertext: bytes, sealing_keys: Iterable[bytes]) -> str:
    """Decrypt a secret with any of the cluster encryption keys, or return ""."""
    return next(filter(None, (unseal(key, key_id, ciphertext) for key in sealing_keys)), "")


def secret_of(entry: EntryState, sealing_keys: Iterable[bytes]) -> str:
    """Decrypt the secret of an access key, or return ""."""
    return decrypt_secret(
        key_id_of(entry.name) or "", decode_key(entry.content).secret, sealing_keys
    )


@attrs.define(eq=False, repr=False)
class KeyHistory:
    """The history of one access key id across all snapshots."""

    saved: EntryState | None = None
    """The key in the chosen snapshot."""

    latest: EntryState | None = None
    latest_secret: str = attrs.field(default="", repr=False)
    revoked_at: int = 0
    births: set[int] = attrs.Factory(set)
    """Lineage ids of the clusters in which this access key was created."""

    secrets: set[str] = attrs.field(factory=set, repr=False)
    contents: set[bytes] = attrs.Factory(set)
    later_revisions: dict[tuple[int, ...], EntryState] = attrs.Factory(dict)
    """The access key's latest revision in each cluster, from snapshots after the selected one."""

    def add(self, entry: EntryState, secret: str, cluster: tuple[int, ...]) -> None:
        """Add the key's state from the next snapshot."""
        is_related = self.is_revision_of_key(entry)
        self.later_revisions[cluster] = entry
        if not is_related and not entry.revoked and secret in self.secrets:
            return  # A new cluster was configured with a known secret, which may be outdated.
        if not is_related and self.latest is not None:
            self.revoked_at = max(self.revoked_at, entry.made - 1)
        if self.latest is None or entry.is_local or entry.stamp > self.latest.stamp:
            self.latest = entry
            self.latest_secret = secret
        self.revoked_at = max(self.revoked_at, entry.revoked)
        self.births.update(entry.births)
        self.contents.add(entry.content)
        self.secrets.update(filter(None, [secret]))

    def select_revision(self, entry: EntryState, secret: str) -> None:
        """Record this revision of the access key as the one in the snapshot being restored."""
        self.saved = entry
        self.latest = entry
        self.latest_secret = secret
        self.revoked_at = min(self.revoked_at, entry.made - 1)
        self.births.update(entry.births)
        self.contents.add(entry.content)
        self.later_revisions.clear()

    def is_revision_of_key(self, entry: EntryState) -> bool:
        """Return True if an entry is a revision of this key, not another key with the same id."""
        return not self.births.isdisjoint(entry.births) or entry.content in self.contents


@attrs.frozen
class KeyRestorePlan:
    """The planned action for one access key id."""

    status: KeyStatus
    existing: EntryState | None
    """The entry in the cluster before the restore."""

    desired: EntryState | None = None
    """The entry to store, if any."""

    is_adopted: bool = False
    """True if the cluster's key was created independently, but its secret occurs in the backup."""

    @property
    def resulting_key(self) -> StoredKey | None:
        """The access key as it will be after the restore, or None if absent or revoked."""
        entry = self.desired or self.existing
        return None if entry is None or entry.is_deleted else decode_key(entry.content)

    @property
    def revokes_existing_key(self) -> bool:
        """True if the restore revokes the cluster's key, or replaces it with a successor."""
        if self.existing is None or self.desired is None:
            return False
        return self.desired.is_deleted or self.existing.made <= self.desired.revoked


def plan_key_restore(
    history: KeyHistory, existing: EntryState | None, secret: str, *, may_create: bool
) -> KeyRestorePlan:
    """Plan the restore of an access key, given the cluster's entry `existing` and its `secret`.

    A missing key is created only if `may_create` is set.
    """
    saved = history.saved
    latest = history.latest
    if latest is None or (existing is not None and existing.is_deleted and existing.is_local):
        return KeyRestorePlan("revoked", existing)
    revoked_at = max(history.revoked_at, existing.revoked if existing else 0)
    valid_entry = saved if saved is not None and saved.made > revoked_at else None
    if existing is not None and not existing.is_deleted:
        if history.is_revision_of_key(existing):
            if existing.made > revoked_at:
                return _plan_update(history, valid_entry, existing, secret, revoked_at)
        elif existing.revoked or secret not in history.secrets:
            return KeyRestorePlan("conflict" if valid_entry else "revoked", existing)
        elif not latest.is_deleted and latest.made > revoked_at:
            key = decode_key(existing.content)
            limits = [existing] if key.policy or key.expires_ms or key.is_disabled else []
            desired = _combine_revisions(
                valid_entry or existing,
                latest,
                [*history.later_revisions.values(), *limits],
                revoked_at,
            )
            return KeyRestorePlan(
                "present" if valid_entry else "revoked", existing, desired, is_adopted=True
            )
    if valid_entry is not None and may_create:
        return KeyRestorePlan(
            "present",
            existing,
            _combine_revisions(valid_entry, latest, history.later_revisions.values(), revoked_at),
        )
    is_known = revoked_at <= (existing.revoked if existing else 0)
    tombstone = replace(latest, is_deleted=True, stamp=revoked_at, revoked=revoked_at)
    return KeyRestorePlan(
        "absent" if valid_entry else "revoked", existing, None if is_known else tombstone
    )


def _plan_update(
    history: KeyHistory,
    valid_entry: EntryState | None,
    existing: EntryState,
    secret: str,
    revoked_at: int,
) -> KeyRestorePlan:
    """Plan the update of an access key that exists in the cluster and is not revoked."""
    status: KeyStatus = "present" if valid_entry else "revoked"
    latest = history.latest or existing
    if latest.is_deleted or latest.made <= revoked_at or latest.content == existing.content:
        return KeyRestorePlan(status, existing)
    if existing.is_local and existing.content not in history.contents:
        # The cluster has a change that no snapshot knows, and may itself have missed a restriction.
        has_forked = existing.restored and existing.restored != latest.restored
        has_missed = latest.stamp > (existing.restored + 1 if has_forked else existing.stamp)
        key = decode_key(existing.content)
        is_replaced = secret in history.secrets and secret != history.latest_secret
        is_wider = is_replaced or _restrict_key(key, decode_key(latest.content)) != key
        return KeyRestorePlan("conflict" if has_missed and is_wider else status, existing)
    desired = _combine_revisions(
        valid_entry or existing, latest, history.later_revisions.values(), revoked_at
    )
    return KeyRestorePlan(status, existing, desired if desired.stamp > existing.stamp else None)


def _combine_revisions(
    base: EntryState, latest: EntryState, revisions: Iterable[EntryState], revoked_at: int
) -> EntryState:
    """Return an access key with its latest secret and the restrictions of all given revisions."""
    latest_key = decode_key(latest.content)
    limits = (decode_key(entry.content) for entry in (base, *revisions) if entry.made > revoked_at)
    key = reduce(_restrict_key, limits, latest_key)
    if key == latest_key:
        return replace(latest, revoked=revoked_at)
    # The lower timestamp lets a later restore of the newest snapshot take effect.
    return replace(latest, content=encode_key(key), stamp=latest.stamp - 1, revoked=revoked_at)


def _restrict_key(key: StoredKey, limit: StoredKey) -> StoredKey:
    expiries = [revision.expires_ms for revision in (key, limit) if revision.expires_ms is not None]
    return replace(
        key,
        expires_ms=min(expiries, default=None),
        create_buckets=key.create_buckets and limit.create_buckets,
        observe=key.observe and limit.observe,
        is_disabled=key.is_disabled or limit.is_disabled,
        policy=intersect_key_policies(key.policy, limit.policy),
    )
