"""Condenses what clients without a key may do in a bucket, for lists, labels and warnings.

This is not S3's "public", which leaves out an Allow for one network, and includes one for all keys.
"""

from __future__ import annotations

from functools import lru_cache
from typing import Literal

import msgspec

from dynamo.features.access.rules.access_summary import list_main_activities, render_activities
from dynamo.features.access.rules.access_table import AccessTable
from dynamo.features.access.rules.activities import ACTIVITIES
from dynamo.features.access.rules.bucket_rules import (
    ACL,
    BLOCK,
    OWNERSHIP,
    POLICY,
    BucketRules,
    PublicAccessBlock,
    rules_of,
)
from dynamo.features.access.rules.effective_access import (
    SOME_ACTIONS,
    SOME_SETTINGS,
    evaluate_activity,
)
from dynamo.features.access.rules.extreme_cases import FILE_NAME, NAME_MATCH
from dynamo.kernel.model.bucket import Bucket, BucketProperties
from dynamo.rest.anonymous_access import AnonymousAccess, Extent

_PREFIXES_MAX = 4
"""The most prefixes that are told apart. A label is computed in one step, so it must be cheap."""

_QUALIFIERS: dict[Extent, str] = {
    "yes": "",
    "in_part": " in part",
    "conditional": " under a condition",
}
_NOT_CONDITIONS = (FILE_NAME, NAME_MATCH, SOME_ACTIONS, SOME_SETTINGS)


def describe_anonymous_access(name: str, properties: BucketProperties) -> AnonymousAccess:
    if properties.document(POLICY):
        return _evaluate(as_bucket(name, properties))
    return _evaluate_without_policy(
        properties.public, *map(properties.document, (ACL, BLOCK, OWNERSHIP))
    )


def can_policy_admit_anonymous(name: str, policy: str, *, is_restricted: bool) -> bool:
    """`is_restricted` is the flag `restrict_public_buckets` of the public access block."""
    block = msgspec.json.encode(PublicAccessBlock(restrict_public_buckets=is_restricted)).decode()
    properties = BucketProperties().with_documents(0, {POLICY: policy, BLOCK: block})
    return bool(describe_anonymous_access(name, properties).activities)


def as_bucket(name: str, properties: BucketProperties) -> Bucket:
    """Return an existing bucket with these properties, to evaluate them before they are stored."""
    return Bucket(name, generation=1, deleted=False, properties=properties)


@lru_cache(maxsize=100)
def _evaluate_without_policy(
    public: Literal["read", "list"] | None, *texts: str
) -> AnonymousAccess:
    """Only a policy depends on the bucket's name, so most buckets share a few results."""
    documents = dict(zip((ACL, BLOCK, OWNERSHIP), texts, strict=True))
    properties = BucketProperties(public=public).with_documents(0, documents)
    return _evaluate(as_bucket("bucket", properties))


def _evaluate(bucket: Bucket) -> AnonymousAccess:
    rules = rules_of(bucket)
    extents = {
        activity: extent
        for activity in _list_candidates(bucket, rules)
        if (extent := _find_extent(bucket, activity)) is not None
    }
    main_activities = list_main_activities(extents)
    clauses = [
        render_activities(activities) + qualifier
        for extent, qualifier in _QUALIFIERS.items()
        if (activities := [name for name in main_activities if extents[name] == extent])
    ]
    return AnonymousAccess(
        extents, "; ".join(clauses), rules.has_acls and not rules.block.ignore_public_acls
    )


def _list_candidates(bucket: Bucket, rules: BucketRules) -> list[str]:
    """Return the activities that are worth evaluating, because something may allow them."""
    if bucket.properties.public or rules.acl.is_public:
        return list(ACTIVITIES)
    statements = [
        statement
        for statement in (rules.policy.statements if rules.policy else ())
        if statement.effect == "allow" and statement.has_principal(None)
    ]
    if any(statement.has_action("PutObject") for statement in statements):
        return list(ACTIVITIES)  # An upload may set its own ACL, tags and lock.
    return [
        name
        for name, activity in ACTIVITIES.items()
        if (name == "see" and statements)
        or any(each.has_action(action) for each in statements for action in activity.actions)
    ]


def _find_extent(bucket: Bucket, activity: str) -> Extent | None:
    permissions = list(evaluate_activity(AccessTable(), bucket, None, activity, _PREFIXES_MAX))
    if all(permission.allowed == "yes" for permission in permissions):
        return "yes"
    possible_permissions = [permission for permission in permissions if permission.allowed != "no"]
    if not possible_permissions:
        return None
    has_unconditional_part = any(
        all(unknown.startswith(_NOT_CONDITIONS) for unknown in permission.depends_on)
        for permission in possible_permissions
    )
    return "in_part" if has_unconditional_part else "conditional"
