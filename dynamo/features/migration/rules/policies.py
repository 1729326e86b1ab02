"""Keeps access as narrow as in the source: bucket policies, ACLs, and the reach of keys."""

import json
import re
from collections.abc import Iterable
from typing import Any

import msgspec

from dynamo.api.settings import PublicAccessBlock
from dynamo.features.access.rules.bucket_rules import OPEN
from dynamo.features.access.rules.minio_rules import parse_minio_policy
from dynamo.features.access.rules.patterns import matches_pattern
from dynamo.features.access.rules.policy_conditions import PolicyError
from dynamo.features.access.rules.s3_actions import VERSION_ACTIONS
from dynamo.features.access.rules.statements import Statement

_PRINCIPAL_TYPE = "aws:PrincipalType"
_ANONYMOUS = "Anonymous"
_NAME_ONLY_ACTIONS = frozenset(("listallmybuckets", "getbucketlocation"))
_VERSION_ACTIONS = VERSION_ACTIONS | {"ListBucket": "ListBucketVersions"}
_WILDCARD = re.compile(r"[*?]|\$\{")


def convert_minio_policy(text: str) -> str:
    """Return a bucket policy that has here the effect that `text` has in MinIO, or "" for none.

    MinIO applies it only to anonymous clients. So a statement about named principals has no
    effect, and a Deny must not reach access keys. Neither may an Allow beside a Deny, because keys
    would get what is denied. Raises `PolicyError`.
    """
    if "s3:versionid" in text.lower():
        raise PolicyError("It tests version ids, which are different here.")
    try:
        policy = json.loads(text)
        statements = [s for s in policy["Statement"] if _names_everybody(s["Principal"])]
        if any(statement["Effect"] == "Deny" for statement in statements):
            statements = [_limit_to_anonymous(_deny_versions(s)) for s in statements]
    except ValueError, LookupError, TypeError, AttributeError, RecursionError:
        raise PolicyError("It is not a policy in MinIO's format.") from None
    if statements == policy["Statement"]:
        return text
    return json.dumps(policy | {"Statement": statements}) if statements else ""


def close_public_acls(own_block: str, source_block: str) -> str:
    """Return the public access block with which a migration ends. "" stands for no block.

    No source proves that a public ACL would publish a file there: MinIO and R2 have no ACLs, and
    AWS can block them for a whole account. Only a block without any flag, set here, allows them.
    """
    text = own_block or source_block
    block = msgspec.json.decode(text, type=PublicAccessBlock) if text else OPEN
    if block.block_public_acls or (own_block and block == OPEN):
        return text
    return msgspec.json.encode(msgspec.structs.replace(block, ignore_public_acls=True)).decode()


def _list_actions(statement: dict[str, Any]) -> list[str]:
    actions = statement.get("Action", [])
    return [actions] if isinstance(actions, str) else list(actions)


def _names_action(patterns: list[str], action: str) -> bool:
    return any(matches_pattern(pattern.lower(), f"s3:{action.lower()}") for pattern in patterns)


def _names_everybody(principal: Any) -> bool:
    names = principal if isinstance(principal, str) else principal["AWS"]
    return "*" in ([names] if isinstance(names, str) else names)


def _deny_versions(statement: dict[str, Any]) -> dict[str, Any]:
    """Extend a Deny to the versions of its objects, for which MinIO checks the same action."""
    actions = _list_actions(statement)
    added = [
        f"s3:{versioned}"
        for plain, versioned in _VERSION_ACTIONS.items()
        if _names_action(actions, plain) and not _names_action(actions, versioned)
    ]
    is_extended = added and statement["Effect"] == "Deny"
    return statement | {"Action": [*actions, *added]} if is_extended else statement


def _limit_to_anonymous(statement: dict[str, Any]) -> dict[str, Any]:
    conditions = statement.get("Condition", {})
    tests = conditions.get("StringEquals", {})
    if any(name.lower() == _PRINCIPAL_TYPE.lower() for name in tests):
        raise PolicyError(f"It has a Deny and tests {_PRINCIPAL_TYPE}, so it could affect keys.")
    tests = tests | {_PRINCIPAL_TYPE: _ANONYMOUS}
    return statement | {"Condition": conditions | {"StringEquals": tests}}


def list_reached_buckets(
    policies: Iterable[str], session_policy: str, buckets: Iterable[str]
) -> list[str]:
    """Return the buckets that valid MinIO policies may open. Conditions and denials are ignored."""
    limits = [list(policies), *([[session_policy]] if session_policy else [])]
    statement_lists = [
        [statement for text in texts for statement in parse_minio_policy(text).statements]
        for texts in limits
    ]
    return [
        bucket
        for bucket in buckets
        if all(any(_may_allow(s, bucket) for s in statements) for statements in statement_lists)
    ]


def _may_allow(statement: Statement, bucket: str) -> bool:
    actions = statement.actions
    if statement.effect != "allow" or (
        not actions.is_negated and _NAME_ONLY_ACTIONS.issuperset(actions.items)
    ):
        return False
    resources = statement.resources
    return resources.is_negated or any(_may_match(pattern, bucket) for pattern in resources.items)


def _may_match(pattern: str, bucket: str) -> bool:
    name, *rest = _WILDCARD.split(pattern.partition("/")[0], 1)
    return bucket.startswith(name) if rest else bucket == name
