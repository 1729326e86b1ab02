"""Finds out what a client may do in a bucket, for all file names and requests at once.

`decide` answers each question twice: once with everything unknown in the client's favor, and once
against it. Another Allow never denies more, and another Deny never allows more, so the decision on
every real request lies between the two. The question is repeated for each prefix at which a grant
or a statement begins to apply. The ACLs of single files are not considered.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Literal

import attrs
import msgspec
from msgspec.structs import replace

from dynamo.features.access.rules.access_table import AccessTable
from dynamo.features.access.rules.condition_keys import KEYS_OF_CLIENTS, can_have_value
from dynamo.features.access.rules.decision import Decision, decide
from dynamo.features.access.rules.entries import ALL_BUCKETS
from dynamo.features.access.rules.operation import AccessOperation
from dynamo.features.access.rules.patterns import (
    fill_variables,
    list_variables,
    matches_with_variables,
    strip_from_wildcard,
    variables_to_wildcards,
)
from dynamo.features.access.rules.people import is_claim_key
from dynamo.features.access.rules.s3_actions import ACTIONS
from dynamo.features.access.rules.statements import PolicyRequest, Statement
from dynamo.kernel.model.bucket import Bucket

POLICY_PREFIXES_MAX = 100
"""The most prefixes from policies that are told apart, for one client and activity."""

ACTIVITIES: dict[str, tuple[str, ...]] = {
    "list": ("ListBucket",),
    "read": ("GetObject",),
    "write": ("PutObject",),
    "delete": ("DeleteObject",),
    "read_versions": ("GetObjectVersion",),
    "delete_versions": ("DeleteObjectVersion",),
    "bypass_governance": ("BypassGovernanceRetention",),
    "configure": tuple(
        name
        for name, action in ACTIONS.items()
        if (action.need, action.kind) == ("configure", "bucket") and not name.startswith("Get")
    ),
}
"""The S3 actions of each activity that is reported."""

_FIXED_KEYS = KEYS_OF_CLIENTS | {
    *("aws:principaltype", "aws:principalisawsservice", "aws:viaawsservice"),
    *("aws:requestedregion", "aws:resourceaccount", "s3:resourceaccount"),
}
"""The condition keys that have the same value in all requests of one client to one bucket."""


class PrefixPermission(msgspec.Struct, frozen=True):
    """The decision for the names that begin with `prefix`, unless a longer prefix has another."""

    prefix: str
    allowed: Literal["yes", "no", "conditional"]

    depends_on: tuple[str, ...]
    """The condition keys, name patterns or other facts that may decide a `conditional` request."""

    reason: str
    """The deciding statement, grant or ACL. Empty if nothing allows or denies the request."""


def evaluate_activity(
    table: AccessTable, bucket: Bucket, key_id: str | None, activity: str
) -> Iterator[PrefixPermission]:
    """Yield a valid key's permission for each prefix. None stands for anonymous clients."""
    pending_prefixes = {""}
    if key_id is not None and activity != "configure":
        for bucket_id in (bucket.bucket_id, ALL_BUCKETS):
            pending_prefixes.update(grant.prefix for grant in table.rights(bucket_id, key_id))
    known_prefixes = set(pending_prefixes)
    prefixes_max = len(known_prefixes) + POLICY_PREFIXES_MAX
    while pending_prefixes:
        prefix = min(pending_prefixes)
        pending_prefixes.remove(prefix)
        longer_prefixes = set[str]()
        # The time is among the unknown condition keys, so `now` has no effect.
        operations = (
            AccessOperation(key_id=key_id, action=name, bucket=bucket, key=prefix, now=0)
            for name in ACTIVITIES[activity]
        )
        permissions = [
            _evaluate_action(table, operation, longer_prefixes) for operation in operations
        ]
        if len(known_prefixes | longer_prefixes) > prefixes_max:
            yield PrefixPermission(prefix, "conditional", ("the file's name",), "a policy")
            continue
        pending_prefixes |= longer_prefixes - known_prefixes
        known_prefixes |= longer_prefixes
        yield _combine_actions(permissions)


def merge_prefixes(permissions: Iterable[PrefixPermission]) -> list[PrefixPermission]:
    """Sort permissions by prefix, and omit those that repeat the one of the enclosing prefix."""
    distinct_permissions: list[PrefixPermission] = []
    ancestors: list[PrefixPermission] = []
    for permission in sorted(permissions, key=lambda permission: permission.prefix):
        while ancestors and not permission.prefix.startswith(ancestors[-1].prefix):
            ancestors.pop()
        outcome = permission.allowed, permission.depends_on
        if not ancestors or outcome != (ancestors[-1].allowed, ancestors[-1].depends_on):
            distinct_permissions.append(permission)
            ancestors.append(permission)
    return distinct_permissions


def _combine_actions(permissions: list[PrefixPermission]) -> PrefixPermission:
    possible_permissions = [permission for permission in permissions if permission.allowed != "no"]
    if not possible_permissions:
        return permissions[0]
    unknowns = {unknown for permission in permissions for unknown in permission.depends_on}
    if len({permission.allowed for permission in permissions}) > 1:
        unknowns.add("the setting")
    return replace(
        possible_permissions[0],
        allowed="conditional" if unknowns else "yes",
        depends_on=tuple(sorted(unknowns)),
    )


def _evaluate_action(
    table: AccessTable, operation: AccessOperation, longer_prefixes: set[str]
) -> PrefixPermission:
    """Decide for the prefix `operation.key`. Add those that may differ to `longer_prefixes`."""
    unknowns = set[str]()

    def decide_case(*, is_best: bool, is_key_free: bool) -> Decision:
        matcher = _ExtremeCaseMatcher(operation, is_best, unknowns, longer_prefixes)
        return decide(table, replace(operation, matcher=matcher, is_key_free=is_key_free))

    best_case = decide_case(is_best=True, is_key_free=True)
    if not best_case.is_allowed:
        reason = best_case.reason if best_case.is_explicit_deny else ""
        return PrefixPermission(operation.key, "no", (), reason)
    worst_case = decide_case(is_best=False, is_key_free=False)
    if worst_case.is_allowed:
        return PrefixPermission(operation.key, "yes", (), worst_case.reason)
    if not decide_case(is_best=True, is_key_free=False).is_allowed:
        unknowns.add("the file's owner")
    reason = worst_case.reason if worst_case.is_explicit_deny else best_case.reason
    return PrefixPermission(operation.key, "conditional", tuple(sorted(unknowns)), reason)


@attrs.frozen
class _ExtremeCaseMatcher:
    """Implements `StatementMatcher` for the best or worst case, and records what it has assumed."""

    operation: AccessOperation
    is_best: bool
    unknowns: set[str]
    longer_prefixes: set[str]

    def matches(self, statement: Statement, request: PolicyRequest) -> bool:
        unknowns = set[str]()
        for condition in statement.conditions:
            unknown_keys = self._select_unknown(condition.list_keys())
            if not unknown_keys and not condition.holds(request.values):
                return False
            unknowns |= unknown_keys
        resources = statement.resources
        coverage = {pattern: self._find_coverage(pattern, request) for pattern in resources.items}
        is_covered = "all" in coverage.values()
        if not is_covered and "some" in coverage.values():
            patterns = (pattern for pattern in coverage if coverage[pattern] == "some")
            unknowns.update(f"a match with {pattern!r}" for pattern in patterns)
        elif not resources.selects(is_covered):
            return False
        self.unknowns.update(unknowns)
        return not unknowns or (statement.effect == "allow") == self.is_best

    def _select_unknown(self, keys: Iterable[str]) -> set[str]:
        """Return the condition keys whose values differ between the client's requests."""
        has_sessions = self.operation.key_id is not None
        return {
            key
            for key in set(keys) - _FIXED_KEYS
            if (has_sessions if is_claim_key(key) else can_have_value(key, self.operation.action))
        }

    def _find_coverage(
        self, pattern: str, request: PolicyRequest
    ) -> Literal["all", "some", "none"]:
        """Match a resource pattern against the names that are not under `longer_prefixes`."""
        unknown_keys = self._select_unknown(list_variables(pattern))
        wide_pattern = variables_to_wildcards(pattern, unknown_keys)
        text = fill_variables(wide_pattern, request.values)
        if text is None:
            return "none"
        is_match = matches_with_variables(wide_pattern, request.resource, request.values)
        if ACTIONS[self.operation.action].kind == "bucket":
            if not is_match and text != request.alias:
                return "none"
            return "some" if unknown_keys else "all"
        if is_match and pattern.endswith("*") and not unknown_keys:
            return "all"
        head = fill_variables(strip_from_wildcard(wide_pattern), request.values) or ""
        if is_match or (head != text and request.resource.startswith(head)):
            return "some"
        if head.startswith(request.resource):
            self.longer_prefixes.add(head.partition("/")[2])
        return "none"
