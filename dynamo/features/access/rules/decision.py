"""`decide` authorizes every operation on buckets and files, on all ports.

A `Deny` in the key's policy or in the bucket policy wins. Otherwise one of these must allow the
operation: a grant, the key's policy, the bucket policy, the property `public`, or an ACL.

A key that is allowed by a grant, by its own policy, or by name in the bucket policy acts for the
bucket owner, who owns its uploads. Any other key owns its uploads, like another account on AWS, and
the bucket owner can delete but not read them. `BucketOwnerEnforced` turns this and all ACLs off.

A request from an unlisted proxy must be allowed both for the proxy and for a client without an
address. The first decision keeps a client from evading a `Deny` by posing as a proxy.

Temporary credentials get the decision for their parent key, unless `session_limits` denies more.
"""

from collections.abc import Callable, Iterable
from functools import partial
from typing import NamedTuple

from msgspec.structs import replace

from dynamo.features.access.rules.access_table import AccessTable
from dynamo.features.access.rules.acl import Acl
from dynamo.features.access.rules.bucket_rules import ACL, BucketRules, rules_of
from dynamo.features.access.rules.condition_values import find_session_aliases, find_values
from dynamo.features.access.rules.entries import KeyPolicy
from dynamo.features.access.rules.identity_policy import SILENT, PolicyResult, evaluate_key_policy
from dynamo.features.access.rules.minio_rules import FORCE_DELETE
from dynamo.features.access.rules.operation import (
    AccessOperation,
    Arguments,
    ClientContext,
    VerifiedSession,
)
from dynamo.features.access.rules.s3_actions import ACCOUNT_ACTIONS, ACTIONS, S3ActionPermissions
from dynamo.features.access.rules.session_limits import evaluate_session, outlasts_session
from dynamo.features.access.rules.statements import PolicyRequest, Statement
from dynamo.kernel.model.bucket import Bucket
from dynamo.kernel.model.formats.versions import VERSIONING

_POLICY_ACTIONS = frozenset(("GetBucketPolicy", "PutBucketPolicy", "DeleteBucketPolicy"))
"""Actions that a bucket policy cannot deny to the owner, who must be able to correct it."""

_ADMIN_ACTIONS = frozenset(
    (
        *(name for name, action in ACTIONS.items() if action.need == "configure"),
        *("CreateBucket", "ListAllMyBuckets", "SeeBucket", "DescribeBucket", "ManageGrants"),
        *("DeleteBucketWithFiles", "MirrorFiles", "FetchFiles", "ShareBucket"),
    )
)
"""The admin may configure all buckets. For files, it counts as an anonymous client."""

_DELETE_ACTIONS = ("DeleteObject", "DeleteObjectVersion")
_TOP_FOLDER = Arguments(prefix="", delimiter="/")


class Decision(NamedTuple):
    is_allowed: bool
    reason: str
    """The deciding policy, grant or ACL, phrased to follow "Allowed by" or "Denied by"."""

    is_explicit_deny: bool = False
    """True if a Deny statement applies, as opposed to a lack of permission."""

    is_by_bucket_policy: bool = False
    """True if a statement of the bucket policy allows it."""


_BY_ADMIN = Decision(True, "the admin token")
_BY_GRANT = Decision(True, "a grant or the ownership of the bucket")
_BY_ACL = Decision(True, "an ACL")
_ANY_KEY = Decision(True, "default, as for every access key")
_NO_PERMISSION = Decision(False, "default, because no grant, statement or ACL allows it")


def decide(table: AccessTable, operation: AccessOperation) -> Decision:
    """Return whether an operation is allowed, and why. An unknown action raises `ValueError`."""
    if operation.action not in KNOWN_ACTIONS:
        raise ValueError(f"{operation.action!r} is not an action that can be authorized.")
    if operation.is_admin and operation.action in _ADMIN_ACTIONS:
        return _BY_ADMIN
    if operation.may_be_proxy:
        return _select_strictest(decide(table, each) for each in _split_by_sender(operation))
    session = operation.session
    if session is not None and outlasts_session(operation):
        return Decision(False, "the rule that temporary credentials cannot share access")
    if operation.action in COMPOSITE_ACTIONS:
        return COMPOSITE_ACTIONS[operation.action](table, operation)
    if session is not None and session.policy:
        return _decide_with_session_policy(table, operation, session)
    key_result = _evaluate_key_policy(table, operation)
    if key_result.verdict == "deny":
        return _to_decision(key_result)
    if operation.action in ACCOUNT_ACTIONS:
        return _decide_for_account(table, operation, key_result)
    if not operation.bucket.exists:
        return _decide_without_bucket(table, operation, key_result)
    return _decide_in_bucket(table, operation, key_result)


def decide_list_buckets(
    table: AccessTable, operation: AccessOperation, buckets: Iterable[Bucket]
) -> Decision:
    """Authorize `ListAllMyBuckets`. MinIO also allows it for a key that can see any bucket."""
    decision = decide(table, replace(operation, bucket=Bucket("")))
    if decision.is_allowed or not has_minio_policy(table, operation.key_id):
        return decision
    if not all(map(_is_within_session, _split_by_sender(operation))):
        return decision
    decisions = (
        decide(table, replace(operation, action="SeeBucket", bucket=bucket)) for bucket in buckets
    )
    return next((visibility for visibility in decisions if visibility.is_allowed), decision)


def may_observe(table: AccessTable, listing: AccessOperation) -> bool:
    """Return True if a key may see the state of the cluster. `listing` is its `ListAllMyBuckets`.

    No policy can allow this. A Deny of `listing` refuses it, and so does any session policy, since
    such credentials are made for others.
    """
    if not has_observe_permission(table, listing.key_id):
        return False
    if listing.session is not None and listing.session.policy:
        return False
    return not decide(table, listing).is_explicit_deny


def has_observe_permission(table: AccessTable, key_id: str | None) -> bool:
    return key_id in table.keys and table.keys[key_id].observe


def _split_by_sender(operation: AccessOperation) -> list[AccessOperation]:
    """Return the operation as its peer's own and, if that may be a proxy, as its client's."""
    if not operation.may_be_proxy:
        return [operation]
    of_peer = replace(operation, may_be_proxy=False)
    return [of_peer, replace(of_peer, context=partial(_describe_client_of_proxy, operation))]


def _describe_client_of_proxy(operation: AccessOperation) -> ClientContext:
    context = operation.context()
    is_secure = context.is_secure and not context.is_reported_insecure
    return replace(context, address=None, is_secure=is_secure, tls_version=None)


def _select_strictest(decisions: Iterable[Decision]) -> Decision:
    return max(decisions, key=lambda decision: (not decision.is_allowed, decision.is_explicit_deny))


def _decide_with_session_policy(
    table: AccessTable, operation: AccessOperation, session: VerifiedSession
) -> Decision:
    parent_decision = decide(table, replace(operation, session=replace(session, policy="")))
    session_result = evaluate_session(session, _policy_request(operation))
    if session_result is SILENT and expires_beyond_session(operation):
        session_result = PolicyResult(
            "deny", "the session policy, which does not allow deleting all files"
        )
    # Some callers test only for an explicit Deny, which a lack of permission must not hide.
    return (
        parent_decision
        if session_result is SILENT or parent_decision.is_explicit_deny
        else _to_decision(session_result)
    )


def expires_beyond_session(operation: AccessOperation) -> bool:
    """Return True if lifecycle rules could delete files that a session policy protects."""
    if operation.action != "PutLifecycleConfiguration":
        return False
    on_all_files = replace(operation, key="", scope="all")
    return not all(
        _is_within_session(replace(on_all_files, action=name)) for name in _DELETE_ACTIONS
    )


def _is_within_session(operation: AccessOperation) -> bool:
    session = operation.session
    return session is None or evaluate_session(session, _policy_request(operation)) is SILENT


def _decide_for_account(
    table: AccessTable, operation: AccessOperation, key_result: PolicyResult
) -> Decision:
    """Authorize `CreateBucket` or `ListAllMyBuckets`, which bucket policies cannot name."""
    key_id = operation.key_id
    if key_result is not SILENT or key_id is None:
        return _to_decision(key_result)
    is_creation = operation.action == "CreateBucket"
    if is_creation and owns_new_buckets(table, key_id):
        return Decision(True, "the key's permission to create buckets")
    # Any key may list the buckets that `SeeBucket` allows.
    return _NO_PERMISSION if is_creation or has_minio_policy(table, key_id) else _ANY_KEY


def _decide_without_bucket(
    table: AccessTable, operation: AccessOperation, key_result: PolicyResult
) -> Decision:
    """Decide whether the client may learn that a bucket is missing, or configure a new one."""
    key_id = operation.key_id
    if key_result is not SILENT:
        return _to_decision(key_result)
    if table.allows(key_id, operation.bucket, ACTIONS[operation.action].need, operation.key):
        return _BY_GRANT
    if policy_of(table, key_id) is None:
        return _ANY_KEY if key_id or operation.s3_action else _NO_PERMISSION
    return _BY_GRANT if owns_new_buckets(table, key_id) else _NO_PERMISSION


def _decide_in_bucket(
    table: AccessTable, operation: AccessOperation, key_result: PolicyResult
) -> Decision:
    action = ACTIONS[operation.action]
    bucket = operation.bucket
    rules = rules_of(bucket)
    if not rules.is_readable:
        # The policy may deny anything else, to the owner too.
        is_owner = table.allows(operation.key_id, bucket, "configure")
        if is_owner and operation.action in _POLICY_ACTIONS:
            return _BY_GRANT
        return Decision(False, "the bucket's settings, which this release cannot read")
    has_grant = table.allows(operation.key_id, bucket, action.need, operation.key)
    statement = None if rules.policy is None else rules.policy.find(_policy_request(operation))
    is_exempt = has_grant and operation.action in _POLICY_ACTIONS
    if statement is not None and statement.effect == "deny" and not is_exempt:
        return Decision(False, f"{statement.label} of the bucket policy", is_explicit_deny=True)
    if (permissions := operation.stored) is not None:
        if permissions.is_own_upload:
            return _BY_ACL
        if action.kind == "object" and permissions.acl is not None and rules.has_acls:
            if _is_allowed_by_acl(permissions.acl, rules, action, operation.key_id):
                return _BY_ACL
            if permissions.acl.owner != bucket.properties.owner:
                return Decision(False, "the ACL of the object, which belongs to another key")
    if key_result.verdict == "allow":
        return _to_decision(key_result)
    return _BY_GRANT if has_grant else _decide_for_guest(table, operation, rules, statement)


def _decide_for_guest(
    table: AccessTable, operation: AccessOperation, rules: BucketRules, statement: Statement | None
) -> Decision:
    """Authorize by bucket policy, public access or ACL, for a client that has no grant."""
    action = ACTIONS[operation.action]
    is_restricted = rules.block.restrict_public_buckets
    policy = rules.policy_for_guests
    if has_minio_policy(table, operation.key_id):
        # In MinIO, public access is for anonymous clients only.
        if policy is None:
            return _NO_PERMISSION
        statement = policy.filter_by_principal(operation.key_id).find(_policy_request(operation))
        if statement is None:
            return _NO_PERMISSION
    if statement is not None and policy is not None:
        return Decision(True, f"{statement.label} of the bucket policy", is_by_bucket_policy=True)
    if not is_restricted and table.is_public(operation.bucket, action.need):
        return Decision(True, "the bucket's property `public`")
    if action.kind == "object" or not rules.has_acls:
        return _NO_PERMISSION
    if action.replaces and not operation.is_key_free:
        return _NO_PERMISSION
    is_allowed = _is_allowed_by_acl(rules.acl, rules, action, operation.key_id)
    return _BY_ACL if is_allowed else _NO_PERMISSION


def _decide_name_taken(table: AccessTable, operation: AccessOperation) -> Decision:
    """Decide whether CreateBucket may reveal to an access key that the bucket already exists."""
    creation = replace(operation, action="CreateBucket")
    return _allow_any(table, [creation], by_default=not has_minio_policy(table, operation.key_id))


def _decide_see_bucket(table: AccessTable, operation: AccessOperation) -> Decision:
    """Decide whether a bucket is listed. As on AWS, its policy does not affect that."""
    key_id = operation.key_id
    is_public = not operation.s3_action and operation.bucket.properties.public == "list"
    if is_public and rules_of(operation.bucket).block.restrict_public_buckets:
        is_public = False
    has_grant = key_id is not None and table.has_any_grant(key_id, operation.bucket)
    listing = replace(operation, action="ListAllMyBuckets", bucket=Bucket(""))
    if (decision := _allow_any(table, [listing], by_default=False)).is_allowed:
        return decision
    if operation.session is not None and _is_within_session(listing):
        operation = replace(operation, session=replace(operation.session, policy=""))
    return _allow_any(table, _list_uses(table, operation), by_default=is_public or has_grant)


def _decide_describe_bucket(table: AccessTable, operation: AccessOperation) -> Decision:
    """Authorize reading the properties of a visible bucket, unless each use of it is denied."""
    decisions = [decide(table, use) for use in _list_uses(table, operation)]
    return (
        decisions[0]
        if all(decision.is_explicit_deny for decision in decisions)
        else _decide_see_bucket(table, operation)
    )


def _list_uses(table: AccessTable, operation: AccessOperation) -> list[AccessOperation]:
    """Return the operations of which a client needs one to see a bucket."""
    top_listing = replace(operation, arguments=_TOP_FOLDER)
    uses = [replace(top_listing, action=name) for name in ("ListBucket", "GetBucketLocation")]
    if not has_minio_policy(table, operation.key_id):
        uses += [
            replace(operation, action=name, scope="some") for name in ("GetObject", "PutObject")
        ]
    return uses


def _decide_stage_upload(table: AccessTable, operation: AccessOperation) -> Decision:
    """Decide whether a form upload may be staged before its file name is known."""
    has_grant = operation.key_id is not None and table.can_write(operation.key_id, operation.bucket)
    upload = replace(operation, action="PutObject", scope="some")
    return _allow_any(table, [upload], by_default=has_grant)


def _decide_manage_grants(table: AccessTable, operation: AccessOperation) -> Decision:
    """Authorize changing grants. An identity policy can only deny this, to prevent escalation."""
    change = replace(operation, action="PutBucketPolicy")
    decision = decide(table, change)
    if decision.is_allowed and operation.bucket.exists:
        return _decide_in_bucket(table, change, SILENT)
    return decision


def _decide_share_bucket(table: AccessTable, operation: AccessOperation) -> Decision:
    """Authorize the changes of a bucket that give access to others: grants and `public`."""
    return decide(table, replace(operation, action="PutBucketPolicy"))


def _decide_recursive_delete(table: AccessTable, operation: AccessOperation) -> Decision:
    decisions = [decide(table, replace(operation, action="DeleteBucket"))]
    if has_minio_policy(table, operation.key_id):
        is_owner = table.allows(operation.key_id, operation.bucket, "configure")
        force_delete = replace(operation, action=FORCE_DELETE)
        decisions.append(_allow_any(table, [force_delete], by_default=is_owner))
    on_all_files = replace(operation, key="", scope="all")
    decisions += [decide(table, replace(on_all_files, action=name)) for name in _DELETE_ACTIONS]
    return next((decision for decision in decisions if not decision.is_allowed), decisions[0])


def _decide_mirror_files(table: AccessTable, operation: AccessOperation) -> Decision:
    """Authorize copying the files under a prefix to another store, with tags and old versions."""
    implied_actions = ["GetObjectTagging"]
    if operation.bucket.properties.document(VERSIONING):
        implied_actions += ["GetObjectVersion", "GetObjectVersionTagging"]
    return _decide_with_implied(
        table, replace(operation, scope="all"), "GetObject", implied_actions
    )


def _decide_fetch_files(table: AccessTable, operation: AccessOperation) -> Decision:
    """Authorize writing the files under a prefix back from a mirror."""
    on_all_files = replace(operation, scope="all")
    return _decide_with_implied(table, on_all_files, "PutObject", ["PutObjectTagging"])


def _decide_copy_tags(table: AccessTable, operation: AccessOperation) -> Decision:
    """Authorize reading the tags of a copy's source. For a version, either action is enough."""
    if operation.arguments.version_id is not None:
        decision = decide(table, replace(operation, action="GetObjectVersionTagging"))
        if decision.is_allowed or decision.is_explicit_deny:
            return decision
    return decide(table, replace(operation, action="GetObjectTagging"))


COMPOSITE_ACTIONS: dict[str, Callable[[AccessTable, AccessOperation], Decision]] = {
    "FindNameTaken": _decide_name_taken,
    "SeeBucket": _decide_see_bucket,
    "DescribeBucket": _decide_describe_bucket,
    "StageUpload": _decide_stage_upload,
    "ManageGrants": _decide_manage_grants,
    "ShareBucket": _decide_share_bucket,
    "DeleteBucketWithFiles": _decide_recursive_delete,
    "MirrorFiles": _decide_mirror_files,
    "FetchFiles": _decide_fetch_files,
    "CopyTags": _decide_copy_tags,
}
"""Operations for which S3 has no action. Each is defined by the S3 actions that it amounts to."""

KNOWN_ACTIONS = frozenset((*ACTIONS, *ACCOUNT_ACTIONS, *COMPOSITE_ACTIONS))


def _decide_with_implied(
    table: AccessTable, operation: AccessOperation, action: str, implied_actions: list[str]
) -> Decision:
    """Authorize an action whose permission includes `implied_actions`, unless they are denied."""
    for name in implied_actions:
        if (decision := decide(table, replace(operation, action=name))).is_explicit_deny:
            return decision
    return decide(table, replace(operation, action=action))


def _allow_any(table: AccessTable, uses: list[AccessOperation], *, by_default: bool) -> Decision:
    """Allow if the key's policy allows any of `uses`. `by_default` applies where it is silent."""
    for use in filter(_is_within_session, uses):
        key_result = _evaluate_key_policy(table, use)
        if key_result.verdict == "allow":
            return _to_decision(key_result)
        if key_result is SILENT and by_default:
            return _BY_GRANT
    return _NO_PERMISSION


def policy_of(table: AccessTable, key_id: str | None) -> KeyPolicy | None:
    key = table.keys.get(key_id or "")
    return None if key is None else key.policy


def has_minio_policy(table: AccessTable, key_id: str | None) -> bool:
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

    The client may then create objects, but replace only its own (`AccessOperation.is_key_free`).
    """
    if not bucket.properties.document(ACL) or table.allows(key_id, bucket, "write", key):
        return False
    rules = rules_of(bucket)
    return rules.has_acls and _is_allowed_by_acl(rules.acl, rules, ACTIONS["PutObject"], key_id)


def owner_of_upload(table: AccessTable, upload: AccessOperation) -> str | None:
    """Return the ID of the access key that will own an upload, or None for the bucket owner.

    "" means that the bucket owner owns the upload, but the client may set its ACL and tags. That
    applies to anonymous clients, and to keys that the bucket policy allows by name.
    """
    bucket = upload.bucket
    key_id = upload.key_id
    if not rules_of(bucket).has_acls or table.allows(key_id, bucket, "write", upload.key):
        return None
    if has_minio_policy(table, key_id) or _evaluate_key_policy(table, upload).verdict == "allow":
        return None
    return "" if key_id is None or _is_allowed_by_name(upload, key_id) else key_id


def _is_allowed_by_name(operation: AccessOperation, key_id: str) -> bool:
    policy = rules_of(operation.bucket).policy_for_guests
    request = _policy_request(operation)
    return policy is not None and any(
        statement.effect == "allow" and statement.names_key(key_id) and statement.applies(request)
        for statement in policy.statements
    )


def _evaluate_key_policy(table: AccessTable, operation: AccessOperation) -> PolicyResult:
    """Evaluate the client's own policies. No access key is allowed anything without this step."""
    policy = policy_of(table, operation.key_id)
    if policy is None:
        return SILENT
    if policy.minio_user and operation.action == "ListBucket":
        main_action = operation.s3_action
        if main_action in ACTIONS and ACTIONS[main_action].kind != "bucket":
            # To learn that an object is missing, AWS requires ListBucket. MinIO does not.
            operation = replace(
                operation, action="GetObject" if main_action == "PutObject" else main_action
            )
    return evaluate_key_policy(policy, _policy_request(operation))


def _policy_request(operation: AccessOperation) -> PolicyRequest:
    name = operation.action
    resource = operation.bucket.name
    if action := ACTIONS.get(name):
        name = action.alias or name
        if action.kind != "bucket":
            resource += "/" + operation.key
    session = operation.session
    return PolicyRequest(
        operation.key_id,
        name,
        resource,
        partial(find_values, operation),
        operation.scope,
        operation.s3_action,
        session_names=None if session is None else partial(find_session_aliases, operation),
        person=None if session is None else session.person,
        matcher=operation.matcher,
    )


def _to_decision(key_result: PolicyResult) -> Decision:
    if key_result is SILENT:
        return _NO_PERMISSION
    return Decision(key_result.verdict == "allow", key_result.reason, key_result.is_explicit_deny)


def _is_allowed_by_acl(
    acl: Acl, rules: BucketRules, action: S3ActionPermissions, key_id: str | None
) -> bool:
    if key_id is not None and key_id == acl.owner:
        return True
    if action.permission is None:
        return False
    ignores_groups = rules.block.ignore_public_acls
    return acl.allows(key_id, action.permission, ignores_groups=ignores_groups)
