"""Compares two policies by their text. Statements that differ count as matching other requests."""

from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress

from dynamo.features.access.rules.bucket_policy import parse_identity_policy
from dynamo.features.access.rules.policy_conditions import PolicyError
from dynamo.features.access.rules.statements import Policy, Statement, StatementElement
from dynamo.text.setting_changes import ChangeWarning


def list_key_policy_warnings(
    key_id: str, old_documents: Iterable[str], new_documents: Iterable[str]
) -> list[ChangeWarning]:
    """Return the warnings of a change of an identity policy, given its JSON texts."""
    return list(find_lost_denials(f"key {key_id}", _join(old_documents), _join(new_documents)))


def find_lost_denials(
    subject: str, old: Policy | None, new: Policy | None
) -> Iterator[ChangeWarning]:
    for statement in subtract_statements(_list_denials(old), _list_denials(new)):
        message = (
            f"The policy of {subject} loses all or part of the Deny in {statement.label}, so more "
            "requests may be allowed."
        )
        yield ChangeWarning("opens_more", "policy", message)


def subtract_statements(
    statements: Sequence[Statement], others: Sequence[Statement]
) -> list[Statement]:
    """Return the statements that may match a request which none of `others` matches."""
    return [s for s in statements if not any(_includes(other, s) for other in others)]


def _includes(wider: Statement, statement: Statement) -> bool:
    return (
        _includes_items(wider.resources, statement.resources)
        and _includes_items(wider.actions, statement.actions)
        and _includes_items(wider.principals, statement.principals)
        and wider.names_all_keys == statement.names_all_keys
        and wider.session_arns >= statement.session_arns
        and all(condition in statement.conditions for condition in wider.conditions)
    )


def _includes_items(wider: StatementElement, element: StatementElement) -> bool:
    if wider.is_negated or element.is_negated:
        return wider == element
    return "*" in wider.items or set(wider.items).issuperset(element.items)


def _list_denials(policy: Policy | None) -> list[Statement]:
    return [s for s in policy.statements if s.effect == "deny"] if policy else []


def _join(documents: Iterable[str]) -> Policy:
    statements: list[Statement] = []
    for text in documents:
        with suppress(PolicyError):  # An imported policy may need MinIO's grammar.
            statements += parse_identity_policy(text).statements
    return Policy(tuple(statements))
