"""The policies that a key has while a run changes the buckets."""

from collections.abc import Collection
from fnmatch import fnmatchcase

from dynamo.cli.apply.rules.documents import encode_policy, parse_key_policy
from dynamo.cli.apply.rules.state import Json
from dynamo.features.access.rules.bucket_policy import check_new_dates, parse_identity_policy
from dynamo.features.access.rules.policy_conditions import PolicyError

_DENIAL = {"Sid": "UntilDynamoApplyEnds", "Effect": "Deny", "Action": "*", "Resource": "*"}

SUSPENSION: Json = {"Statement": [_DENIAL]}
"""Denies everything. A run removes it even if the file names no policy for the key."""


def _list_statements(policy: Json | None) -> list[Json]:
    return list(policy["Statement"]) if policy else []


def intersect(old_policy: Json | None, new_policy: Json | None) -> Json | None:
    """Return a policy with the Deny statements of both policies, and the others that they share."""
    old = _list_statements(old_policy)
    new = _list_statements(new_policy)
    statements = [s for s in new if s["Effect"] == "Deny" or s in old]
    statements += [s for s in old if s["Effect"] == "Deny" and s not in new]
    versions = {policy.get("Version") for policy in (old_policy, new_policy) if policy}
    if len(versions) > 1 and "${" in encode_policy(statements):
        return SUSPENSION  # The version decides whether that is a variable.
    policy = {**(old_policy or {}), **(new_policy or {}), "Statement": statements}
    return _make_storable(policy) if statements else None


def deny_buckets(policy: Json | None, buckets: Collection[str]) -> Json:
    """Return a policy that also denies everything in `buckets`."""
    resources = [f"arn:aws:s3:::{name}{rest}" for name in sorted(buckets) for rest in ("", "/*")]
    statements = [*_list_statements(policy), {**_DENIAL, "Resource": resources}]
    return _make_storable({**(policy or {}), "Statement": statements})


def can_allow(policy: Json | None, buckets: Collection[str]) -> bool:
    """Return False if a policy certainly allows nothing in `buckets`."""
    statements = parse_identity_policy(encode_policy(policy)).statements if policy else ()
    resources = [statement.resources for statement in statements if statement.effect == "allow"]
    patterns = {item.partition("/")[0] for resource in resources for item in resource.items}
    return any(resource.is_negated for resource in resources) or any(
        "${" in pattern or fnmatchcase(name, pattern) for pattern in patterns for name in buckets
    )


def _make_storable(policy: Json) -> Json:
    try:
        check_new_dates(parse_identity_policy(encode_policy(parse_key_policy(policy))))
    except PolicyError:
        return SUSPENSION  # Together, the statements exceed a limit, or an old one is refused.
    return policy
