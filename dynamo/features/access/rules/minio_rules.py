"""MinIO's deviations from AWS policy semantics, applied only to imported keys.

`tests/clients/test_key_import.py` compares them with a real MinIO.
"""

import posixpath
import re
from collections.abc import Iterable, Mapping
from typing import Any

import attrs

from dynamo.features.access.rules.bucket_policy import (
    parse_document,
    parse_identity_statement,
)
from dynamo.features.access.rules.patterns import matches_pattern
from dynamo.features.access.rules.policy_conditions import PolicyError, parse_string_list
from dynamo.features.access.rules.s3_actions import ACCOUNT_ACTIONS, ACTIONS, VERSION_ACTIONS
from dynamo.features.access.rules.statements import Policy, PolicyRequest, Statement

FORCE_DELETE = "ForceDeleteBucket"
"""MinIO's action for deleting a bucket together with its objects."""

REFUSED_POLICY = "import-refused"
"""The name of the policy that denies everything to a key whose policies could not be imported."""

_SUPPORTED_ACTIONS = [f"s3:{name}".lower() for name in (*ACTIONS, *ACCOUNT_ACTIONS, FORCE_DELETE)]
_UNVERSIONED_ACTIONS = {
    versioned: plain for plain, versioned in VERSION_ACTIONS.items() if "Attributes" not in plain
}
_UPLOAD_ACTIONS = {"PutObjectTagging": "PutObject", "GetObjectTagging": "GetObject"}

_WITHOUT_ACTION = re.compile(
    "Acl|Website|PublicAccessBlock|Ownership|Accelerate|Analytics|Logging|RequestPayment|Tiering"
    "|Inventory|Metrics"
)
"""Matches actions that MinIO does not define, and authorizes as bucket policy actions instead."""

_USER_KEYS = ("aws:username", "aws:userid")
_ALWAYS_PRESENT = ("aws:referer", "aws:useragent")
_CONDITION_KEYS = frozenset(
    (
        *_USER_KEYS,
        *_ALWAYS_PRESENT,
        *("aws:sourceip", "aws:securetransport", "aws:currenttime", "aws:epochtime"),
        *("s3:prefix", "s3:delimiter", "s3:max-keys", "s3:x-amz-storage-class"),
        *("s3:x-amz-copy-source", "s3:x-amz-metadata-directive", "s3:x-amz-content-sha256"),
        *("s3:x-amz-server-side-encryption", "s3:x-amz-server-side-encryption-customer-algorithm"),
    )
)
"""The condition keys that have the same value here as in MinIO."""

_UNSUPPORTED_OPERATOR = re.compile("NumericNotEquals|IfExists|For.*Not")
"""Operators for which MinIO may treat a missing value differently."""

_UNSUPPORTED_VARIABLE = re.compile(r"\$\{(?!aws:user(name|id)\})[^}]*\}")


def parse_minio_policy(text: str) -> Policy:
    """Parse a MinIO policy. Raise `PolicyError` if this store might evaluate it differently."""
    statements = enumerate(parse_document(text)["Statement"], 1)
    return Policy(
        tuple(
            _parse_statement(element, number)
            for number, element in statements
            if _concerns_s3(element)
        )
    )


def list_unsupported_actions(text: str) -> list[str]:
    """Return the actions that a valid policy allows but this store does not support."""
    return sorted(
        action
        for statement in parse_document(text)["Statement"]
        if statement.get("Effect") == "Allow" and statement.get("Action")
        for action in parse_string_list(statement["Action"], "Action")
        if not any(matches_pattern(action.lower(), name) for name in _SUPPORTED_ACTIONS)
    )


def _concerns_s3(statement: Mapping[str, Any]) -> bool:
    return not statement.get("Action") or bool(_s3_actions(statement["Action"]))


def _s3_actions(value: Any) -> list[str]:
    names = []
    for text in parse_string_list(value, "Action"):
        service, _, name = text.lower().partition(":")
        if text == "*" or service == "s3":
            names.append(name or text)
        elif not name or not service.isalnum():
            raise PolicyError(f"The Action {text!r} is not supported.")
    return [*names, "getobject"] if "getobjectversion" in names else names


def _parse_statement(element: Mapping[str, Any], number: int) -> Statement:
    fields = {name: value for name, value in element.items() if value}
    statement = parse_identity_statement(fields, number, _s3_actions, with_variables=True)
    for operator, pairs in fields.get("Condition", {}).items():
        if _UNSUPPORTED_OPERATOR.search(operator):
            raise PolicyError(f"The condition operator {operator} cannot be imported.")
        for key in pairs:
            if key.lower() not in _CONDITION_KEYS:
                raise PolicyError(f"The condition key {key!r} cannot be imported.")
    if variable := _UNSUPPORTED_VARIABLE.search(str(fields)):
        raise PolicyError(f"The variable {variable[0]} cannot be imported.")
    return statement


def to_minio_request(request: PolicyRequest, user: str) -> PolicyRequest:
    """Translate a policy check into the one that MinIO would make for `user`."""
    action = _UNVERSIONED_ACTIONS.get(request.action, request.action)
    resource = request.resource
    if request.operation == "PutObject":
        action = _UPLOAD_ACTIONS.get(action, action)
    if _WITHOUT_ACTION.search(action):
        action = "GetBucketPolicy" if action.startswith("Get") else "PutBucketPolicy"
        resource = resource.partition("/")[0]
    if "/" not in resource:
        resource += "/"  # So `bucket/*` also matches the bucket itself.

    def values(key: str) -> Iterable[str]:
        if key in _USER_KEYS:
            return (user,)
        return tuple(request.values(key)) or (("",) if key in _ALWAYS_PRESENT else ())

    alias = posixpath.normpath(resource)
    return attrs.evolve(request, action=action, resource=resource, alias=alias, values=values)
