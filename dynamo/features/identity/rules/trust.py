"""The stored format of issuers and trust rules, and the matching of claims.

Like access keys, they are entries in the replicated bucket table:

    \\0issuer/NAME         an OpenID Connect issuer
    \\0trust/ID            a trust rule, which never changes
    \\0admin/logout/HASH   the time at which a person was last logged out, in milliseconds
"""

import re
from collections.abc import Callable, Iterable, Iterator, Mapping
from fnmatch import fnmatchcase
from typing import Any

import msgspec

from dynamo.kernel.model.formats.entries import ADMIN, ISSUER_PREFIX, TRUST_PREFIX

IDENTITY_PREFIXES = (ISSUER_PREFIX, TRUST_PREFIX)
LOGOUT_PREFIX = ADMIN + "/logout/"

LOGOUTS_MAX = 20_000
"""Maximum logout entries. A logout has one for the provider, and one for each of its names."""

QUOTED_CHARS_MAX = 300

RELAXING_ADVICE = "To accept this, the admin can repeat `dynamo issuer add` with --relaxed."

Claims = Mapping[str, Any]


class Issuer(msgspec.Struct, frozen=True, array_like=True):
    id: str
    """A random ID, so that a later issuer with the same name inherits no trust rules."""

    url: str
    """The exact value of the claim `iss`."""

    audiences: tuple[str, ...] = ()
    """The audiences that STS accepts. The console accepts only `client_id`."""

    ca: str = ""
    keys: str = ""
    """A fixed JSON Web Key Set (JWKS), or "" if the signing keys are fetched."""

    keys_url: str = ""
    token: bytes = b""
    """The bearer token for fetching the discovery document and the keys, encrypted."""

    client_id: str = ""
    client_secret: bytes = b""
    """The console's client secret, encrypted. Empty for a public client."""

    scopes: tuple[str, ...] = ()

    internal_url: str = ""
    """Replaces `url` in the requests of the nodes."""

    session_s_max: int | None = None

    admissions: dict[str, str] = {}
    """A random ID for each of `clients` that was added later than the issuer. Sessions carry it, so
    those of a withdrawn audience stay ended when it is added again."""

    is_strict: bool = False
    """False exempts the issuer from the checks of `iss`, `azp` and `email_verified`."""

    @property
    def provider(self) -> tuple[str, ...]:
        """Equal for issuers that have the same users. Kubernetes clusters share only their URL."""
        return self.url, self.keys, self.keys_url, self.internal_url

    @property
    def clients(self) -> list[str]:
        """The accepted audiences, each with the way to log in for which it is accepted."""
        console = [name_client(self.client_id, is_console=True)] if self.client_id else []
        return console + [name_client(audience, is_console=False) for audience in self.audiences]

    def find_admission(self, client: str) -> str | None:
        return self.admissions.get(client, "") if client in self.clients else None

    def inherit_from(self, old_issuer: Issuer, *, keeps_checks: bool = True) -> Issuer:
        """Return these settings as a change of `old_issuer`, which keeps its rules and sessions."""
        old_admissions = {client: old_issuer.find_admission(client) for client in self.clients}
        admissions = {
            client: self.id if old_id is None else old_id
            for client, old_id in old_admissions.items()
        }
        is_strict = old_issuer.is_strict if keeps_checks else self.is_strict
        return msgspec.structs.replace(
            self, id=old_issuer.id, admissions=admissions, is_strict=is_strict
        )


def name_client(audience: str, *, is_console: bool) -> str:
    return f"{'console' if is_console else 'sts'} {audience}"


class TrustRule(msgspec.Struct, frozen=True, array_like=True):
    """Lets the tokens of an issuer act as an access key if they match all of `claims`."""

    issuer: str
    issuer_id: str
    claims: dict[str, str]
    key_id: str | None
    """None stands for the admin."""

    key_stamp: int = 0
    """A timestamp at which the key existed. A later revocation ends the rule permanently."""

    def matches(self, claims: Claims) -> bool:
        return all(
            any(_matches_wildcard(pattern, value) for value in find_claim(claims, name))
            for name, pattern in self.claims.items()
        )


decode_issuer = msgspec.msgpack.Decoder(Issuer).decode
decode_rule = msgspec.msgpack.Decoder(TrustRule).decode


def _matches_wildcard(pattern: str, value: str) -> bool:
    """Match a pattern in which only `*` is special."""
    return fnmatchcase(value, re.sub(r"[?[]", r"[\g<0>]", pattern))


def find_claim(claims: Claims, name: str) -> list[str]:
    """Return the values of a claim as text. An unverified email address does not count."""
    return [] if is_unverified(claims, name) else list(_find_values(claims, name))


def is_unverified(claims: Claims, name: str) -> bool:
    email_verified = claims.get("email_verified")
    return name == "email" and str(email_verified).lower() not in ("none", "true", "1")


def _find_values(claims: Claims, path: str) -> Iterator[str]:
    """Follow a dotted path. Names may contain dots themselves, as `kubernetes.io` does."""
    for name, value in claims.items():
        if name == path:
            for item in value if isinstance(value, list) else [value]:
                if isinstance(item, str | int):
                    yield str(item).lower() if isinstance(item, bool) else str(item)
        elif isinstance(value, dict) and path.startswith(f"{name}."):
            yield from _find_values(value, path[len(name) + 1 :])


def describe_claims(
    claims: Claims, rules: Iterable[TrustRule], is_unknown: Callable[[str], bool]
) -> str:
    """Describe the claims that the rules test, without revealing the values that they expect."""
    parts = []
    for name in sorted({"sub", *(name for rule in rules for name in rule.claims)}):
        values = ", ".join(map(repr, find_claim(claims, name)))[:QUOTED_CHARS_MAX]
        absence = "unknown" if is_unknown(name) else "missing"
        reason = "not verified" if is_unverified(claims, name) else absence
        parts.append(f"{name} is {values or reason}")
    return "; ".join(parts)
