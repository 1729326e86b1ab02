"""Finds the anonymous operations whose permission depends on what a shared cache cannot check."""

from collections.abc import Iterator

import attrs

from dynamo.features.access.rules.bucket_policy import parse_policy
from dynamo.features.access.rules.bucket_rules import POLICY
from dynamo.features.access.rules.operation import AccessOperation
from dynamo.features.access.rules.patterns import has_variables, list_variables
from dynamo.features.access.rules.policy_conditions import PolicyError
from dynamo.features.access.rules.s3_actions import ACTIONS
from dynamo.features.access.rules.statements import (
    Policy,
    PolicyRequest,
    Statement,
    StatementElement,
)
from dynamo.text.cache import ParseCache

_VARYING_KEYS = frozenset(
    (
        *("aws:sourceip", "aws:referer", "aws:useragent", "s3:x-amz-content-sha256"),
        *("aws:currenttime", "aws:epochtime"),
    )
)
"""The keys that differ between anonymous requests for one URL. TLS is up to the cache itself."""


def varies_by_request(operation: AccessOperation) -> bool:
    """Return True if a statement that tests the address, a header or the time could apply."""
    bucket = operation.bucket
    if not (text := bucket.properties.document(POLICY)):
        return False
    policy = _select_varying(bucket.name, text)
    if not policy.statements or (action := ACTIONS.get(operation.action)) is None:
        return False
    resource = bucket.name if action.kind == "bucket" else f"{bucket.name}/{operation.key}"
    request = PolicyRequest(None, action.alias or operation.action, resource, lambda _: ())
    return policy.find(request) is not None


@ParseCache
def _select_varying(bucket: str, text: str) -> Policy:
    """Return the statements with such tests, widened to all that they could apply to."""
    try:
        statements = parse_policy(text, bucket).statements
    except PolicyError:
        statements = ()  # Such a bucket admits no anonymous client.
    return Policy(tuple(_widen(s) for s in statements if _VARYING_KEYS & set(_list_keys(s))))


def _list_keys(statement: Statement) -> Iterator[str]:
    yield from (condition.key for condition in statement.conditions)
    for text in statement.texts():
        yield from list_variables(text)


def _widen(statement: Statement) -> Statement:
    resources = statement.resources
    if any(map(has_variables, resources.items)):
        resources = StatementElement(("*",))
    return attrs.evolve(statement, resources=resources, conditions=())
