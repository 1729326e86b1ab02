"""Parses and evaluates the Condition element of a policy statement.

All conditions must hold; within one, any value may match. See "IAM JSON policy elements: Condition
operators" and "Condition keys for Amazon S3" in the AWS documentation.
"""

from collections.abc import Callable, Iterable, Mapping
from datetime import UTC
from functools import lru_cache, partial
from ipaddress import IPv4Network, IPv6Network, ip_address, ip_network
from operator import eq, ge, gt, le, lt
from typing import Any, Literal

import attrs

from dynamo.errors import CallersFault
from dynamo.features.access.rules.condition_keys import (
    ABSENT_KEYS,
    ANONYMOUS,
    KEYS,
    KEYS_OF_ANONYMOUS,
    KEYS_OF_CLIENTS,
    KEYS_OF_NETWORKS,
    list_equivalent_values,
)
from dynamo.features.access.rules.patterns import (
    Values,
    escape_variables,
    fill_variables,
    has_variables,
    list_variables,
    matches_pattern,
    matches_with_variables,
    normalize_variables,
)
from dynamo.features.access.rules.people import (
    Person,
    digest_value,
    is_claim_key,
    qualifier_of,
    to_qualifier,
)
from dynamo.features.old_formats.policy_dates import can_last_release_read, parse_stored_date

ValueMatcher = Callable[[str, str], bool]
"""Compares a value of the policy with a value of the request."""

WIDE_BITS = {4: 8, 6: 32}
"""Minimum CIDR prefix length, by IP version, for a source network to be non-public, as on AWS."""


class PolicyError(CallersFault):
    """A policy that is not valid, or has an element that is not supported."""

    code = "bad_policy"


@attrs.frozen
class Condition:
    key: str
    policy_values: tuple[str, ...]
    """The values listed in the policy. Any one may match."""

    test: ValueMatcher
    is_negated: bool = False
    """True for negated operators, such as `StringNotEquals`."""

    holds_if_absent: bool = False
    """The result if the request has no value for the condition key."""

    quantifier: Literal["any", "all"] = "any"
    """ForAnyValue or ForAllValues, for multivalued condition keys."""

    def holds(self, values: Values) -> bool:
        request_values = list(values(self.key))
        if not request_values:
            return self.holds_if_absent
        matches = (self._is_listed(value, values) != self.is_negated for value in request_values)
        return all(matches) if self.quantifier == "all" else any(matches)

    @property
    def compares_whole_values(self) -> bool:
        """True if the digests of a request's values are enough to decide the condition."""
        if any(map(has_variables, self.policy_values)):
            return False
        if self.test is matches_pattern:
            return all(text == "*" or not {"*", "?"} & set(text) for text in self.policy_values)
        return self.test in (eq, _match_always, _match_never)

    def holds_for_digests(self, person: Person) -> bool:
        """Test a claim of which only digests are known. This needs `compares_whole_values`."""
        policy_digests = tuple(
            text
            if text == "*" and self.test is matches_pattern
            else digest_value(person.salt, text).hex()
            for text in self.policy_values
        )
        return attrs.evolve(self, policy_values=policy_digests).holds(person.find_digests)

    def decide_by_subset(self, known_values: tuple[str, ...]) -> bool | None:
        """Test some of the key's values. Return None if further ones could change the result."""
        if not known_values or any(map(has_variables, self.policy_values)):
            return None
        result = self.holds(lambda _: known_values)
        is_final = result == (self.quantifier == "any") or self.test is _match_never
        return result if is_final else None

    def selects_any(self, names: Iterable[str], values: Values) -> bool:
        """Return True if the condition selects one of these names, as opposed to exempting it."""
        return not self.is_negated and any(self._is_listed(name, values) for name in names)

    def list_keys(self) -> list[str]:
        """Return the condition keys on which the result depends."""
        return [self.key, *(key for text in self.policy_values for key in list_variables(text))]

    def _is_listed(self, value: str, values: Values) -> bool:
        for policy_value in self.policy_values:
            for spelling in list_equivalent_values(self.key, value, policy_value):
                if self._matches_value(policy_value, spelling, values):
                    return True
        return False

    def _matches_value(self, policy_value: str, value: str, values: Values) -> bool:
        """Compare a request value with a policy value. An unresolved variable never matches."""
        if not has_variables(policy_value):
            return self.test(policy_value, value)
        if self.test is matches_pattern:
            return matches_with_variables(policy_value, value, values)
        text = fill_variables(policy_value, values)
        return text is not None and self.test(text, value)

    @property
    def restricts_clients(self) -> bool:
        """True if the condition restricts access to fixed principals or networks."""
        if self.is_negated or self.holds_if_absent:
            return False
        if self.test is _is_in_network:
            return not any(_is_wide_network(_parse_network(cidr)) for cidr in self.policy_values)
        if self.key not in KEYS_OF_CLIENTS | KEYS_OF_NETWORKS:
            return False
        if self.key in KEYS_OF_ANONYMOUS and self._is_listed(ANONYMOUS, lambda _: ()):
            return False
        special_chars = "$" if self.test is eq else "$*?"
        return not any(char in text for text in self.policy_values for char in special_chars)


def parse_conditions(element: Any, *, with_variables: bool = True) -> tuple[Condition, ...]:
    """Parse a Condition element. Raise `PolicyError` if any part is unsupported."""
    if not isinstance(element, dict):
        raise PolicyError("The Condition must be a JSON object.")
    conditions = []
    for operator, pairs in element.items():
        if not isinstance(pairs, dict) or not pairs:
            raise PolicyError(f"The condition {operator} must be a JSON object.")
        for key, value in pairs.items():
            policy_values = parse_string_list(_as_texts(value), f"value of {key}")
            texts = tuple(read_text(text, with_variables=with_variables) for text in policy_values)
            conditions.append(_build_condition(operator, read_condition_key(key), texts))
    return tuple(conditions)


def _build_condition(operator: str, key: str, policy_values: tuple[str, ...]) -> Condition:
    prefix, colon, name = operator.rpartition(":")
    if colon and prefix not in ("ForAnyValue", "ForAllValues"):
        raise PolicyError(f"The condition operator {operator} is not supported.")
    base_name = name.removesuffix("IfExists")
    if base_name == "Null" and name == base_name and not colon:
        return _build_null_condition(key, policy_values)
    is_negated = "Not" in base_name
    definition = OPERATORS.get(base_name.replace("Not", "", 1))
    if definition is None or (is_negated and base_name not in NEGATED_OPERATORS):
        raise PolicyError(f"The condition operator {operator} is not supported.")
    test, is_valid = definition
    if test is _matches_arn and any(map(has_variables, policy_values)):
        raise PolicyError(f"Variables are not supported for {operator}.")
    for text in policy_values:
        if not is_valid(text):
            raise PolicyError(f"{text!r} is not a valid value for {operator}.")
    is_for_all_values = prefix == "ForAllValues"
    holds_if_absent = (
        is_for_all_values or name != base_name or (is_negated and prefix != "ForAnyValue")
    )
    # "Not in this group" must fail for its members, whatever other groups they have.
    tests_all = is_for_all_values or (is_negated and not colon and is_claim_key(key))
    return Condition(
        key, policy_values, test, is_negated, holds_if_absent, "all" if tests_all else "any"
    )


def _build_null_condition(key: str, policy_values: tuple[str, ...]) -> Condition:
    """Build a `Null` condition, which tests whether a condition key is absent."""
    if len(policy_values) != 1 or policy_values[0].lower() not in ("true", "false"):
        raise PolicyError("The condition Null needs the value true or false.")
    must_be_absent = policy_values[0].lower() == "true"
    test = _match_never if must_be_absent else _match_always
    return Condition(key, ("",), test, holds_if_absent=must_be_absent)


def _match_always(policy_value: str, value: str) -> bool:
    return True


def _match_never(policy_value: str, value: str) -> bool:
    return False


def read_condition_key(text: str) -> str:
    """Normalize a condition key. Raise `PolicyError` if it is unsupported."""
    head, slash, tag = text.partition("/")
    name = head.lower() + slash
    if name in ABSENT_KEYS or (name in KEYS and (tag or not slash)):
        return name + tag  # The names of tags are case-sensitive.
    if is_claim_key(key := text.lower()):
        return f"{to_qualifier(qualifier_of(key))}:{key.rpartition(':')[2]}"
    raise PolicyError(f"The condition key {text!r} is not supported.")


def _as_texts(value: Any) -> Any:
    """Convert JSON numbers and booleans to strings, also inside a list."""
    return [_as_text(item) for item in value] if isinstance(value, list) else _as_text(value)


def _as_text(value: Any) -> Any:
    if isinstance(value, bool):
        return "true" if value else "false"
    return str(value) if isinstance(value, int | float) else value


def parse_string_list(value: Any, name: str) -> list[str]:
    """Parse a policy element that is a string or a list of strings."""
    items = value if isinstance(value, list) else [value]
    if not items or not all(isinstance(item, str) for item in items):
        raise PolicyError(f"The {name} must be a string or a list of strings.")
    return items


def read_text(text: str, *, with_variables: bool) -> str:
    """Normalize the variables in a policy string, or escape them unless `with_variables`.

    Raise `PolicyError` for an unsupported variable.
    """
    if not has_variables(text):
        return text
    if not with_variables:
        return escape_variables(text)
    try:
        return normalize_variables(text, read_condition_key)
    except ValueError:
        raise PolicyError(f"The policy has a variable that is not complete: {text!r}.") from None


def _equals_ignoring_case(policy_value: str, value: str) -> bool:
    return policy_value.casefold() == value.casefold()


def _matches_arn(pattern: str, value: str) -> bool:
    """Match an ARN against a pattern, one colon-separated component at a time."""
    patterns = pattern.split(":", 5)
    parts = value.split(":", 5)
    return len(patterns) == len(parts) and all(map(matches_pattern, patterns, parts, strict=True))


def _is_in_network(cidr: str, value: str) -> bool:
    try:
        address = ip_address(value)
    except ValueError:
        return False
    ipv4_address = getattr(address, "ipv4_mapped", None)
    return (ipv4_address or address) in _parse_network(cidr)


@lru_cache(maxsize=1000)
def _parse_network(text: str) -> IPv4Network | IPv6Network:
    return ip_network(text, strict=False)


def _is_wide_network(network: IPv4Network | IPv6Network) -> bool:
    return network.prefixlen < WIDE_BITS[network.version] and not network.is_private


def parse_timestamp(text: str) -> float:
    """Parse an ISO 8601 or Unix timestamp into epoch seconds, or raise `ValueError`."""
    if _is_epoch_time(text):
        return float(text)
    moment = parse_stored_date(text)
    return (moment if moment.tzinfo else moment.replace(tzinfo=UTC)).timestamp()


def _is_epoch_time(text: str) -> bool:
    return text.replace(".", "", 1).isdigit()


def list_outdated_dates(condition: Condition) -> list[str]:
    """Return the dates of a condition that only a stored policy may have."""
    texts = condition.policy_values if condition.test in _DATE_TESTS else ()
    return [text for text in texts if not (_is_epoch_time(text) or can_last_release_read(text))]


def _make_comparison(
    read: Callable[[str], float], compare: Callable[[float, float], bool]
) -> ValueMatcher:
    """Return a test that compares two values as numbers."""

    def test(policy_value: str, value: str) -> bool:
        return _is_valid(read, value) and compare(read(value), read(policy_value))

    return test


def _is_valid(read: Callable[[str], object], text: str) -> bool:
    try:
        read(text)
    except ValueError, OverflowError:
        return False
    return True


def _is_always_valid(text: str) -> bool:
    return True


COMPARISONS: Mapping[str, Callable[[float, float], bool]] = {
    "Equals": eq,
    "LessThan": lt,
    "LessThanEquals": le,
    "GreaterThan": gt,
    "GreaterThanEquals": ge,
}

OPERATORS: dict[str, tuple[ValueMatcher, Callable[[str], bool]]] = {
    "StringEquals": (eq, _is_always_valid),
    "StringEqualsIgnoreCase": (_equals_ignoring_case, _is_always_valid),
    "StringLike": (matches_pattern, _is_always_valid),
    **dict.fromkeys(("ArnEquals", "ArnLike"), (_matches_arn, _is_always_valid)),
    "Bool": (_equals_ignoring_case, lambda text: text.lower() in ("true", "false")),
    "IpAddress": (_is_in_network, partial(_is_valid, _parse_network)),
    **{
        family + name: (_make_comparison(read, compare), partial(_is_valid, read))
        for family, read in (("Numeric", float), ("Date", parse_timestamp))
        for name, compare in COMPARISONS.items()
    },
}
"""Maps each condition operator to its comparison and its validator for policy values."""

_DATE_TESTS = frozenset(OPERATORS[f"Date{name}"][0] for name in COMPARISONS)

NEGATED_OPERATORS = frozenset(
    (
        *("StringNotEquals", "StringNotEqualsIgnoreCase", "StringNotLike"),
        *("ArnNotEquals", "ArnNotLike"),
        *("NumericNotEquals", "DateNotEquals", "NotIpAddress"),
    )
)
