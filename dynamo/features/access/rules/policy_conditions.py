"""Conditions of bucket policies, such as "only from this network" or "only over TLS".

    "Condition": {"IpAddress": {"aws:SourceIp": "192.0.2.0/24"},
                  "StringLike": {"s3:prefix": ["2026/*", "2027/*"]}}

All conditions of a statement must hold. Of several values, one is enough. The sources are "IAM JSON
policy elements: Condition operators" and "Condition keys for Amazon S3" in the AWS documentation.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from datetime import UTC, datetime
from functools import lru_cache, partial
from ipaddress import IPv4Network, IPv6Network, ip_address, ip_network
from operator import eq, ge, gt, le, lt
from typing import Any, Literal

import attrs

from dynamo.errors import CallersFault
from dynamo.features.access.rules.patterns import (
    Values,
    fill,
    has_variables,
    matches_filled,
    matches_pattern,
    read_variables,
    without_variables,
)

Test = Callable[[str, str], bool]
"""Compares a value of the policy with a value of the request."""

KEYS_OF_CLIENTS = frozenset(
    ("aws:principalaccount", "aws:principalarn", "aws:userid", "aws:username")
)
"""The condition keys that tell which client sends a request."""

KEYS = frozenset(
    (
        *KEYS_OF_CLIENTS,
        *("aws:currenttime", "aws:epochtime", "aws:referer", "aws:securetransport"),
        *("aws:sourceip", "aws:useragent", "aws:principaltype", "aws:resourceaccount"),
        *("aws:principalisawsservice", "aws:viaawsservice"),
        *("s3:authtype", "s3:signatureversion", "s3:signatureage", "s3:x-amz-content-sha256"),
        *("s3:prefix", "s3:delimiter", "s3:max-keys", "s3:versionid", "s3:resourceaccount"),
        *("s3:x-amz-acl", "s3:x-amz-grant-full-control", "s3:x-amz-grant-read"),
        *("s3:x-amz-grant-read-acp", "s3:x-amz-grant-write", "s3:x-amz-grant-write-acp"),
        *("s3:x-amz-copy-source", "s3:x-amz-metadata-directive", "s3:x-amz-storage-class"),
        *("s3:x-amz-server-side-encryption", "s3:if-match", "s3:if-none-match"),
        "s3:x-amz-server-side-encryption-aws-kms-key-id",
        "s3:x-amz-server-side-encryption-customer-algorithm",
        *("s3:x-amz-website-redirect-location", "s3:x-amz-object-ownership"),
        *("s3:object-lock-mode", "s3:object-lock-retain-until-date", "s3:object-lock-legal-hold"),
        *("s3:object-lock-remaining-retention-days", "s3:objectcreationoperation"),
        "s3:requestobjecttagkeys",
    )
)
"""The condition keys that this store can tell of a request, in small letters."""

KEYS_OF_NETWORKS = frozenset(
    (
        *("aws:sourcevpc", "aws:sourcevpce", "aws:sourcearn", "aws:sourceaccount"),
        *("aws:sourceowner", "aws:sourceorgid", "aws:principalorgid"),
        *("s3:dataaccesspointarn", "s3:dataaccesspointaccount"),
    )
)
"""Condition keys that name networks, organizations and services of AWS. A condition with one of
them leaves only clients that the policy names."""

ABSENT_KEYS = KEYS_OF_NETWORKS | {
    *("aws:multifactorauthpresent", "aws:multifactorauthage", "aws:tokenissuetime"),
    *("aws:principalservicename", "aws:calledvia", "aws:federatedprovider", "aws:sourceidentity"),
}
"""Condition keys for which no request to this store has a value. Many requests to AWS have none
either."""

KEYS_OF_TAGS = ("s3:existingobjecttag/", "s3:requestobjecttag/")
"""Beginnings of condition keys that end in the name of a tag. The name is case-sensitive."""

_TAGS_OF_CLIENTS = "aws:principaltag/"
"""Beginning of condition keys for tags of clients, which have none here."""

WIDE_BITS = {4: 8, 6: 32}
"""A network with a shorter prefix than this is so large that it counts as public, as on AWS."""


class PolicyError(CallersFault):
    """A policy that is not valid, or has an element that is not supported."""

    code = "bad_policy"


@attrs.frozen
class Condition:
    """A condition of a statement."""

    key: str
    wanted: tuple[str, ...]
    """Values of the policy, of which one must fit."""

    test: Test
    is_negated: bool = False
    """True if none of the values may fit, as for `StringNotEquals`."""

    holds_without: bool = False
    """True if the condition holds for a request that has no such value."""

    of_many: Literal["any", "all"] = "any"
    """If the request has several values, tells if any or all of them must fit."""

    def holds(self, values: Values) -> bool:
        """Return True if a request with these values meets the condition."""
        found = list(values(self.key))
        if not found:
            return self.holds_without
        fit = (
            any(self._fits(wanted, value, values) for wanted in self.wanted) != self.is_negated
            for value in found
        )
        return all(fit) if self.of_many == "all" else any(fit)

    def _fits(self, wanted: str, value: str, values: Values) -> bool:
        """Return True if a value of the request fits one of the policy, which may have variables.

        Nothing fits a variable without a value.
        """
        if not has_variables(wanted):
            return self.test(wanted, value)
        if self.test is matches_pattern:
            return matches_filled(wanted, value, values)
        text = fill(wanted, values)
        return text is not None and self.test(text, value)

    @property
    def names_clients(self) -> bool:
        """Return True if the condition leaves only clients that the policy names."""
        if self.is_negated or self.holds_without:
            return False
        if self.test is _is_in_network:
            return not any(_is_wide(_network(wanted)) for wanted in self.wanted)
        if self.key not in KEYS_OF_CLIENTS | KEYS_OF_NETWORKS:
            return False
        signs = "$" if self.test is eq else "$*?"
        return not any(sign in wanted for wanted in self.wanted for sign in signs)


def parse_conditions(found: Any, *, with_variables: bool = True) -> tuple[Condition, ...]:
    """Return the conditions of a statement. Raise `PolicyError` if one is not supported.

    `with_variables` is as for `read_text`.
    """
    if not isinstance(found, dict):
        raise PolicyError("The Condition must be a JSON object.")
    conditions = []
    for operator, pairs in found.items():
        if not isinstance(pairs, dict) or not pairs:
            raise PolicyError(f"The condition {operator} must be a JSON object.")
        for key, value in pairs.items():
            wanted = read_texts(_as_texts(value), f"value of {key}")
            texts = tuple(read_text(text, with_variables=with_variables) for text in wanted)
            conditions.append(_condition(operator, read_key(key), texts))
    return tuple(conditions)


def _condition(operator: str, key: str, wanted: tuple[str, ...]) -> Condition:
    prefix, colon, rest = operator.rpartition(":")
    if colon and prefix not in ("ForAnyValue", "ForAllValues"):
        raise PolicyError(f"The condition operator {operator} is not supported.")
    base = rest.removesuffix("IfExists")
    if base == "Null" and rest == base and not colon:
        return _presence(key, wanted)
    is_negated = "Not" in base
    known = OPERATORS.get(base.replace("Not", "", 1))
    if known is None or (is_negated and base not in NEGATED):
        raise PolicyError(f"The condition operator {operator} is not supported.")
    test, check = known
    if test is _matches_arn and any(map(has_variables, wanted)):
        raise PolicyError(f"Variables are not supported for {operator}.")
    for text in wanted:
        if not check(text):
            raise PolicyError(f"{text!r} is not a valid value for {operator}.")
    for_all = prefix == "ForAllValues"
    if_missing = for_all or rest != base or (is_negated and prefix != "ForAnyValue")
    return Condition(key, wanted, test, is_negated, if_missing, "all" if for_all else "any")


def _presence(key: str, wanted: tuple[str, ...]) -> Condition:
    """Return the condition that a request has a value, or that it has none."""
    if len(wanted) != 1 or wanted[0].lower() not in ("true", "false"):
        raise PolicyError("The condition Null needs the value true or false.")
    must_lack = wanted[0].lower() == "true"
    return Condition(key, ("",), lambda _, value: not must_lack, holds_without=must_lack)


def read_key(text: str) -> str:
    """Return a condition key in the form in which it is looked up."""
    low = text.lower()
    for beginning in KEYS_OF_TAGS:
        if low.startswith(beginning) and len(low) > len(beginning):
            return beginning + text[len(beginning) :]
    if low.startswith(_TAGS_OF_CLIENTS):
        return low
    if low not in KEYS and low not in ABSENT_KEYS:
        raise PolicyError(f"The condition key {text!r} is not supported.")
    return low


def _as_texts(value: Any) -> Any:
    """Return a value of JSON, or a list of them, with numbers and truth values as texts."""
    return [_as_text(item) for item in value] if isinstance(value, list) else _as_text(value)


def _as_text(value: Any) -> Any:
    if isinstance(value, bool):
        return "true" if value else "false"
    return str(value) if isinstance(value, int | float) else value


def read_texts(value: Any, name: str) -> list[str]:
    """Return the texts of an element that has one text, or a list of them."""
    items = value if isinstance(value, list) else [value]
    if not items or not all(isinstance(item, str) for item in items):
        raise PolicyError(f"The {name} must be a string or a list of strings.")
    return items


def read_text(text: str, *, with_variables: bool) -> str:
    """Return a text of a policy in the form in which it is compared with requests.

    In a policy of the first version (`with_variables` is False), variables mean only themselves.
    Raise `PolicyError` if a variable is not supported.
    """
    if not has_variables(text):
        return text
    if not with_variables:
        return without_variables(text)
    try:
        return read_variables(text, read_key)
    except ValueError:
        raise PolicyError(f"The policy has a variable that is not complete: {text!r}.") from None


def _equals_in_any_case(wanted: str, value: str) -> bool:
    return wanted.casefold() == value.casefold()


def _matches_arn(wanted: str, value: str) -> bool:
    """Return True if each part of an ARN fits the same part of a pattern. Colons end the parts."""
    patterns, parts = wanted.split(":", 5), value.split(":", 5)
    return len(patterns) == len(parts) and all(map(matches_pattern, patterns, parts))


def _is_in_network(wanted: str, value: str) -> bool:
    try:
        address = ip_address(value)
    except ValueError:
        return False
    mapped = getattr(address, "ipv4_mapped", None)
    return (mapped or address) in _network(wanted)


@lru_cache(maxsize=1000)
def _network(text: str) -> IPv4Network | IPv6Network:
    return ip_network(text, strict=False)


def _is_wide(network: IPv4Network | IPv6Network) -> bool:
    return network.prefixlen < WIDE_BITS[network.version] and not network.is_private


def read_seconds(text: str) -> float:
    """Return a time in seconds since the epoch. Raise `ValueError` if it is none."""
    if text.replace(".", "", 1).isdigit():
        return float(text)
    moment = datetime.fromisoformat(text)
    return (moment if moment.tzinfo else moment.replace(tzinfo=UTC)).timestamp()


def _comparing(read: Callable[[str], float], compare: Callable[[float, float], bool]) -> Test:
    """Return a test that compares two values as numbers."""

    def test(wanted: str, value: str) -> bool:
        return _is_valid(read, value) and compare(read(value), read(wanted))

    return test


def _is_valid(read: Callable[[str], object], text: str) -> bool:
    try:
        read(text)
    except (ValueError, OverflowError):
        return False
    return True


def _is_any(text: str) -> bool:
    return True


COMPARISONS: Mapping[str, Callable[[float, float], bool]] = {
    "Equals": eq,
    "LessThan": lt,
    "LessThanEquals": le,
    "GreaterThan": gt,
    "GreaterThanEquals": ge,
}

OPERATORS: dict[str, tuple[Test, Callable[[str], bool]]] = {
    "StringEquals": (eq, _is_any),
    "StringEqualsIgnoreCase": (_equals_in_any_case, _is_any),
    "StringLike": (matches_pattern, _is_any),
    **dict.fromkeys(("ArnEquals", "ArnLike"), (_matches_arn, _is_any)),
    "Bool": (_equals_in_any_case, lambda text: text.lower() in ("true", "false")),
    "IpAddress": (_is_in_network, partial(_is_valid, _network)),
    **{
        kind + name: (_comparing(read, compare), partial(_is_valid, read))
        for kind, read in (("Numeric", float), ("Date", read_seconds))
        for name, compare in COMPARISONS.items()
    },
}
"""For each operator its test, and a check of the values in the policy."""

NEGATED = frozenset(
    (
        *("StringNotEquals", "StringNotEqualsIgnoreCase", "StringNotLike"),
        *("ArnNotEquals", "ArnNotLike"),
        *("NumericNotEquals", "DateNotEquals", "NotIpAddress"),
    )
)
