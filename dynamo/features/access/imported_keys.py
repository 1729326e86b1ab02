"""Imports a MinIO access key, preserving local changes made since the last import."""

from shlex import quote

from msgspec.structs import replace

from dynamo.api.key_policies import ImportResult
from dynamo.api.keys import KeyAuthor, ServiceAccount
from dynamo.errors import BadRequest, BucketExists
from dynamo.features.access.keys import (
    AccessKeyManager,
    KeyExists,
    KeyRevoked,
    NewKey,
    check_key_id,
)
from dynamo.features.access.rules.entries import KeyPolicy, StoredKey, key_entry_name
from dynamo.features.access.rules.identity_policy import validate_policy
from dynamo.features.access.rules.minio_rules import REFUSED_POLICY


async def import_key(
    keys: AccessKeyManager,
    key: NewKey,
    expires_ms: int | None,
    policy: KeyPolicy,
    author: KeyAuthor,
    account_name: str = "",
) -> ImportResult:
    """Create, update or re-enable a key. Raise `KeyExists` if an unrelated key has its id.

    Raise `KeyRevoked` if a new key would inherit from a bucket that was restored without its keys.
    """
    check_key_id(key.id)
    keys.check_policy(policy)
    sealed_secret = await keys.sealing.seal(key.id, keys.choose_secret(key.secret))
    user = policy.minio_user
    account = None if user == key.id else ServiceAccount(user, account_name)
    name = account_name if account is None and account_name else key.id
    imported = StoredKey(
        name, sealed_secret, expires_ms, policy=policy, created_by=author, service_account=account
    )
    entry = await keys.buckets.read_latest(key_entry_name(key.id))
    if not entry.exists:
        if entry.generation:
            return ImportResult("revoked")
        if bucket := keys.find_bucket_naming(key.id):
            command = f"dynamo key make --id={quote(key.id)} --secret - --reuse-id -- {quote(name)}"
            remedy = (
                f"If it is the same user, give MinIO's secret to `{command}`. Then `dynamo key "
                "import` adds its policies."
            )
            raise KeyRevoked(key.id, bucket, remedy)
        try:
            await keys.create(key, replace(imported, imported_secret=sealed_secret))
        except BucketExists:
            raise KeyExists(key.id) from None
        return ImportResult("created")
    return await _update_key(keys, key, imported)


async def _update_key(keys: AccessKeyManager, key: NewKey, imported: StoredKey) -> ImportResult:
    """Make an existing key like `imported`, except for what was changed here."""
    sealed_secret = imported.secret
    result = ImportResult("unchanged")

    def edit(old_key: StoredKey) -> StoredKey:
        result.kept = []
        new_key = replace(
            old_key,
            expires_ms=imported.expires_ms,
            is_disabled=False,
            service_account=imported.service_account,
        )
        secret = keys.unseal(key.id, old_key.secret)
        sealed_import = old_key.imported_secret
        imported_secret = keys.unseal(key.id, sealed_import) if sealed_import else None
        if secret == key.secret:
            if imported_secret != secret:
                new_key = replace(new_key, imported_secret=sealed_secret)
        elif imported_secret is None:
            raise KeyExists(key.id)
        elif imported_secret == secret:
            new_key = replace(new_key, secret=sealed_secret, imported_secret=sealed_secret)
            new_key = replace(new_key, old_secret=b"", rotated_by=imported.created_by)
        else:
            result.kept.append("secret")
        old_policy = old_key.policy
        is_local = imported_secret is not None if old_policy is None else not old_policy.is_imported
        if is_local:
            result.kept.append("policy")
        else:
            new_key = replace(new_key, policy=imported.policy)
        result.outcome = "unchanged" if new_key == old_key else "updated"
        return new_key

    await keys.change(key.id, edit)
    return result


async def set_inherited_policy(keys: AccessKeyManager, key_id: str, text: str) -> None:
    """Replace the policies that a service account has from its user.

    Its session policy stays, and so do MinIO's evaluation rules, on which that one relies.
    """

    def edit(key: StoredKey) -> StoredKey:
        if key.policy is None or key.policy.minio_user in ("", key_id):
            raise BadRequest(
                "bad_parameter",
                "The key does not have the policies of a MinIO user. Set its policy separately.",
            )
        if REFUSED_POLICY in dict(key.policy.documents):
            raise BadRequest(
                "bad_parameter",
                "Its import was refused, so its limits in MinIO are unknown and it is denied "
                "everything. Set its policy separately.",
            )
        policy = replace(key.policy, documents=(("", text),))
        keys.check_policy(replace(policy, session=""))  # The session policy is not new.
        validate_policy(policy)
        return replace(key, policy=policy)

    await keys.change(key_id, edit)


async def disable_key(keys: AccessKeyManager, key_id: str, secret: str | None) -> None:
    """Disable a key that was imported or whose secret matches. Otherwise raise `KeyExists`."""

    def edit(key: StoredKey) -> StoredKey:
        if not key.imported_secret and keys.unseal(key_id, key.secret) != secret:
            raise KeyExists(key_id)
        return replace(key, is_disabled=True)

    await keys.change(key_id, edit)
