"""The access settings of restored buckets, and the ACLs of restored files."""

from collections.abc import Callable, Iterable

import msgspec
from msgspec.structs import astuple, replace

from dynamo.api.settings import PublicAccessBlock
from dynamo.features.access.rules.acl import Acl, Grant, decode_acl, encode_acl
from dynamo.features.access.rules.bucket_policy import parse_policy
from dynamo.features.access.rules.bucket_rules import ACL, BLOCK, OWNERSHIP, POLICY
from dynamo.features.backup.permissions import statements
from dynamo.features.backup.permissions.statements import Statement
from dynamo.features.backup.permissions.stored import (
    PUBLIC,
    AccessChange,
    AccessOrigin,
    BucketAccess,
    Settings,
)
from dynamo.features.backup.rules.manifest import SavedBucket
from dynamo.features.record_transfer.rules.records import SavedVersion
from dynamo.kernel.model.formats.settings import list_restored

DOCUMENTS = tuple(name for name in list_restored("access") if name != PUBLIC)

_PUBLIC_LEVELS = ("", "read", "list")
_WITHOUT_ACLS = "BucketOwnerEnforced"


def read_settings(public: str | None, document: Callable[[str], str]) -> Settings:
    """Collect a bucket's access settings from its `public` property and its configuration."""
    return without_empty({PUBLIC: public or "", **{name: document(name) for name in DOCUMENTS}})


def without_empty(settings: Settings) -> Settings:
    return {name: text for name, text in settings.items() if text}


def settings_of(bucket: SavedBucket) -> Settings:
    return read_settings(bucket.properties.get(PUBLIC), bucket.document)


def with_settings(bucket: SavedBucket, settings: Settings) -> SavedBucket:
    properties = {name: value for name, value in bucket.properties.items() if name != PUBLIC}
    if PUBLIC in settings:
        properties[PUBLIC] = settings[PUBLIC]
    documents = [document for document in bucket.documents if document[0] not in DOCUMENTS]
    documents += [(name, 0, text) for name, text in settings.items() if name != PUBLIC]
    return replace(bucket, properties=properties, documents=tuple(documents))


def intersect_settings(bucket: str, first: Settings, second: Settings) -> Settings:
    """Return settings that allow only what both allow. Raises `PolicyError`."""
    settings = dict(first)
    settings[PUBLIC] = min(first.get(PUBLIC, ""), second.get(PUBLIC, ""), key=_PUBLIC_LEVELS.index)
    settings[ACL] = _intersect_acls(first.get(ACL, ""), second.get(ACL, ""))
    if second.get(OWNERSHIP) == _WITHOUT_ACLS:
        settings[OWNERSHIP] = _WITHOUT_ACLS
    flags = zip(
        astuple(_public_access_block(first)), astuple(_public_access_block(second)), strict=True
    )
    if (block := PublicAccessBlock(*map(any, flags))) != _public_access_block(first):
        settings[BLOCK] = msgspec.json.encode(block).decode()
    if first.get(POLICY) != second.get(POLICY):
        overlap = statements.intersect(
            effective_statements(bucket, first), effective_statements(bucket, second)
        )
        if overlap != statements.read_statements(first.get(POLICY, "")):
            valid_statements = (
                s for s in overlap if statements.is_deny(s) or statements.is_valid(s, bucket)
            )
            settings[POLICY] = encode_bucket_policy(bucket, valid_statements)
    return without_empty(settings)


def _public_access_block(settings: Settings) -> PublicAccessBlock:
    return msgspec.json.decode(settings.get(BLOCK, "{}"), type=PublicAccessBlock)


def effective_statements(bucket: str, settings: Settings) -> list[Statement]:
    """Return the statements of the bucket policy that the public access block does not disable."""
    policy_statements = statements.read_statements(text := settings.get(POLICY, ""))
    if (
        text
        and _public_access_block(settings).restrict_public_buckets
        and parse_policy(text, bucket).is_public
    ):
        return list(filter(statements.is_deny, policy_statements))
    return policy_statements


def encode_bucket_policy(bucket: str, policy_statements: Iterable[Statement]) -> str:
    if text := statements.encode_statements(policy_statements):
        parse_policy(text, bucket)
    return text


def settings_for_renamed_bucket(
    settings: Settings, old_name: str, new_name: str, extra_statements: list[Statement]
) -> Settings:
    """Rewrite settings for a new bucket name, adding policy statements. Raises `PolicyError`."""
    saved_statements = statements.read_statements(settings.get(POLICY, ""))
    renamed_statements = [
        statements.rename_resources(statement, old_name, new_name) for statement in saved_statements
    ]
    return without_empty(
        {**settings, POLICY: encode_bucket_policy(new_name, renamed_statements + extra_statements)}
    )


def plan_access_change(
    existing: BucketAccess, desired: Settings, origin: AccessOrigin, *, is_copy: bool
) -> AccessChange | None:
    """Return the change for a bucket that exists, or None if it keeps its settings.

    Only a bucket that an earlier restore created is changed. Raises `PolicyError`.
    """
    if existing.origin is None:
        return None
    is_newer = origin.revision > existing.origin.revision
    if is_newer and existing.origin.is_exact and not existing.is_local:
        return AccessChange(desired, existing.settings, origin)
    # A copy under another name also follows what the cluster has revoked in the original.
    if not is_newer and (existing.is_local or not is_copy):
        return None
    overlap = intersect_settings(existing.name, existing.settings, desired)
    revision = max(origin.revision, existing.origin.revision)
    is_needed = is_newer or overlap != existing.settings
    return AccessChange(overlap, existing.settings, AccessOrigin(revision)) if is_needed else None


def _intersect_acls(first: str, second: str) -> str:
    if not first or first == second:
        return first
    acl = decode_acl(first)
    other_acl = decode_acl(second)
    grants = [
        grant
        for source, limit in ((acl, other_acl), (other_acl, acl))
        for grant in source.grants
        if (source is acl and grant.grantee == acl.owner)
        or not {grant, Grant(grant.grantee, "FULL_CONTROL")}.isdisjoint(limit.grants)
    ]
    return encode_acl(Acl(acl.owner, tuple(dict.fromkeys(grants))))


def acl_of(version: SavedVersion) -> str:
    """Return the stored ACL of a version, "" if it has none."""
    return next((text for name, _, text in version.notes if name == ACL), "")


def restrict_acl(
    version: SavedVersion, later_versions: Iterable[SavedVersion], owner: str
) -> SavedVersion:
    """Remove the ACL grants that were later revoked on a version with the same content.

    An ACL without an explicit owner is assigned to the bucket's `owner`.
    """
    saved_text = text = acl_of(version)
    if not saved_text:
        return version
    for later_version in later_versions:
        if (later_version.etag, later_version.size) == (version.etag, version.size):
            text = _intersect_acls(text, acl_of(later_version))
    acl = decode_acl(text)
    if not acl.owner:
        acl = Acl(owner, tuple(replace(g, grantee=g.grantee or owner) for g in acl.grants))
    is_default = text != saved_text and acl.is_private and acl.owner == owner
    notes = [
        (name, stamp, encode_acl(acl) if name == ACL else note)
        for name, stamp, note in version.notes
        if name != ACL or not is_default
    ]
    return replace(version, notes=tuple(notes))
