"""Parses and evaluates bucket policies and identity policies.

An explicit Deny overrides any Allow. The parser rejects every element that it cannot evaluate, so
no part of a stored policy is ignored. See "IAM JSON policy elements reference" in the AWS
documentation. No maintained library evaluates such policies outside AWS.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Mapping
from functools import partial
from typing import Any, Literal

import attrs

from dynamo.features.access.rules.patterns import (
    Values,
    fill,
    has_variables,
    matches_filled,
    matches_pattern,
)
from dynamo.features.access.rules.policy_conditions import (
    KEYS_OF_TAGS,
    Condition,
    PolicyError,
    parse_conditions,
    read_text,
    read_texts,
)
from dynamo.features.access.rules.s3_actions import ACCOUNT_ACTIONS, ACTIONS, NOT_OFFERED
from dynamo.text.decoding import parse_json

POLICY_BYTES_MAX = 20 * 1024

VARIABLES_MAX = 10
"""Maximum strings with variables per policy. Each can cost milliseconds per request."""

STARS_MAX = 2000
"""Maximum `*` wildcards per policy, to bound compile time.

A policy of the maximum size can still use two wildcards in each resource.
"""

EVERYBODY = "*"
"""The principal that matches all clients, including anonymous ones."""

_NOBODY = ""
"""Placeholder for AWS service and federated principals, which match no client."""

_ARN = "arn:aws:s3:::"
_USER_ARN = "arn:aws:iam::"
_VERSIONS = ("2012-10-17", "2008-10-17")
_KNOWN_ACTIONS = {name.lower(): name for name in (*ACTIONS, *NOT_OFFERED)}
_IDENTITY_ACTIONS = (*_KNOWN_ACTIONS, *map(str.lower, ACCOUNT_ACTIONS))

Verdict = Literal["allow", "deny", "silent"]

Scope = Literal["one", "all", "some"]
"""Whether a check covers one resource, or all or some resources under a prefix."""


@attrs.frozen
class PolicyRequest:
    """The request context against which a policy is evaluated."""

    key_id: str | None
    """The client's access key ID, or None if anonymous."""

    action: str
    """The action, a name in `dynamo.features.access.rules.s3_actions`."""

    resource: str
    """`BUCKET` or `BUCKET/KEY`."""

    values: Values
    """Resolves condition keys."""

    scope: Scope = "one"

    operation: str = ""
    """The S3 operation's primary action, which may differ from the action being checked."""

    alias: str = ""
    """An alternative resource name, compared with policy resources without wildcard expansion."""


@attrs.frozen
class Choice:
    """A statement's list of principals, actions or resources, negated for `NotAction` etc."""

    items: tuple[str, ...]
    is_negated: bool = False

    def has(self, found: bool) -> bool:
        """Apply the element's negation, if any, to the result of matching its items."""
        return found != self.is_negated


@attrs.frozen
class Statement:
    effect: Literal["allow", "deny"]

    principals: Choice
    """Ids of access keys, or `EVERYBODY`."""

    actions: Choice
    """Lowercase action patterns, without the `s3:` prefix."""

    resources: Choice
    """Patterns of resources, without the prefix `arn:aws:s3:::`."""

    conditions: tuple[Condition, ...]

    label: str
    """Names the statement in messages, by its position and its Sid."""

    def applies(self, question: PolicyRequest) -> bool:
        """Return True if the principal, action, resource and conditions all match."""
        who, name = self.principals.items, question.action.lower()
        if not (
            self.principals.has(EVERYBODY in who or question.key_id in who)
            and self.actions.has(any(matches_pattern(p, name) for p in self.actions.items))
        ):
            return False
        if question.scope != "one":
            return self._applies_to_prefix(question)
        is_covered = self.resources.has(any(_covers(p, question) for p in self.resources.items))
        return is_covered and all(each.holds(question.values) for each in self.conditions)

    def _applies_to_prefix(self, question: PolicyRequest) -> bool:
        """Match the statement against a prefix instead of a single resource.

        For scope "all", an Allow must cover the prefix and a Deny need only overlap it. For "some"
        it is the reverse.
        """
        must_cover = (self.effect == "allow") == (question.scope == "all")
        test = _covers_prefix if must_cover != self.resources.is_negated else _may_overlap
        return self.resources.has(any(test(p, question) for p in self.resources.items)) and all(
            not must_cover if each.key.startswith(KEYS_OF_TAGS) else each.holds(question.values)
            for each in self.conditions
        )

    @property
    def denies_everything(self) -> bool:
        """True for an unconditional Deny of all actions on all resources."""
        if self.effect != "deny" or self.conditions:
            return False
        return all("*" in c.items and not c.is_negated for c in (self.actions, self.resources))

    def texts(self) -> Iterable[str]:
        """Yield the resources and condition values, which may contain policy variables."""
        yield from self.resources.items
        for condition in self.conditions:
            yield from condition.wanted

    @property
    def is_public(self) -> bool:
        """True if the statement is public, per "The meaning of public" in the AWS documentation."""
        if self.effect == "deny":
            return False
        is_for_all = EVERYBODY in self.principals.items or self.principals.is_negated
        return is_for_all and not any(condition.names_clients for condition in self.conditions)


@attrs.frozen
class Policy:
    statements: tuple[Statement, ...]

    def verdict(self, question: PolicyRequest) -> Verdict:
        found = self.find(question)
        return "silent" if found is None else found.effect

    def find(self, question: PolicyRequest) -> Statement | None:
        """Return the deciding statement: the first Deny that applies, or else the first Allow."""
        found = None
        for statement in self.statements:
            if statement.applies(question):
                if statement.effect == "deny":
                    return statement
                found = found or statement
        return found

    def naming(self, key_id: str | None) -> Policy:
        """Return the statements that name this access key as a principal."""
        return Policy(tuple(each for each in self.statements if key_id in each.principals.items))

    @property
    def is_public(self) -> bool:
        return any(statement.is_public for statement in self.statements)

    @property
    def key_ids(self) -> frozenset[str]:
        named = (item for each in self.statements for item in each.principals.items)
        return frozenset(named) - {EVERYBODY, _NOBODY}


def _covers(pattern: str, question: PolicyRequest) -> bool:
    """Return True if a resource pattern matches the requested resource."""
    if question.alias and question.alias == fill(pattern, question.values):
        return True
    if has_variables(pattern):
        return matches_filled(pattern, question.resource, question.values)
    return matches_pattern(pattern, question.resource)


def _covers_prefix(pattern: str, question: PolicyRequest) -> bool:
    return pattern.endswith("*") and _covers(pattern, question)


def _may_overlap(pattern: str, question: PolicyRequest) -> bool:
    """Return False only if the pattern cannot match any resource under the requested prefix."""
    filled, prefix = fill(pattern, question.values), question.resource
    if filled is None:
        return True
    head = re.split("[*?]", filled, maxsplit=1)[0]
    return head.startswith(prefix) or (head != filled and prefix.startswith(head))


def parse_document(text: str) -> dict[str, Any]:
    """Return a policy as a JSON object whose `Statement` is a list of objects."""
    if text.count("*") > STARS_MAX:
        raise PolicyError(f"A policy can have at most {STARS_MAX} * wildcards.")
    try:
        document = parse_json(text, _without_repeats)
    except ValueError as error:
        raise PolicyError(f"The policy is not valid JSON. It {error}.") from None
    if not isinstance(document, dict):
        raise PolicyError("The policy must be a JSON object.")
    statements = document.get("Statement") or []
    if not isinstance(statements, list):
        statements = [statements]
    if not all(isinstance(each, dict) for each in statements):
        raise PolicyError("Each Statement must be a JSON object.")
    return {**document, "Statement": statements}


def parse_policy(text: str, bucket: str) -> Policy:
    """Parse a bucket policy. Raise `PolicyError` if it is invalid or not fully supported."""
    statements, with_variables = _read_statements(text)
    found = []
    for number, each in enumerate(statements, 1):
        found.append(parsed := _statement(each, number, bucket, _actions, with_variables))
        if not parsed.actions.is_negated:
            _require_resource(parsed.actions, parsed.resources)
    if sum(has_variables(text) for each in found for text in each.texts()) > VARIABLES_MAX:
        raise PolicyError(f"Variables can appear in at most {VARIABLES_MAX} strings of a policy.")
    return Policy(tuple(found))


def parse_identity_policy(text: str) -> Policy:
    """Parse the policy of an access key. Raise `PolicyError` as `parse_policy` does."""
    statements, with_variables = _read_statements(text)
    actions = partial(_actions, names=_IDENTITY_ACTIONS)
    return Policy(
        tuple(
            parse_identity_statement(each, number, actions, with_variables=with_variables)
            for number, each in enumerate(statements, 1)
        )
    )


def parse_identity_statement(
    found: Mapping[str, Any],
    number: int,
    read_actions: Callable[[Any], Iterable[str]],
    *,
    with_variables: bool,
) -> Statement:
    """Parse a statement that has no principal, and may name any bucket."""
    if "Principal" in found or "NotPrincipal" in found:
        raise PolicyError("The policy of a key applies to that key. Remove the Principal.")
    return _statement({**found, "Principal": EVERYBODY}, number, None, read_actions, with_variables)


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


def _statement(
    found: Mapping[str, Any],
    number: int,
    bucket: str | None,
    read_actions: Callable[[Any], Iterable[str]],
    with_variables: bool,
) -> Statement:
    lists = ("Principal", "Action", "Resource")
    _reject_unknown(
        found, ("Sid", "Effect", "Condition", *lists, *(f"Not{name}" for name in lists))
    )
    if found.get("Effect") not in ("Allow", "Deny"):
        raise PolicyError("The Effect of a statement must be Allow or Deny.")
    return Statement(
        "allow" if found["Effect"] == "Allow" else "deny",
        _choice(found, "Principal", _principals),
        _choice(found, "Action", read_actions),
        _choice(found, "Resource", lambda value: _resources(value, bucket, with_variables)),
        parse_conditions(found.get("Condition", {}), with_variables=with_variables),
        f"statement {number}" + (f" ({found['Sid']!r})" if found.get("Sid") else ""),
    )


def _choice(statement: Mapping[str, Any], name: str, read: Any) -> Choice:
    """Parse a statement element or its negation, such as `Action` or `NotAction`."""
    is_negated = f"Not{name}" in statement
    if is_negated == (name in statement):
        raise PolicyError(f"A statement must have either {name} or Not{name}.")
    return Choice(tuple(read(statement[f"Not{name}" if is_negated else name])), is_negated)


def _principals(value: Any) -> Iterable[str]:
    if value == EVERYBODY:
        return (EVERYBODY,)
    if not isinstance(value, dict) or not value:
        raise PolicyError('The Principal must be "*" or {"AWS": …}.')
    _reject_unknown(value, ("AWS", "CanonicalUser", "Service", "Federated"))
    return [
        _principal(item) if kind in ("AWS", "CanonicalUser") else _outsider(kind, item)
        for kind in value
        for item in read_texts(value[kind], "Principal")
    ]


def _outsider(kind: str, text: str) -> str:
    """Validate a Service or Federated principal, and return a placeholder for it."""
    if kind == "Service" and not text.endswith(".amazonaws.com"):
        raise PolicyError(f"The Principal {text!r} is not the name of a Service.")
    return _NOBODY


def _principal(text: str) -> str:
    """Return a principal's access key ID, which also serves as account, user and canonical ID."""
    if not text:
        raise PolicyError("The policy has an empty Principal.")
    if not text.startswith(_USER_ARN):
        return text
    account, _, user = text.removeprefix(_USER_ARN).partition(":")
    if user == "root":
        return account
    key_id = user.removeprefix("user/")
    if key_id == user or "/" in key_id or account not in ("", key_id):
        raise PolicyError(f"The Principal {text!r} names no access key of this store.")
    return key_id


def _actions(value: Any, names: Iterable[str] = _KNOWN_ACTIONS) -> Iterable[str]:
    for text in read_texts(value, "Action"):
        prefix, _, name = text.lower().partition(":")
        if text == "*":
            name = "*"
        elif prefix != "s3" or not any(matches_pattern(name, known) for known in names):
            raise PolicyError(f"The policy has an unknown Action: {text!r}.")
        yield name


def _resources(value: Any, bucket: str | None, with_variables: bool) -> Iterable[str]:
    for text in read_texts(value, "Resource"):
        pattern = "*" if text == "*" else text.removeprefix(_ARN)
        name = pattern.partition("/")[0]
        is_arn = pattern != text or text == "*"
        if bucket is None:
            if not is_arn or not name:
                raise PolicyError(f"The Resource {text!r} must begin with {_ARN}BUCKET.")
        elif not is_arn or not matches_pattern(name, bucket):
            raise PolicyError(f"The Resource {text!r} is not in the bucket {bucket!r}.")
        yield read_text(pattern, with_variables=with_variables)


def _require_resource(actions: Choice, resources: Choice) -> None:
    """Reject a statement whose action cannot apply to any of its resources."""
    if resources.is_negated:
        return
    has_objects = any("/" in item or item.endswith("*") for item in resources.items)
    has_bucket = any("/" not in item for item in resources.items)
    for pattern in actions.items:
        named = [known for low, known in _KNOWN_ACTIONS.items() if matches_pattern(pattern, low)]
        kinds = {known not in ACTIONS or ACTIONS[known].kind != "bucket" for known in named}
        is_offered = any(known in ACTIONS for known in named)
        if is_offered and not ((True in kinds and has_objects) or (False in kinds and has_bucket)):
            raise PolicyError(
                f"The Action s3:{pattern} does not apply to any Resource of its statement."
            )


def _reject_unknown(found: Mapping[str, Any], known: Iterable[str]) -> None:
    """Reject unknown policy elements, because they could not be enforced."""
    others = sorted(found.keys() - set(known))
    if others:
        raise PolicyError(f"The policy has an element that is not supported: {others[0]}.")


def _without_repeats(pairs: list[tuple[str, Any]]) -> dict[str, Any]:
    """Build a JSON object, rejecting duplicate keys instead of silently keeping the last."""
    found = dict(pairs)
    if len(found) < len(pairs):
        raise PolicyError("The policy has an element twice.")
    return found
