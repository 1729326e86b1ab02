"""Bucket CORS rules: validation, storage and matching. The first matching rule applies.

See "Elements of a CORS configuration" in the AWS documentation.
"""

from collections.abc import Iterable, Sequence

import msgspec

from dynamo.api.settings import CorsRule
from dynamo.errors import BadRequest
from dynamo.features.access.rules.patterns import matches_pattern

CORS = "cors"
"""Name of the bucket configuration entry for CORS."""

METHODS = ("GET", "PUT", "HEAD", "POST", "DELETE")
RULES_MAX = 100
ID_CHARS_MAX = 255
AGE_S_MAX = 999_999_999


class InvalidCors(BadRequest):
    """A CORS configuration is invalid. `s3_code` is the error code for S3 clients."""

    def __init__(self, detail: str, s3_code: str = "InvalidRequest") -> None:
        super().__init__("bad_settings", detail)
        self.s3_code = s3_code


def rule_matches(rule: CorsRule, origin: str, method: str, headers: Iterable[str] = ()) -> bool:
    """Return True if the rule allows this origin, method and headers."""
    return (
        method in rule.methods
        and any(matches_pattern(pattern, origin) for pattern in rule.origins)
        and _allows_headers(rule, (name.lower() for name in headers))
    )


def _allows_headers(rule: CorsRule, names: Iterable[str]) -> bool:
    patterns = [pattern.lower() for pattern in rule.headers]
    return all(any(matches_pattern(pattern, name) for pattern in patterns) for name in names)


def response_headers_of(
    rule: CorsRule, origin: str, *, allows_credentials: bool
) -> list[tuple[str, str]]:
    """Return the Access-Control-* headers for an allowed origin."""
    allows_any_origin = "*" in rule.origins
    headers = [("Access-Control-Allow-Origin", "*" if allows_any_origin else origin)]
    if allows_credentials and not allows_any_origin:
        headers.append(("Access-Control-Allow-Credentials", "true"))
    headers.append(("Access-Control-Allow-Methods", ", ".join(rule.methods)))
    if rule.exposed:
        headers.append(("Access-Control-Expose-Headers", ", ".join(rule.exposed)))
    if rule.max_age_s is not None:
        headers.append(("Access-Control-Max-Age", str(rule.max_age_s)))
    return headers


_decoder = msgspec.json.Decoder(tuple[CorsRule, ...])


def check_rules(rules: Sequence[CorsRule]) -> None:
    """Raise `InvalidCors` if a bucket's CORS rules are malformed or exceed a limit."""
    if not 0 < len(rules) <= RULES_MAX:
        raise InvalidCors(f"A bucket can have 1 to {RULES_MAX} CORS rules.", "MalformedXML")
    for rule in rules:
        if not rule.origins or not rule.methods:
            raise InvalidCors("A CORS rule needs allowed origins and methods.", "MalformedXML")
        if unknown_methods := [method for method in rule.methods if method not in METHODS]:
            raise InvalidCors(
                f"Found unsupported HTTP method in CORS config: {unknown_methods[0]!r}. "
                f"Use {', '.join(METHODS)}."
            )
        for pattern in (*rule.origins, *rule.headers):
            if pattern.count("*") > 1:
                raise InvalidCors(f"The origin or header {pattern!r} has more than one *.")
        if any("*" in name for name in rule.exposed):
            raise InvalidCors("An exposed header cannot contain a *.")
        if len(rule.id) > ID_CHARS_MAX:
            raise InvalidCors(f"The ID of a rule can have at most {ID_CHARS_MAX} characters.")
        if not 0 <= (rule.max_age_s or 0) <= AGE_S_MAX:
            raise InvalidCors(f"The maximum age must be 0 to {AGE_S_MAX} seconds.", "MalformedXML")


def encode_rules(rules: Sequence[CorsRule]) -> str:
    return msgspec.json.encode(rules).decode()


def encode_json_rules(rules: Sequence[CorsRule]) -> str:
    """Check and encode rules that arrived as JSON. Raises `InvalidCors`."""
    check_rules(rules)
    # Unlike XML, JSON can carry control characters, which S3 clients could not read back.
    texts = (text for r in rules for text in (*r.origins, *r.headers, *r.exposed, r.id))
    if not all(text.isprintable() and len(text) <= ID_CHARS_MAX for text in texts):
        raise InvalidCors(f"CORS values must have at most {ID_CHARS_MAX} printable characters.")
    return encode_rules(rules)


def decode_rules(text: str) -> tuple[CorsRule, ...]:
    """Decode stored CORS rules. Empty or invalid input yields no rules."""
    try:
        return _decoder.decode(text) if text else ()
    except msgspec.MsgspecError:
        return ()


def find_rule(
    rules: Iterable[CorsRule], origin: str, method: str, headers: Iterable[str] = ()
) -> CorsRule | None:
    """Return the first CORS rule that matches a request, or None."""
    header_names = tuple(headers)
    return next((rule for rule in rules if rule_matches(rule, origin, method, header_names)), None)
