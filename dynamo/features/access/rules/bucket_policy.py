"""Parses bucket policies and identity policies into `statements`.

The parser rejects every element that could apply to this store but that it cannot evaluate. See
"IAM JSON policy elements reference" in the AWS documentation.
"""

import re
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import contextmanager
from functools import partial
from typing import Any

from dynamo.features.access.rules.condition_keys import SESSION_ARN
from dynamo.features.access.rules.patterns import (
    has_variables,
    matches_pattern,
)
from dynamo.features.access.rules.policy_conditions import (
    PolicyError,
    list_outdated_dates,
    parse_conditions,
    parse_string_list,
    read_text,
)
from dynamo.features.access.rules.s3_actions import (
    ACCOUNT_ACTIONS,
    ACTIONS,
    AWS_ONLY,
    UNSUPPORTED_ACTIONS,
)
from dynamo.features.access.rules.statements import (
    EVERYBODY,
    NOBODY,
    Policy,
    Statement,
    StatementElement,
)
from dynamo.text.decoding import parse_json

POLICY_BYTES_MAX = 20 * 1024

VARIABLES_MAX = 10
"""Maximum strings with variables per policy. Each can cost milliseconds per request."""

STARS_MAX = 2000
"""Maximum `*` wildcards per policy, to bound compile time.

A policy of the maximum size can still use two wildcards in each resource.
"""

_ARN = "arn:aws:s3:::"
_USER_ARN = "arn:aws:iam::"
_KINDS_OF_KEYS = ("AWS", "CanonicalUser")
_VERSIONS = ("2012-10-17", "2008-10-17")
_KNOWN_ACTIONS = {name.lower(): name for name in (*ACTIONS, *UNSUPPORTED_ACTIONS)}
_IDENTITY_ACTIONS = (*_KNOWN_ACTIONS, *map(str.lower, ACCOUNT_ACTIONS))
_AWS_ONLY = tuple(map(str.lower, sorted(AWS_ONLY)))

_MINIO_ONLY = {
    "s3:forcedeletebucket": "Name s3:DeleteBucket, s3:DeleteObject and s3:DeleteObjectVersion.",
    "s3:deletebucketcors": "Name s3:PutBucketCORS.",
    **dict.fromkeys(
        (
            *("s3:listennotification", "s3:listenbucketnotification", "s3:putobjectfanout"),
            *("s3:resetbucketreplicationstate", "s3:getbucketqos", "s3:putbucketqos"),
        ),
        "Remove it.",
    ),
}
"""MinIO's own actions, each with what to do instead."""

_NOTHING = sentinel("_NOTHING")
"""Replaces a list of actions or resources of which none exists in this store."""

_NOT_S3 = r"(?!(?:s.?|.?3|3s|s.3|s3.|.s3|(?:aws|amazon)-?s3|aws|arn):)[a-z0-9-]+:"
"""Matches the prefix of another AWS service, but not a probable misspelling of `s3:`."""

_FOREIGN_ACTION = re.compile(_NOT_S3 + "[a-z0-9*?_-]+")
_FOREIGN_RESOURCE = re.compile(
    f"arn:[a-z*-]+:(?:{_NOT_S3}[^:]*:[^:]*:"
    r"|s3:(?!::)[^:]*:[^:]*:(?:accesspoint|access-grants|async-request|job|storage-lens))"
)
"""Matches the beginning of an ARN that names neither buckets nor objects."""

_WIDE_ARN = re.compile(r"^arn:(?:aws\*?|\*):s3:\*?:\*?:")
"""Matches `_ARN` with wildcards for the partition, the region or the account."""


def parse_document(text: str) -> dict[str, Any]:
    """Return a policy as a JSON object whose `Statement` is a list of objects."""
    if text.count("*") > STARS_MAX:
        raise PolicyError(f"A policy can have at most {STARS_MAX} * wildcards.")
    try:
        document = parse_json(text, _reject_duplicate_keys)
    except ValueError as error:
        raise PolicyError(f"The policy is not valid JSON. It {error}.") from None
    if not isinstance(document, dict):
        raise PolicyError("The policy must be a JSON object.")
    statements = document.get("Statement") or []
    if not isinstance(statements, list):
        statements = [statements]
    if not all(isinstance(statement, dict) for statement in statements):
        raise PolicyError("Each Statement must be a JSON object.")
    return {**document, "Statement": statements}


def parse_policy(text: str, bucket: str) -> Policy:
    """Parse a bucket policy. Raise `PolicyError` if it is invalid or not fully supported."""
    elements, with_variables = _read_statements(text)
    statements = []
    for number, element in enumerate(elements, 1):
        with _locate_errors(element, number):
            statement = _parse_statement(element, number, bucket, _parse_actions, with_variables)
            if not statement.actions.is_negated:
                _require_matching_resource(statement.actions, statement.resources)
        statements.append(statement)
    if (
        sum(has_variables(text) for statement in statements for text in statement.texts())
        > VARIABLES_MAX
    ):
        raise PolicyError(f"Variables can appear in at most {VARIABLES_MAX} strings of a policy.")
    return Policy(tuple(statements))


def parse_identity_policy(text: str) -> Policy:
    """Parse the policy of an access key. Raise `PolicyError` as `parse_policy` does."""
    elements, with_variables = _read_statements(text)
    read_actions = partial(_parse_actions, names=_IDENTITY_ACTIONS)
    statements = []
    for number, element in enumerate(elements, 1):
        with _locate_errors(element, number):
            s3_element = _without_other_services(element)
        statements.append(
            parse_identity_statement(
                s3_element, number, read_actions, with_variables=with_variables
            )
        )
    return Policy(tuple(statements))


def check_new_dates(policy: Policy) -> None:
    """Raise `PolicyError` for a date that is read in a stored policy, but refused in a new one."""
    for statement in policy.statements:
        for condition in statement.conditions:
            if dates := list_outdated_dates(condition):
                raise PolicyError(
                    f"In {statement.label}: {dates[0]!r} is not a valid value for a date. Write "
                    "it like 2030-01-01T00:00:00Z, with hours below 24 and minutes below 60."
                )


def _without_other_services(statement: Mapping[str, Any]) -> dict[str, Any]:
    """Remove the actions and resources that exist only on AWS, and thus match nothing."""
    s3_statement = dict(statement)

    def replace_element(name: str, texts: list[str]) -> None:
        if texts != parse_string_list(statement[name], name):
            s3_statement[name] = texts or _NOTHING

    for name in statement.keys() & ("Action", "NotAction"):
        actions = parse_string_list(statement[name], "Action")
        replace_element(
            name, [text for text in actions if not _is_other_service_action(text.lower())]
        )
    if s3_statement.get("Action") is _NOTHING:
        # Other services have their own condition keys and kinds of resources.
        s3_statement.pop("Condition", None)
        return s3_statement | dict.fromkeys(
            s3_statement.keys() & ("Resource", "NotResource"), _NOTHING
        )
    for name in statement.keys() & ("Resource", "NotResource"):
        arns = parse_string_list(statement[name], "Resource")
        replace_element(
            name, [_WIDE_ARN.sub(_ARN, arn) for arn in arns if not _FOREIGN_RESOURCE.match(arn)]
        )
    return s3_statement


def _is_other_service_action(text: str) -> bool:
    service, _, name = text.partition(":")
    return name in _AWS_ONLY if service == "s3" else bool(_FOREIGN_ACTION.fullmatch(text))


def _matches_any(pattern: str, names: Iterable[str]) -> bool:
    return any(matches_pattern(pattern, name) for name in names)


def parse_identity_statement(
    element: Mapping[str, Any],
    number: int,
    read_actions: Callable[[Any], Iterable[str]],
    *,
    with_variables: bool,
) -> Statement:
    """Parse a statement that has no principal, and may name any bucket."""
    with _locate_errors(element, number):
        if "Principal" in element or "NotPrincipal" in element:
            raise PolicyError("The policy of a key applies to that key. Remove the Principal.")
        return _parse_statement(
            {**element, "Principal": EVERYBODY}, number, None, read_actions, with_variables
        )


def _label_statement(element: Mapping[str, Any], number: int) -> str:
    return f"statement {number}" + (f" ({element['Sid']!r})" if element.get("Sid") else "")


@contextmanager
def _locate_errors(element: Mapping[str, Any], number: int) -> Iterator[None]:
    """Begin the message of a `PolicyError` with the statement that has caused it."""
    try:
        yield
    except PolicyError as error:
        raise PolicyError(f"In {_label_statement(element, number)}: {error}") from None


def _read_statements(text: str) -> tuple[list[dict[str, Any]], bool]:
    """Return a policy's statements, and whether its Version supports variables."""
    document = parse_document(text)
    _reject_unknown(document, ("Version", "Id", "Statement"))
    version = document.get("Version", _VERSIONS[1])
    if version not in _VERSIONS:
        raise PolicyError(f"The policy must have the Version {_VERSIONS[0]}.")
    if not document["Statement"]:
        raise PolicyError("The policy must have a Statement.")
    return document["Statement"], version == _VERSIONS[0]


def _parse_statement(
    element: Mapping[str, Any],
    number: int,
    bucket: str | None,
    read_actions: Callable[[Any], Iterable[str]],
    with_variables: bool,
) -> Statement:
    list_names = ("Principal", "Action", "Resource")
    _reject_unknown(
        element, ("Sid", "Effect", "Condition", *list_names, *(f"Not{name}" for name in list_names))
    )
    if "Effect" not in element:
        raise PolicyError("The Effect is missing. It must be Allow or Deny.")
    if element["Effect"] not in ("Allow", "Deny"):
        raise PolicyError(f"The Effect must be Allow or Deny, not {element['Effect']!r:.60}.")
    principals = _parse_element(element, "Principal", _parse_principals)
    session_arns = frozenset(filter(SESSION_ARN.fullmatch, principals.items))
    if session_arns and (element["Effect"] == "Allow" or principals.is_negated):
        raise PolicyError(
            f"{min(session_arns)!r} is no access key. Only the Principal of a Deny can be a role."
        )
    return Statement(
        "allow" if element["Effect"] == "Allow" else "deny",
        principals,
        _parse_element(element, "Action", read_actions),
        _parse_element(
            element, "Resource", lambda value: _parse_resources(value, bucket, with_variables)
        ),
        parse_conditions(element.get("Condition", {}), with_variables=with_variables),
        _label_statement(element, number),
        _has_wildcard_arn_principal(element),
        session_arns,
        is_of_key=bucket is None,
    )


def _parse_element(statement: Mapping[str, Any], name: str, read: Any) -> StatementElement:
    """Parse a statement element or its negation, such as `Action` or `NotAction`."""
    is_negated = f"Not{name}" in statement
    if is_negated == (name in statement):
        raise PolicyError(f"A statement must have either {name} or Not{name}.")
    value = statement[f"Not{name}" if is_negated else name]
    return StatementElement(() if value is _NOTHING else tuple(read(value)), is_negated)


def _has_wildcard_arn_principal(statement: Mapping[str, Any]) -> bool:
    """Return True if a valid statement admits all clients only by an ARN with a wildcard.

    A statement that shuts out every access key shuts out anonymous clients too. Otherwise any
    client could escape it by omitting its signature.
    """
    principal = statement.get("Principal" if statement["Effect"] == "Allow" else "NotPrincipal")
    if not isinstance(principal, dict):
        return False
    principal_types = principal.keys() & _KINDS_OF_KEYS
    texts = [
        text
        for principal_type in principal_types
        for text in parse_string_list(principal[principal_type], "Principal")
    ]
    return EVERYBODY not in texts and EVERYBODY in map(_parse_principal, texts)


def _parse_principals(value: Any) -> Iterable[str]:
    if value == EVERYBODY:
        return (EVERYBODY,)
    if not isinstance(value, dict) or not value:
        raise PolicyError('The Principal must be "*" or {"AWS": …}.')
    _reject_unknown(value, (*_KINDS_OF_KEYS, "Service", "Federated"))
    return [
        _parse_principal(item)
        if principal_type in _KINDS_OF_KEYS
        else _parse_foreign_principal(principal_type, item)
        for principal_type in value
        for item in parse_string_list(value[principal_type], "Principal")
    ]


def _parse_foreign_principal(principal_type: str, text: str) -> str:
    """Validate a Service or Federated principal, and return a placeholder for it."""
    if principal_type == "Service" and not text.endswith(".amazonaws.com"):
        raise PolicyError(f"The Principal {text!r} is not the name of a Service.")
    return NOBODY


def _parse_principal(text: str) -> str:
    """Return a principal's access key ID, which also serves as account, user and canonical ID."""
    if not text:
        raise PolicyError("The policy has an empty Principal.")
    if not text.startswith(_USER_ARN) or SESSION_ARN.fullmatch(text):
        return text
    account, _, user = text.removeprefix(_USER_ARN).partition(":")
    if user == "root":
        return account
    key_id = user.removeprefix("user/")
    if key_id == user or "/" in key_id or account not in ("", key_id):
        name = key_id.rpartition("/")[2] if key_id != user else ""
        raise PolicyError(
            f"The Principal {text!r} names no access key, because this store has no accounts, "
            f"groups or paths. Write {_USER_ARN}:user/{name or 'ID'}, with the ID of the key."
        )
    return key_id


def _parse_actions(value: Any, names: Iterable[str] = _KNOWN_ACTIONS) -> Iterable[str]:
    for text in parse_string_list(value, "Action"):
        prefix, _, name = text.lower().partition(":")
        if text == "*":
            name = "*"
        elif prefix != "s3" or not _matches_any(name, (*names, *_AWS_ONLY)):
            if advice := _MINIO_ONLY.get(text.lower()):
                raise PolicyError(f"The Action {text!r} exists only in MinIO. {advice}")
            raise PolicyError(f"The policy has an unknown Action: {text!r}.")
        yield name


def _parse_resources(value: Any, bucket: str | None, with_variables: bool) -> Iterable[str]:
    for text in parse_string_list(value, "Resource"):
        pattern = "*" if text == "*" else text.removeprefix(_ARN)
        name = pattern.partition("/")[0]
        is_arn = pattern != text or text == "*"
        if bucket is None:
            if not is_arn or not name:
                raise PolicyError(f"The Resource {text!r} must begin with {_ARN}BUCKET.")
        elif not is_arn or not matches_pattern(name, bucket):
            raise PolicyError(f"The Resource {text!r} is not in the bucket {bucket!r}.")
        yield read_text(pattern, with_variables=with_variables)


def _require_matching_resource(actions: StatementElement, resources: StatementElement) -> None:
    """Reject a statement whose action cannot apply to any of its resources."""
    if resources.is_negated:
        return
    has_objects = any("/" in item or item.endswith("*") for item in resources.items)
    has_bucket = any("/" not in item for item in resources.items)
    for pattern in actions.items:
        matching_actions = [
            action
            for lowercase, action in _KNOWN_ACTIONS.items()
            if matches_pattern(pattern, lowercase)
        ]
        targets_object = {
            action not in ACTIONS or ACTIONS[action].kind != "bucket" for action in matching_actions
        }
        is_supported = any(action in ACTIONS for action in matching_actions)
        if is_supported and not (
            (True in targets_object and has_objects) or (False in targets_object and has_bucket)
        ):
            raise PolicyError(
                f"The Action s3:{pattern} does not apply to any Resource of its statement."
            )


def _reject_unknown(element: Mapping[str, Any], known_names: Iterable[str]) -> None:
    """Reject unknown policy elements, because they could not be enforced."""
    unknown_names = sorted(element.keys() - set(known_names))
    if unknown_names:
        raise PolicyError(f"The policy has an element that is not supported: {unknown_names[0]}.")


def _reject_duplicate_keys(pairs: list[tuple[str, Any]]) -> dict[str, Any]:
    """Build a JSON object, rejecting duplicate keys instead of silently keeping the last."""
    json_object = dict(pairs)
    if len(json_object) < len(pairs):
        raise PolicyError("The policy has an element twice.")
    return json_object
