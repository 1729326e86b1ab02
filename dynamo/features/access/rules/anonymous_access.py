"""Condenses what clients without a key may do in a bucket, for lists, labels and warnings.

This is not S3's "public", which leaves out an Allow for one network, and includes one for all keys.
"""

from collections.abc import Mapping
from functools import lru_cache
from typing import Literal

import msgspec

from dynamo.api.buckets import AnonymousAccess, Extent
from dynamo.api.settings import PublicAccessBlock
from dynamo.features.access.rules.access_summary import list_main_activities, render_activities
from dynamo.features.access.rules.access_table import AccessTable
from dynamo.features.access.rules.activities import ACTIVITIES
from dynamo.features.access.rules.bucket_rules import ACL, BLOCK, OWNERSHIP, POLICY, rules_of
from dynamo.features.access.rules.effective_access import (
    SOME_ACTIONS,
    SOME_SETTINGS,
    UPLOAD_ACTIONS,
    evaluate_activity,
)
from dynamo.features.access.rules.extreme_cases import FILE_NAME, NAME_MATCH
from dynamo.features.access.rules.s3_actions import ACTIONS
from dynamo.kernel.model.bucket import Bucket, BucketProperties

_PREFIXES_MAX = 4
"""The most prefixes that are told apart. A label must be cheap."""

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


def list_policy_activities(name: str, policy: str, *, is_restricted: bool) -> set[str]:
    """Return what a policy alone may allow anonymous clients.

    `is_restricted` is the flag `restrict_public_buckets` of the public access block.
    """
    block = msgspec.json.encode(PublicAccessBlock(restrict_public_buckets=is_restricted)).decode()
    properties = BucketProperties().with_documents(0, {POLICY: policy, BLOCK: block})
    return set(describe_anonymous_access(name, properties).activities)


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
    activities = list_candidate_activities(bucket)
    return summarize_extents(bucket, {name: find_extent(bucket, name) for name in activities})


def summarize_extents(bucket: Bucket, verdicts: Mapping[str, Extent | None]) -> AnonymousAccess:
    rules = rules_of(bucket)
    extents = {activity: extent for activity, extent in verdicts.items() if extent is not None}
    widest_first = list(_QUALIFIERS)
    main_activities = list_main_activities(
        {activity: widest_first.index(extent) for activity, extent in extents.items()}
    )
    clauses = [
        render_activities(activities) + qualifier
        for extent, qualifier in _QUALIFIERS.items()
        if (activities := [name for name in main_activities if extents[name] == extent])
    ]
    return AnonymousAccess(
        extents, "; ".join(clauses), rules.has_acls and not rules.block.ignore_public_acls
    )


def list_candidate_activities(bucket: Bucket) -> list[str]:
    """Return the activities that are worth evaluating, because something may allow them."""
    rules = rules_of(bucket)
    if bucket.properties.public or rules.acl.is_public:
        return list(ACTIVITIES)
    statements = [
        statement
        for statement in (rules.policy.statements if rules.policy else ())
        if statement.effect == "allow" and statement.has_principal(None)
    ]
    if not statements:
        return []
    actions = {
        action for statement in statements for action in filter(statement.has_action, ACTIONS)
    }
    if "PutObject" in actions:
        actions |= UPLOAD_ACTIONS
    if "ListBucket" in actions:
        actions.add("HeadBucket")
    return [name for name, activity in ACTIVITIES.items() if actions.intersection(activity.actions)]


def find_extent(bucket: Bucket, activity: str) -> Extent | None:
    """Return how far clients without a key may perform an activity, or None if not at all."""
    verdicts = set[str]()
    has_unconditional_part = False
    for permission in evaluate_activity(AccessTable(), bucket, None, activity, _PREFIXES_MAX):
        verdicts.add(permission.allowed)
        if permission.allowed != "no":
            unknowns = permission.depends_on
            has_unconditional_part |= all(name.startswith(_NOT_CONDITIONS) for name in unknowns)
        if has_unconditional_part and verdicts != {"yes"}:
            return "in_part"
    if verdicts == {"no"}:
        return None
    return "yes" if verdicts == {"yes"} else "conditional"
