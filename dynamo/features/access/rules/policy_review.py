"""Finds valid statements that cannot match."""

import re
import unicodedata
from collections.abc import Iterator

from dynamo.features.access.rules.condition_keys import (
    ROLE_WITH_PATH,
    SESSION_ARN,
    can_have_value,
)
from dynamo.features.access.rules.mistyped_names import find_typing_mistake
from dynamo.features.access.rules.people import LIST_CLAIMS
from dynamo.features.access.rules.policy_conditions import Condition
from dynamo.features.access.rules.s3_actions import ACCOUNT_ACTIONS, ACTIONS
from dynamo.features.access.rules.statements import Policy, Statement, StatementElement

_ACTIONS = (*(name for name, action in ACTIONS.items() if not action.alias), *ACCOUNT_ACTIONS)
_SEVERAL_RESOURCES = re.compile(r"arn:[a-z*-]+:s3:|/\*\s*[,;]")


def list_warnings(policy: Policy) -> list[str]:
    """Return a sentence for each probable mistake in a policy."""
    return [
        f"In {statement.label}, {mistake}"
        for statement in policy.statements
        for mistake in _find_mistakes(statement)
    ]


def _find_mistakes(statement: Statement) -> Iterator[str]:
    for pattern in statement.resources.items:
        if pattern != pattern.strip():
            yield (
                f"the Resource {pattern!r} begins or ends with a space, so it matches only names "
                "with that space."
            )
        elif mistake := _explain_missed_files(statement, pattern):
            yield f"the Resource {pattern!r} {mistake}"
    for condition in statement.conditions:
        can_match = statement.effect == "deny" and not condition.is_negated
        if not can_match and (name := _find_session_name(condition)):
            yield (
                f"{name!r} is a name of temporary credentials, which can only select them for a "
                "Deny. Name their access key, or test a claim such as jwt:sub."
            )
        elif arn := _find_pattern_with_path(condition):
            yield f"{arn!r} selects roles by their path, but access keys have none. Name each key."
    for key in sorted(statement.claim_variables):
        if key.rpartition(":")[2] in LIST_CLAIMS:
            yield (
                f"the variable {key!r} may have several values. An Allow then does not apply, and "
                "a Deny applies to any value. Test the claim in a condition instead."
            )
    if cause := _explain_no_match(statement):
        yield f"{cause}, so the statement never matches."


def _explain_missed_files(statement: Statement, pattern: str) -> str:
    """Return why a pattern probably leaves files open that it should close, or ""."""
    patterns = statement.resources.items
    if (statement.effect == "deny") == statement.resources.is_negated:
        return ""
    if _SEVERAL_RESOURCES.search(pattern):
        return "is one pattern, not several. Write a list, with a string for each ARN."
    if pattern.endswith("/") and f"{pattern}*" not in patterns:
        return "matches no file in that folder. Add a * after the slash."
    composed = unicodedata.normalize("NFC", pattern)
    if mistake := find_typing_mistake(composed if composed in patterns else pattern):
        return f"has {mistake}, so it matches only names that have the same. Type it again."
    return ""


def _find_pattern_with_path(condition: Condition) -> str | None:
    arns = condition.policy_values if condition.key == "aws:principalarn" else ()
    roles = filter(None, map(ROLE_WITH_PATH.fullmatch, arns))
    return next((role[0] for role in roles if not {"*", "?"}.isdisjoint(role["name"])), None)


def _find_session_name(condition: Condition) -> str | None:
    if condition.key == "aws:principaltype" and "AssumedRole" in condition.policy_values:
        return "AssumedRole"
    tests_arn = condition.key == "aws:principalarn"
    return next(filter(SESSION_ARN.fullmatch, condition.policy_values), None) if tests_arn else None


def _explain_no_match(statement: Statement) -> str:
    """Return why no request can match a statement, or ""."""
    if not (statement.principals.is_negated or any(statement.principals.items)):
        return "no Principal is a client of this store"
    actions = list(filter(statement.has_action, _ACTIONS))
    if not actions:
        return "no Action exists in this store"
    actions = [action for action in actions if _has_resource_for(statement.resources, action)]
    if not actions:
        return "no Action applies to a Resource (objects are BUCKET/*, and a bucket is BUCKET)"
    for condition in statement.conditions:
        is_alias = statement.effect == "deny" and condition.key == "aws:federatedprovider"
        if not (condition.holds_if_absent or is_alias):
            actions = [action for action in actions if can_have_value(condition.key, action)]
            if not actions:
                return f"the condition key {condition.key!r} has no value for these actions"
    return ""


def _has_resource_for(resources: StatementElement, action: str) -> bool:
    if resources.is_negated:
        return "*" not in resources.items
    if action == "ListAllMyBuckets":
        return any(not pattern.strip("*") for pattern in resources.items)
    if action in ACTIONS and ACTIONS[action].kind != "bucket":
        return any(char in pattern for pattern in resources.items for char in "/*?")
    return any("/" not in pattern for pattern in resources.items)
