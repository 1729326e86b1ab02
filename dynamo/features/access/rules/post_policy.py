"""S3 POST policies, which restrict what a signed browser form may upload.

Every form field needs a condition. See "Creating a POST policy" in the AWS documentation. Error
messages match AWS's, because users search for them.
"""

import base64
import binascii
import json
import re
from collections.abc import Mapping
from datetime import UTC, datetime
from typing import Any

import attrs

from dynamo.errors import AccessDenied, CallersFault

_EXEMPT_FIELDS = frozenset(("awsaccesskeyid", "file", "policy", "signature", "x-amz-signature"))
"""Fields that need no condition."""

_EXEMPT_PREFIX = "x-ignore-"
_DIGITS = re.compile("[0-9]{1,18}")
_ESCAPE = re.compile(r"\\.", re.DOTALL)


class BadFormPolicy(CallersFault):
    """The POST policy is malformed."""

    code = "bad_form_policy"

    def __init__(self, detail: str) -> None:
        super().__init__(f"Invalid Policy: {detail}")


@attrs.frozen
class FormPolicy:
    expires: float
    """Expiry time, in seconds since the epoch."""

    conditions: tuple[Any, ...]

    def check(self, fields: Mapping[str, str], now: float) -> None:
        """Raise `AccessDenied` unless the policy allows these form fields at Unix time `now`.

        `fields` has lowercase names, and includes `bucket`.
        """
        if now > self.expires:
            raise _policy_violation("Policy expired.")
        covered_fields = {_field_of(condition) for condition in self.conditions}
        for condition in self.conditions:
            if not _condition_holds(condition, fields):
                raise _policy_violation(f"Policy Condition failed: {_format_condition(condition)}")
        for name in sorted(fields):
            if (
                name not in covered_fields
                and name not in _EXEMPT_FIELDS
                and not name.startswith(_EXEMPT_PREFIX)
            ):
                raise _policy_violation(f"Extra input fields: {name}")

    def size_range(self) -> tuple[int, int | None]:
        """Return the minimum and maximum file size in bytes. None means no maximum."""
        ranges = [condition for condition in self.conditions if _is_length_range(condition)]
        min_bytes = max((int(bounds[1]) for bounds in ranges), default=0)
        return min_bytes, min((int(bounds[2]) for bounds in ranges), default=None)


def decode_policy(text: str) -> FormPolicy:
    """Decode a base64 POST policy. Raise `BadFormPolicy` if it is malformed."""
    try:
        document = json.loads(_ESCAPE.sub(_unescape, base64.b64decode(text).decode()))
    except binascii.Error, ValueError, RecursionError:
        raise BadFormPolicy("Invalid JSON.") from None
    if not isinstance(document, dict):
        raise BadFormPolicy("Invalid JSON.")
    for name in ("expiration", "conditions"):
        if name not in document:
            raise BadFormPolicy(f"Policy missing {name}.")
    unknown_names = sorted(document.keys() - {"expiration", "conditions"})
    if unknown_names:
        raise BadFormPolicy(f"Unexpected: '{unknown_names[0]}'")
    conditions = document["conditions"]
    if not isinstance(conditions, list):
        raise BadFormPolicy("Invalid 'conditions' value: must be a List.")
    for condition in conditions:
        _check_syntax(condition)
    return FormPolicy(_parse_expiration(document["expiration"]), tuple(conditions))


def _unescape(escape: re.Match[str]) -> str:
    """Convert an escape sequence specific to POST policies into JSON."""
    return {"\\$": "$", "\\v": "\\u000b"}.get(escape[0], escape[0])


def _check_syntax(condition: Any) -> None:
    if isinstance(condition, dict):
        if len(condition) != 1:
            raise BadFormPolicy(
                "Invalid Simple-Condition: Simple-Conditions must have exactly one property "
                "specified."
            )
        if not isinstance(next(iter(condition.values())), str):
            raise BadFormPolicy("Invalid Simple-Condition: value must be a string.")
    elif not isinstance(condition, list) or len(condition) != 3:
        raise BadFormPolicy(f"Invalid condition: {_format_condition(condition)}")


def _parse_expiration(text: Any) -> float:
    try:
        # Python accepts a space instead of the T, but ISO 8601 does not.
        moment = datetime.fromisoformat("" if " " in text else text)
    except TypeError, ValueError:
        raise BadFormPolicy(f"Invalid 'expiration' value: '{text}'") from None
    return (moment if moment.tzinfo else moment.replace(tzinfo=UTC)).timestamp()


def _field_of(condition: Any) -> str:
    """Return the lowercase name of the form field that a condition tests."""
    name = next(iter(condition)) if isinstance(condition, dict) else str(condition[1])
    return name.lower().removeprefix("$")


def _condition_holds(condition: Any, fields: Mapping[str, str]) -> bool:
    """Evaluate a condition. Size conditions pass here, and are enforced while streaming."""
    value = fields.get(_field_of(condition), "")
    if isinstance(condition, dict):
        return bool(value == next(iter(condition.values())))
    if _is_length_range(condition):
        return True
    operator, name, operand = condition
    if not isinstance(name, str) or not name.startswith("$") or not isinstance(operand, str):
        return False
    if str(operator).lower() == "eq":
        return value == operand
    if str(operator).lower() != "starts-with":
        return False
    if name.lower() != "$content-type":
        return value.startswith(operand)
    # Content-Type may be a list, and every item must match.
    return all(item.strip().startswith(operand) for item in value.split(","))


def _is_length_range(condition: Any) -> bool:
    """Return True for a content-length-range condition. Its bounds may be strings."""
    return (
        isinstance(condition, list)
        and str(condition[0]).lower() == "content-length-range"
        and all(
            type(bound) is int or (isinstance(bound, str) and _DIGITS.fullmatch(bound))
            for bound in condition[1:]
        )
    )


def _format_condition(condition: Any) -> str:
    if isinstance(condition, dict):
        name, value = next(iter(condition.items()), ("", ""))
        condition = ["eq", f"${name}", value]
    return json.dumps(condition)


def _policy_violation(detail: str) -> AccessDenied:
    return AccessDenied("form_policy", f"Invalid according to Policy: {detail}")
