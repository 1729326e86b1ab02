"""Removes the access of anonymous clients from a bucket that is restored under another name."""

from msgspec.structs import replace

from dynamo.features.access.rules import acl, bucket_policy
from dynamo.features.access.rules.bucket_rules import ACL, POLICY
from dynamo.features.access.rules.statements import EVERYBODY
from dynamo.features.backup.permissions.settings import (
    effective_statements,
    encode_bucket_policy,
    without_empty,
)
from dynamo.features.backup.permissions.statements import Statement, encode_statements, is_deny
from dynamo.features.backup.permissions.stored import PUBLIC, Settings
from dynamo.features.record_transfer.rules.records import SavedVersion


def make_private(bucket: str, settings: Settings) -> Settings:
    """Return the settings without access for anonymous clients. Raises `PolicyError`."""
    private_settings = {**settings, PUBLIC: "", ACL: _make_acl_private(settings.get(ACL, ""))}
    statements = effective_statements(bucket, settings)
    private_statements = [_without_anonymous(statement, bucket) for statement in statements]
    if private_statements != statements:
        private_settings[POLICY] = encode_bucket_policy(bucket, filter(None, private_statements))
    return without_empty(private_settings)


def make_version_private(version: SavedVersion) -> SavedVersion:
    """Return a version whose ACL grants nothing to anonymous clients."""
    notes = tuple(
        (name, stamp, _make_acl_private(text) if name == ACL else text)
        for name, stamp, text in version.notes
    )
    return replace(version, notes=notes)


def _make_acl_private(text: str) -> str:
    saved_acl = acl.decode_acl(text)
    grants = tuple(grant for grant in saved_acl.grants if grant.grantee != acl.EVERYBODY)
    return text if grants == saved_acl.grants else acl.encode_acl(acl.Acl(saved_acl.owner, grants))


def _without_anonymous(statement: Statement, bucket: str) -> Statement | None:
    """Return a bucket policy statement that allows nothing to anonymous clients.

    Return None for a plain grant to everybody. Other statements may be meant for access keys, so
    they remain in effect for those. Raises `PolicyError`.
    """
    if is_deny(statement):
        return statement
    text = encode_statements([statement])
    parsed = bucket_policy.parse_policy(text, bucket).statements[0]
    principals = parsed.principals
    if not principals.selects(EVERYBODY in principals.items):
        return statement
    conditions = statement.get("Condition") or {}
    if (
        principals.items == (EVERYBODY,)
        and not parsed.names_all_keys
        and not conditions
        and "${aws:" not in text.lower()
    ):
        return None
    not_equals = conditions.get("StringNotEquals", {})
    excluded_types = not_equals.get("aws:PrincipalType", [])
    if not isinstance(excluded_types, list):
        excluded_types = [excluded_types]
    if "Anonymous" in excluded_types:
        return statement
    not_equals = {**not_equals, "aws:PrincipalType": [*excluded_types, "Anonymous"]}
    return {**statement, "Condition": {**conditions, "StringNotEquals": not_equals}}
