"""Intersects policies, and rewrites them for another bucket name.

Where no exact result can be expressed, the result allows less.
"""

import json
from collections.abc import Iterable, Iterator
from typing import Any

from dynamo.features.access.rules.bucket_policy import parse_policy
from dynamo.features.access.rules.entries import KeyPolicy
from dynamo.features.access.rules.patterns import escape_variables
from dynamo.features.access.rules.policy_conditions import PolicyError

Statement = dict[str, Any]

_ARN = "arn:aws:s3:::"
_VERSION = "2012-10-17"
_LISTS = ("Action", "Resource")
_DENY_ALL = {"Effect": "Deny", "Action": "s3:*", "Resource": _ARN + "*"}


def read_statements(text: str, *, has_variables: bool = False) -> list[Statement]:
    """Parse a valid or empty policy into statements in the current policy language version."""
    document = json.loads(text or "{}")
    if document.get("Version") != _VERSION and not has_variables:
        document = json.loads(escape_variables(json.dumps(document)))
    return _as_list(document.get("Statement") or [])


def encode_statements(statements: Iterable[Statement]) -> str:
    """Return a policy without repeated statements, or "" if there are none."""
    unique_statements = list({json.dumps(s, sort_keys=True): s for s in statements}.values())
    return (
        json.dumps({"Version": _VERSION, "Statement": unique_statements})
        if unique_statements
        else ""
    )


def is_valid(statement: Statement, bucket: str) -> bool:
    """Return True if this statement is valid in the given bucket's policy."""
    try:
        parse_policy(encode_statements([statement]), bucket)
    except PolicyError:
        return False
    return True


def is_deny(statement: Statement) -> bool:
    return statement.get("Effect") != "Allow"


def _as_list(value: Any) -> list[Any]:
    return value if isinstance(value, list) else [value]


def intersect(first: list[Statement], second: list[Statement]) -> list[Statement]:
    """Return statements that allow only what both lists allow, and deny what either denies."""
    statements = []
    for statement in first:
        if is_deny(statement) or statement in second:
            statements.append(statement)
        else:
            statements += filter(
                None, (_intersect_pair(statement, candidate) for candidate in second)
            )
    return statements + [s for s in second if is_deny(s) and s not in first]


def _intersect_pair(first: Statement, second: Statement) -> Statement | None:
    overlap = dict(first)
    for name in sorted({*first, *second} - {"Sid"}):
        if first.get(name) == second.get(name):
            continue
        if name == "Condition" and not (first.get(name) and second.get(name)):
            overlap[name] = first.get(name) or second.get(name) or {}
        elif name == "Principal" and (
            keys := _intersect_patterns(_keys_of(first), _keys_of(second))
        ):
            overlap[name] = {"AWS": keys}
        elif name in _LISTS and (
            items := _intersect_patterns(first.get(name, []), second.get(name, []))
        ):
            overlap[name] = items
        else:
            return None
    return overlap


def _keys_of(statement: Statement) -> list[str]:
    principal = statement.get("Principal", {})
    principals = _as_list(principal.get("AWS", []) if isinstance(principal, dict) else principal)
    return [key_id for key_id in principals if key_id == "*" or not key_id.endswith("*")]


def _intersect_patterns(first: str | list[str], second: str | list[str]) -> list[str]:
    """Intersect two lists of wildcard patterns, keeping the narrower of each matching pair."""
    return sorted(
        {
            item
            for items, patterns in ((first, second), (second, first))
            for item in _as_list(items)
            for pattern in _as_list(patterns)
            if item == pattern or (pattern.endswith("*") and item.startswith(pattern[:-1]))
        }
    )


def intersect_key_policies(first: KeyPolicy | None, second: KeyPolicy | None) -> KeyPolicy | None:
    """Return an identity policy that allows only what both allow."""
    if first == second:
        return first
    policies = [policy for policy in (first, second) if policy is not None]
    users = {policy.minio_user for policy in policies}
    statements = intersect(_read_documents(first), _read_documents(second))
    if len(users) > 1:
        statements = [_DENY_ALL]  # The same statement may mean something else in each policy.
    sessions = [_read_session(policy) for policy in policies if policy.session]
    session = ""
    if sessions:
        session = encode_statements(intersect(sessions[0], sessions[-1]) or [_DENY_ALL])
    for policy in policies:
        if _read_documents(policy) == statements and _read_session(policy) == read_statements(
            session
        ):
            return policy
    documents = (("restored", encode_statements(statements)),) if statements else ()
    user = max(users)  # An imported key without statements may do less than one without a policy.
    return KeyPolicy(documents, session, user) if documents or session or user else None


def _read_documents(policy: KeyPolicy | None) -> list[Statement]:
    if policy is None:
        return []
    return [
        statement
        for _, text in policy.documents
        for statement in read_statements(text, has_variables=bool(policy.minio_user))
    ]


def _read_session(policy: KeyPolicy) -> list[Statement]:
    return read_statements(policy.session, has_variables=bool(policy.minio_user))


def rename_resources(statement: Statement, old_name: str, new_name: str) -> Statement:
    """Rewrite a statement's resources for a bucket's new name. Raises `PolicyError`."""
    if not set(new_name).isdisjoint("*?$"):
        raise PolicyError("A policy cannot name a bucket with *, ? or $ in its name.")
    element = "NotResource" if "NotResource" in statement else "Resource"
    return {
        **statement,
        element: [_ARN + new_name + path for path in sorted(_relative_paths(statement, old_name))],
    }


def _relative_paths(statement: Statement, bucket: str, user: str = "") -> set[str]:
    """Return a statement's resources relative to a bucket: "" (the bucket) or "/PATTERN"
    (files)."""
    paths = set()
    for resource in _as_list(statement.get("NotResource") or statement.get("Resource") or []):
        pattern = resource.removeprefix(_ARN)
        if user:
            pattern = pattern.replace("${aws:username}", user)
        if any(not remainder.strip("*") for remainder in _remainders_after_prefix(pattern, bucket)):
            paths.add("")
        paths |= {f"/{remainder}" for remainder in _remainders_after_prefix(pattern, f"{bucket}/")}
    return paths


def _remainders_after_prefix(pattern: str, prefix: str) -> set[str]:
    """Match `prefix` against the start of a wildcard pattern. Return the possible remainders."""

    def match_character(remainder: str, character: str) -> Iterator[str]:
        if remainder.startswith("*"):
            yield remainder
            remainder = remainder.lstrip("*")
        if remainder.startswith("${"):
            raise PolicyError(f"A variable in {pattern!r} may stand for the name of the bucket.")
        if remainder[:1] in ("?", character):
            yield remainder[1:]

    remainders = {pattern}
    for character in prefix:
        remainders = {
            suffix for remainder in remainders for suffix in match_character(remainder, character)
        }
    return remainders


def build_rename_denials(
    key_id: str, policy: KeyPolicy, old_name: str, new_name: str
) -> list[Statement] | None:
    """Return Deny statements that stop an access key from gaining access through a bucket rename.

    Return None if its identity policy treats the old and new bucket names alike.
    """
    principal = {"Principal": {"AWS": key_id}}
    user = policy.minio_user or key_id
    lockout: list[Statement] = [{**_DENY_ALL, **principal}]
    denials = []
    differs = False
    try:
        for statement in (*_read_documents(policy), *_read_session(policy)):
            old_paths = _relative_paths(statement, old_name, user)
            new_paths = _relative_paths(statement, new_name, user)
            differs |= old_paths != new_paths
            restricts = is_deny(statement) != bool(statement.get("NotResource"))
            if old_paths <= new_paths if restricts else new_paths <= old_paths:
                continue
            denial = {**rename_resources(statement, old_name, new_name), **principal}
            if not is_deny(statement) or policy.minio_user or not is_valid(denial, new_name):
                return lockout
            denials.append(denial)
    except PolicyError:
        return lockout
    return denials if differs else None
