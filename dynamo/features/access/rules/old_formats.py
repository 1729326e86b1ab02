"""Finds the statements of stored policies whose meaning release 0.6.0 has corrected."""

from collections.abc import Iterator

from dynamo.features.access.rules.condition_keys import ANONYMOUS, KEYS_OF_ANONYMOUS, SHORT_ARN
from dynamo.features.access.rules.patterns import list_variables
from dynamo.features.access.rules.policy_conditions import Condition
from dynamo.features.access.rules.statements import Policy, Statement

CORRECTED_SUMMARY = "matches other clients than before release 0.6.0"
"""What the problem `policy_corrected` says of a policy."""


def list_changed_semantics(policy: Policy, *, is_bucket_policy: bool) -> list[str]:
    """Return a sentence for each statement that matched other clients before release 0.6.0."""
    return [
        f"In {statement.label}, {correction}"
        for statement in policy.statements
        for correction in _find_changed_semantics(statement, is_bucket_policy)
    ]


def _find_changed_semantics(statement: Statement, is_bucket_policy: bool) -> Iterator[str]:
    if statement.names_all_keys:
        yield "an ARN with a wildcard matches every access key, but no longer anonymous clients."
    if is_bucket_policy and statement.has_principal(None) and _depends_on_anonymous_id(statement):
        yield "aws:userid and aws:PrincipalAccount are now 'anonymous' for clients without a key."
    if any(map(_names_short_arn, statement.conditions)):
        yield "aws:PrincipalArn now matches arn:aws:iam::ID:root and arn:aws:iam:::user/ID."


def _depends_on_anonymous_id(statement: Statement) -> bool:
    """Return True if it matters whether an anonymous client has an ID."""
    if any(KEYS_OF_ANONYMOUS.intersection(list_variables(text)) for text in statement.texts()):
        return True
    return any(
        condition.holds(lambda key: [ANONYMOUS] if key in KEYS_OF_ANONYMOUS else [])
        != condition.holds_if_absent
        for condition in statement.conditions
        if condition.key in KEYS_OF_ANONYMOUS
    )


def _names_short_arn(condition: Condition) -> bool:
    return condition.key == "aws:principalarn" and any(
        map(SHORT_ARN.fullmatch, condition.policy_values)
    )
