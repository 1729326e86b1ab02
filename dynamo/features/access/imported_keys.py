"""Imports a MinIO access key, preserving local changes made since the last import."""

from __future__ import annotations

from typing import Literal

import msgspec
from msgspec.structs import replace

from dynamo.errors import BucketExists
from dynamo.features.access.keys import AccessKeys, KeyExists, NewKey, check_id
from dynamo.features.access.rules.entries import KeyAuthor, KeyPolicy, StoredKey, key_entry_name
from dynamo.features.access.rules.identity_policy import validate_policy


class ImportResult(msgspec.Struct):
    """The effect of an import on a key."""

    outcome: Literal["created", "updated", "unchanged", "revoked"]
    """`revoked` means that the key was revoked in this cluster, and stays so."""

    kept: list[Literal["secret", "policy"]] = []
    """The parts that were changed in this cluster, and were therefore not imported."""


async def import_key(
    keys: AccessKeys, wanted: NewKey, expires_ms: int | None, policy: KeyPolicy, author: KeyAuthor
) -> ImportResult:
    """Create, update or re-enable a key. Raise `KeyExists` if an unrelated key has its id."""
    check_id(wanted.id)
    validate_policy(policy)
    keys.require_policies()
    sealed = await keys.sealing.seal(wanted.id, keys.choose_secret(wanted.secret))
    known = await keys.buckets.latest(key_entry_name(wanted.id))
    if not known.exists:
        if known.generation:
            return ImportResult("revoked")
        new = StoredKey(
            wanted.id, b"", expires_ms, policy=policy, imported_secret=sealed, created_by=author
        )
        try:
            await keys.create(wanted, new)
        except BucketExists:
            raise KeyExists(wanted.id) from None
        return ImportResult("created")
    result = ImportResult("unchanged")

    def edit(old: StoredKey) -> StoredKey:
        result.kept = []
        new = replace(old, expires_ms=expires_ms, is_disabled=False)
        secret = keys.unseal(wanted.id, old.secret)
        previous = keys.unseal(wanted.id, old.imported_secret) if old.imported_secret else None
        if secret == wanted.secret:
            new = new if previous == secret else replace(new, imported_secret=sealed)
        elif previous is None:
            raise KeyExists(wanted.id)
        elif previous == secret:
            new = replace(
                new, secret=sealed, imported_secret=sealed, old_secret=b"", rotated_by=author
            )
        else:
            result.kept.append("secret")
        is_local = previous is not None if old.policy is None else not old.policy.minio_user
        if is_local:
            result.kept.append("policy")
        else:
            new = replace(new, policy=policy)
        result.outcome = "unchanged" if new == old else "updated"
        return new

    await keys.change(wanted.id, edit)
    return result


async def disable_key(keys: AccessKeys, key_id: str, secret: str | None) -> None:
    """Disable a key that was imported or whose secret matches. Otherwise raise `KeyExists`."""
    keys.require_policies()

    def edit(old: StoredKey) -> StoredKey:
        if not old.imported_secret and keys.unseal(key_id, old.secret) != secret:
            raise KeyExists(key_id)
        return replace(old, is_disabled=True)

    await keys.change(key_id, edit)
