"""Matches statements against all requests under a prefix, in a client's favor or against it."""

from collections.abc import Iterable
from typing import Literal

import attrs

from dynamo.features.access.rules.condition_keys import KEYS_OF_CLIENTS, can_have_value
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

FILE_NAME = "the file's name"
NAME_MATCH = "a match with "
"""The unknowns that concern only names. The second is followed by a pattern."""

_FIXED_KEYS = KEYS_OF_CLIENTS | {
    *("aws:principaltype", "aws:principalisawsservice", "aws:viaawsservice"),
    *("aws:requestedregion", "aws:resourceaccount", "s3:resourceaccount"),
}
"""The condition keys that have the same value in all requests of one client to one bucket."""

_KEYS_OF_CREDENTIALS = ("s3:authtype", "s3:signatureversion", "s3:signatureage")


@attrs.define
class ExtremeCaseMatcher:
    """Implements `StatementMatcher` for the best or worst case, and records what it has assumed."""

    action: str
    is_best: bool

    longer_prefixes: set[str] | None
    """Collects the prefixes that the result leaves out. With None, it covers them too."""

    unknowns: set[str] = attrs.field(factory=set)
    allowing_labels: set[str] = attrs.field(factory=set)

    def matches(self, statement: Statement, request: PolicyRequest) -> bool:
        unknowns = set[str]()
        for condition in statement.conditions:
            unknown_keys = self._select_unknown(condition.list_keys(), request)
            if not unknown_keys and not condition.holds(request.values):
                return False
            unknowns |= unknown_keys
        resources = statement.resources
        coverage = {pattern: self._find_coverage(pattern, request) for pattern in resources.items}
        is_covered = "all" in coverage.values()
        if not is_covered and not {"some", "folder"}.isdisjoint(coverage.values()):
            unknowns.update(
                FILE_NAME if extent == "folder" else f"{NAME_MATCH}{pattern!r}"
                for pattern, extent in coverage.items()
                if extent != "none"
            )
        elif not resources.selects(is_covered):
            return False
        self.unknowns.update(unknowns)
        is_allow = statement.effect == "allow"
        is_match = not unknowns or is_allow == self.is_best
        if is_match and is_allow:
            self.allowing_labels.add(statement.label)
        return is_match

    def _select_unknown(self, keys: Iterable[str], request: PolicyRequest) -> set[str]:
        """Return the condition keys whose values differ between the client's requests."""
        action = self.action if self.action in ACTIONS else request.action
        return {
            key
            for key in set(keys) - _FIXED_KEYS
            if can_have_value(key, action)
            and (
                request.key_id is not None or not (is_claim_key(key) or key in _KEYS_OF_CREDENTIALS)
            )
        }

    def _find_coverage(
        self, pattern: str, request: PolicyRequest
    ) -> Literal["all", "some", "folder", "none"]:
        """Match a resource pattern against the names that are not under `longer_prefixes`."""
        unknown_keys = self._select_unknown(list_variables(pattern), request)
        wide_pattern = variables_to_wildcards(pattern, unknown_keys)
        text = fill_variables(wide_pattern, request.values)
        if text is None:
            return "none"
        is_match = matches_with_variables(wide_pattern, request.resource, request.values)
        # An imported policy or a composite action checks another action than the one asked for.
        if request.action not in ACTIONS or ACTIONS[request.action].kind == "bucket":
            if not is_match and text != request.alias:
                return "none"
            return "some" if unknown_keys else "all"
        if is_match and pattern.endswith("*") and not unknown_keys:
            return "all"
        head = fill_variables(strip_from_wildcard(wide_pattern), request.values) or ""
        if is_match or (head != text and request.resource.startswith(head)):
            return "some"
        if not head.startswith(request.resource):
            return "none"
        if self.longer_prefixes is None or request.scope == "some":
            return "folder"
        self.longer_prefixes.add(head.partition("/")[2])
        return "none"
