"""`decide` authorizes every request of an access key or an anonymous client, on all ports.

A `Deny` in the key's policy or in the bucket policy wins. Otherwise one of these must allow the
request: a grant, the key's policy, the bucket policy, the property `public`, or an ACL.

A key that is allowed by a grant or by its own policy acts for the bucket owner, who owns its
uploads. A client that only the bucket policy or an ACL allows owns its uploads, as on AWS, and the
bucket owner can delete but not read them. `BucketOwnerEnforced` turns this and all ACLs off.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import NamedTuple

import msgspec
from msgspec.structs import replace

from dynamo.features.access.rules.access_table import AccessTable
from dynamo.features.access.rules.acl import Acl
from dynamo.features.access.rules.bucket_policy import PolicyRequest, Scope, Statement
from dynamo.features.access.rules.bucket_rules import ACL, BucketRules, rules_of
from dynamo.features.access.rules.entries import KeyPolicy
from dynamo.features.access.rules.identity_policy import (
    SILENT,
    PolicyResult,
    denies_everything,
    evaluate,
)
from dynamo.features.access.rules.minio_rules import FORCE_DELETE
from dynamo.features.access.rules.patterns import Values
from dynamo.features.access.rules.s3_actions import ACTIONS, S3Action
from dynamo.kernel.model.bucket import Bucket

_OF_POLICIES = frozenset(("GetBucketPolicy", "PutBucketPolicy", "DeleteBucketPolicy"))
"""Actions that a bucket policy cannot deny to the owner, who must be able to correct it."""


class Access(msgspec.Struct, frozen=True, kw_only=True):
    """A request to authorize."""

    bucket: Bucket
    """The target bucket, which may not exist. Its name is "" for account-level actions."""

    key_id: str | None
    """The client's access key, None for an anonymous client."""

    action: str
    """The action to authorize, a key of `s3_actions.ACTIONS` or `_SPECIAL`."""

    key: str
    """The object key, or a prefix."""

    values: Values
    """Returns the values of condition keys."""

    operation: str = ""
    """The S3 operation's main action, which may differ from `action`. "" on the API port."""

    scope: Scope = "one"
    """Whether an identity policy must allow one object, or all or some under the prefix `key`."""

    stored: Acl | None = None
    """The object's ACL. None if there is no object, or only the bucket owner has access."""

    is_own_upload: bool = False
    """True if the client is uploading the object and will own it."""

    is_key_free: bool = False
    """True if a read confirmed that the object is absent or owned by the client."""


class Decision(NamedTuple):
    is_allowed: bool
    reason: str
    """The deciding policy, grant or ACL, phrased to follow "Allowed by" or "Denied by"."""


_BY_GRANT = Decision(True, "a grant or the ownership of the bucket")
_BY_ACL = Decision(True, "an ACL")
_ANY_KEY = Decision(True, "default, as for every access key")
_NO_PERMISSION = Decision(False, "default, because no grant, statement or ACL allows it")


def decide(table: AccessTable, access: Access) -> Decision:
    """Return whether a request is allowed, and why."""
    if special := _SPECIAL.get(access.action):
        return special(table, access)
    own = _evaluate_key_policy(table, access)
    if own.verdict == "deny":
        return _decision(own)
    if not access.bucket.exists:
        return _decide_without_bucket(table, access, own)
    return _decide_in_bucket(table, access, own)


def decide_listing(table: AccessTable, access: Access, buckets: Iterable[Bucket]) -> Decision:
    """Authorize `ListAllMyBuckets`. MinIO also allows it for a key that can see any bucket."""
    found = decide(table, replace(access, bucket=Bucket("")))
    if found.is_allowed or not is_imported(table, access.key_id):
        return found
    seen = (decide(table, replace(access, action="SeeBucket", bucket=each)) for each in buckets)
    return next((each for each in seen if each.is_allowed), found)


def _decide_without_bucket(table: AccessTable, access: Access, own: PolicyResult) -> Decision:
    """Decide whether the client may learn that a bucket is missing, or configure a new one."""
    if own is not SILENT:
        return _decision(own)
    if table.allows(access.key_id, access.bucket, ACTIONS[access.action].need, access.key):
        return _BY_GRANT
    if policy_of(table, access.key_id) is None:
        return _ANY_KEY if access.key_id or access.operation else _NO_PERMISSION
    return _BY_GRANT if owns_new_buckets(table, access.key_id) else _NO_PERMISSION


def _decide_in_bucket(table: AccessTable, access: Access, own: PolicyResult) -> Decision:
    action, bucket, key_id = ACTIONS[access.action], access.bucket, access.key_id
    rules = rules_of(bucket)
    if not rules.is_readable:
        if table.allows(key_id, bucket, "configure"):
            return _BY_GRANT
        return Decision(False, "the bucket's settings, which this release cannot read")
    has_grant = table.allows(key_id, bucket, action.need, access.key)
    statement = None if rules.policy is None else rules.policy.find(_policy_request(access, "one"))
    is_exempt = has_grant and access.action in _OF_POLICIES
    if statement is not None and statement.effect == "deny" and not is_exempt:
        return Decision(False, f"{statement.label} of the bucket policy")
    if access.is_own_upload:
        return _BY_ACL
    if action.kind == "object" and access.stored is not None and rules.has_acls:
        if _is_allowed_by_acl(access.stored, rules, action, key_id):
            return _BY_ACL
        if access.stored.owner != bucket.properties.owner:
            return Decision(False, "the ACL of the object, which belongs to another key")
    if own.verdict == "allow":
        return _decision(own)
    return _BY_GRANT if has_grant else _decide_for_guest(table, access, rules, statement)


def _decide_for_guest(
    table: AccessTable, access: Access, rules: BucketRules, allowing: Statement | None
) -> Decision:
    """Authorize by bucket policy, public access or ACL, for a client that has no grant."""
    action, is_restricted = ACTIONS[access.action], rules.block.restrict_public_buckets
    if is_imported(table, access.key_id):
        # In MinIO, public access is for anonymous clients only.
        if rules.policy is None or (is_restricted and rules.has_public_policy):
            return _NO_PERMISSION
        allowing = rules.policy.naming(access.key_id).find(_policy_request(access, "one"))
        if allowing is None:
            return _NO_PERMISSION
    if allowing is not None and not (is_restricted and rules.has_public_policy):
        return Decision(True, f"{allowing.label} of the bucket policy")
    if not is_restricted and table.is_public(access.bucket, action.need):
        return Decision(True, "the bucket's property `public`")
    if action.kind == "object" or not rules.has_acls:
        return _NO_PERMISSION
    if action.replaces and not access.is_key_free:
        return _NO_PERMISSION
    is_allowed = _is_allowed_by_acl(rules.acl, rules, action, access.key_id)
    return _BY_ACL if is_allowed else _NO_PERMISSION


def _connect(table: AccessTable, access: Access) -> Decision:
    """Reject a key whose policy denies everything, before the request body is read."""
    policy = policy_of(table, access.key_id)
    is_refused = policy is not None and denies_everything(policy)
    return Decision(False, "the key's policy") if is_refused else _ANY_KEY


def _create_bucket(table: AccessTable, access: Access) -> Decision:
    own = _evaluate_key_policy(table, access)
    if own is SILENT and owns_new_buckets(table, access.key_id):
        return Decision(True, "the key's permission to create buckets")
    return _decision(own)


def _find_name_taken(table: AccessTable, access: Access) -> Decision:
    """Decide whether CreateBucket may reveal to the client that the bucket already exists."""
    own = _evaluate_key_policy(table, replace(access, action="CreateBucket"))
    return _ANY_KEY if own is SILENT and not is_imported(table, access.key_id) else _decision(own)


def _list_buckets(table: AccessTable, access: Access) -> Decision:
    """Authorize ListBuckets. `SeeBucket` then filters the result."""
    own = _evaluate_key_policy(table, access)
    is_default = own is SILENT and access.key_id and not is_imported(table, access.key_id)
    return _ANY_KEY if is_default else _decision(own)


def _see_bucket(table: AccessTable, access: Access) -> Decision:
    """Decide whether the client may see a bucket in listings and read its properties."""
    key_id, bucket = access.key_id, access.bucket
    is_public = not access.operation and bucket.properties.public == "list"
    has_grant = is_public or (key_id is not None and table.has_any_grant(key_id, bucket))
    if policy_of(table, key_id) is None:
        return _BY_GRANT if has_grant else _NO_PERMISSION
    listed = _evaluate_key_policy(
        table, replace(access, action="ListAllMyBuckets", bucket=Bucket(""))
    )
    if listed.verdict == "allow":
        return _decision(listed)
    top = {"s3:prefix": ("",), "s3:delimiter": ("/",)}
    at_top = replace(access, values=lambda name: top.get(name) or access.values(name))
    uses = [replace(at_top, action=name) for name in ("ListBucket", "GetBucketLocation")]
    if not is_imported(table, key_id):
        uses += [replace(access, action=name, scope="some") for name in ("GetObject", "PutObject")]
    return _allow_any(table, uses, has_grant=has_grant)


def _store_something(table: AccessTable, access: Access) -> Decision:
    """Decide whether a form upload may be staged before its file name is known."""
    has_grant = access.key_id is not None and table.can_write(access.key_id, access.bucket)
    use = replace(access, action="PutObject", scope="some")
    return _allow_any(table, [use], has_grant=has_grant)


def _allow_any(table: AccessTable, uses: list[Access], *, has_grant: bool) -> Decision:
    for use in uses:
        own = _evaluate_key_policy(table, use)
        if own.verdict == "allow":
            return _decision(own)
        if own is SILENT and has_grant:
            return _BY_GRANT
    return _NO_PERMISSION


def _manage_grants(table: AccessTable, access: Access) -> Decision:
    """Authorize changing grants. An identity policy can only deny this, to prevent escalation."""
    asked = replace(access, action="PutBucketPolicy")
    found = decide(table, asked)
    if found.is_allowed and access.bucket.exists:
        return _decide_in_bucket(table, asked, SILENT)
    return found


def _force_delete(table: AccessTable, access: Access) -> Decision:
    """Authorize deleting a bucket with its objects, for which S3 has no action."""
    found = decide(table, replace(access, action="DeleteBucket"))
    if not found.is_allowed or policy_of(table, access.key_id) is None:
        return found
    if is_imported(table, access.key_id):
        has_grant = table.allows(access.key_id, access.bucket, "configure")
        found = _allow_any(table, [access], has_grant=has_grant)
    for action in ("DeleteObject", "DeleteObjectVersion"):
        if found.is_allowed:
            found = decide(table, replace(access, action=action, key="", scope="all"))
    return found


_SPECIAL: dict[str, Callable[[AccessTable, Access], Decision]] = {
    "Connect": _connect,
    "CreateBucket": _create_bucket,
    "FindNameTaken": _find_name_taken,
    "ListAllMyBuckets": _list_buckets,
    "SeeBucket": _see_bucket,
    "StoreSomething": _store_something,
    "ManageGrants": _manage_grants,
    FORCE_DELETE: _force_delete,
}
"""Handlers for actions that bucket policies cannot name."""


def policy_of(table: AccessTable, key_id: str | None) -> KeyPolicy | None:
    key = table.keys.get(key_id or "")
    return None if key is None else key.policy


def is_imported(table: AccessTable, key_id: str | None) -> bool:
    """Return True if a key's policy was imported from MinIO, and follows MinIO's semantics."""
    policy = policy_of(table, key_id)
    return policy is not None and bool(policy.minio_user)


def owns_new_buckets(table: AccessTable, key_id: str | None) -> bool:
    """Return True if a key owns the buckets that it creates.

    `s3:CreateBucket` in a policy is not enough, because an owner has every other permission too.
    """
    key = table.keys.get(key_id or "")
    return key is not None and key.create_buckets


def is_guest_writer(table: AccessTable, bucket: Bucket, key_id: str | None, key: str) -> bool:
    """Return True if a client has no write grant, but the bucket ACL allows it to write.

    The client may then create objects, but replace only its own (`Access.is_key_free`).
    """
    if not bucket.properties.document(ACL) or table.allows(key_id, bucket, "write", key):
        return False
    rules = rules_of(bucket)
    return rules.has_acls and _is_allowed_by_acl(rules.acl, rules, ACTIONS["PutObject"], key_id)


def owner_of_upload(table: AccessTable, upload: Access) -> str | None:
    """Return the ID of the access key that will own an upload, or None for the bucket owner.

    "" means an anonymous client: the bucket owner owns the upload, but the client may set its ACL.
    """
    bucket, key_id = upload.bucket, upload.key_id
    if not rules_of(bucket).has_acls or table.allows(key_id, bucket, "write", upload.key):
        return None
    if is_imported(table, key_id) or _evaluate_key_policy(table, upload).verdict == "allow":
        return None
    return key_id or ""


def _evaluate_key_policy(table: AccessTable, access: Access) -> PolicyResult:
    policy = policy_of(table, access.key_id)
    if policy is None:
        return SILENT
    operation = ACTIONS.get(access.operation)
    is_about_object = operation is not None and operation.kind != "bucket"
    if policy.minio_user and is_about_object and access.action == "ListBucket":
        # To learn that an object is missing, AWS requires ListBucket. MinIO does not.
        is_copy = access.operation == "PutObject"
        access = replace(access, action="GetObject" if is_copy else access.operation)
    return evaluate(policy, _policy_request(access, access.scope))


def _policy_request(access: Access, scope: Scope) -> PolicyRequest:
    name, resource = access.action, access.bucket.name
    if action := ACTIONS.get(name):
        name = action.alias or name
        if action.kind != "bucket":
            resource += "/" + access.key
    return PolicyRequest(access.key_id, name, resource, access.values, scope, access.operation)


def _decision(own: PolicyResult) -> Decision:
    return _NO_PERMISSION if own is SILENT else Decision(own.verdict == "allow", own.reason)


def _is_allowed_by_acl(acl: Acl, rules: BucketRules, action: S3Action, key_id: str | None) -> bool:
    if key_id is not None and key_id == acl.owner:
        return True
    if action.permission is None:
        return False
    ignores_groups = rules.block.ignore_public_acls
    return acl.allows(key_id, action.permission, ignores_groups=ignores_groups)
