"""Compares an access key of the source with the cluster's key of the same id."""

from dynamo.features.access.keys import AccessKeyManager
from dynamo.features.access.rules.entries import key_entry_name
from dynamo.features.migration.rules.protocol import KeyComparison, KeyToCompare, digest_secret
from dynamo.text.keys import is_key_id


async def compare_key(keys: AccessKeyManager, source_key: KeyToCompare) -> KeyComparison:
    if not is_key_id(source_key.id):
        return KeyComparison("missing")  # Its import gets the reason.
    entry = await keys.buckets.read_latest(key_entry_name(source_key.id))
    if not entry.exists or (key := keys.table.keys.get(source_key.id)) is None:
        return KeyComparison("revoked" if entry.generation else "missing")
    differences = []
    secret = keys.unseal(source_key.id, key.secret) or ""
    if digest_secret(secret, source_key.salt) != source_key.secret_digest:
        differences.append("secret")
    if source_key.policies is not None:
        policies = key.policy and (dict(key.policy.documents), key.policy.session)
        if policies != (source_key.policies, source_key.session_policy):
            differences.append("policy")
    if key.is_disabled != source_key.is_disabled:
        differences.append("status")
    if source_key.expires_s != (key.expires_ms and key.expires_ms // 1000):
        differences.append("expiry")
    is_imported = bool(key.imported_secret)
    if "secret" not in differences:
        is_outdated = source_key.is_disabled
    elif is_imported and not source_key.is_disabled:
        is_outdated = keys.unseal(source_key.id, key.imported_secret) == secret  # Not rotated here.
    else:
        is_outdated = is_imported
    return KeyComparison("exists", differences, is_outdated and not key.is_disabled)
