"""The person or workload behind a session, and the condition keys for their claims.

A claim key is `QUALIFIER:CLAIM`. The qualifier is `jwt` as in MinIO, the issuer's URL without its
scheme as on AWS, or the issuer's name.
"""

import hashlib
import re
from collections.abc import Collection, Mapping

import msgspec

ANY_ISSUER = "jwt"

CLAIMS = (
    *("sub", "iss", "aud", "jti", "upn", "groups", "scope", "client_id", "email", "phone_number"),
    *("name", "given_name", "family_name", "middle_name", "nickname", "preferred_username"),
    *("profile", "picture", "website", "gender", "birthdate", "address"),
)
"""The claims that policies can name. They are those of MinIO."""

LIST_CLAIMS = ("aud", "groups")
"""The claims that commonly have several values."""

TOKEN_GROUPS = "token_groups"
"""The entry of `Person.claims` with the groups of the issuer's token, if there may be further ones.
No policy can name it."""

DIGEST_BYTES = 8

Provider = tuple[str, ...]
"""Identifies the issuers that have the same users."""

_CLAIM_KEY = re.compile(rf"(?!aws:|s3:|ldap:[^:]*$)\S+:(?:{'|'.join(CLAIMS)})")
_CLAIM_SUFFIX = re.compile(rf":(?:{'|'.join(CLAIMS)})\b")


class Person(msgspec.Struct, frozen=True, kw_only=True):
    """Somebody whom an issuer has confirmed. Only the issuer and the subject identify them."""

    issuer: str
    """The issuer's URL."""

    issuer_name: str
    subject: str
    display_name: str = ""

    claims: Mapping[str, tuple[str, ...]] = {}
    """The values of `CLAIMS`. An absent claim has none. A claim that is not listed is unknown."""

    digests: Mapping[str, bytes] = {}
    """The joined digests of each claim whose values did not fit the session token."""

    salt: str = ""
    """The session's ID. Nobody can know it in time to choose a value with another's digest."""

    qualifiers: frozenset[str] = frozenset()
    """The qualifiers that stand for the issuer."""

    shared_in_key: frozenset[str] = frozenset()
    """The qualifiers that also stand for another issuer that the session's access key trusts."""

    shared_in_cluster: frozenset[str] = frozenset()
    """The same for all access keys."""

    def find_values(self, key: str) -> tuple[str, ...]:
        qualifier, _, claim = key.rpartition(":")
        return self.claims.get(claim, ()) if qualifier in self.qualifiers else ()

    def find_token_groups(self, key: str) -> tuple[str, ...] | None:
        """Return `TOKEN_GROUPS` if there is such an entry, and the key names these groups."""
        qualifier, _, claim = key.rpartition(":")
        is_group_key = claim == "groups" and qualifier in self.qualifiers
        return self.claims.get(TOKEN_GROUPS) if is_group_key else None

    def find_digests(self, key: str) -> list[str]:
        qualifier, _, claim = key.rpartition(":")
        digests = self.digests.get(claim, b"") if qualifier in self.qualifiers else b""
        return digests.hex(" ", DIGEST_BYTES).split()

    def list_unknown_keys(self, keys: Collection[str]) -> set[str]:
        """Return the claim keys whose values could not be fetched, or did not fit the token."""
        return {
            key
            for key in keys
            if qualifier_of(key) in self.qualifiers and key.rpartition(":")[2] not in self.claims
        }

    def list_unknown_claims(self) -> list[str]:
        return [claim for claim in CLAIMS if claim not in self.claims]

    def list_ambiguous_keys(self, keys: Collection[str], *, is_for_one_key: bool) -> set[str]:
        """Return the claim keys for which somebody of another issuer may have the same value."""
        shared_qualifiers = self.shared_in_key if is_for_one_key else self.shared_in_cluster
        if f"{ANY_ISSUER}:iss" in keys and to_qualifier(self.issuer) not in shared_qualifiers:
            return set()
        return {key for key in keys if qualifier_of(key) in shared_qualifiers}


def digest_value(salt: str, value: str) -> bytes:
    return hashlib.sha256(f"{salt} {value}".encode(errors="surrogatepass")).digest()[:DIGEST_BYTES]


def is_claim_key(key: str) -> bool:
    return _CLAIM_KEY.fullmatch(key) is not None


def may_name_claims(policy_text: str) -> bool:
    """Return False if a policy has no claim key, without parsing it."""
    return _CLAIM_SUFFIX.search(policy_text.lower()) is not None


def qualifier_of(key: str) -> str:
    return key.rpartition(":")[0]


def to_qualifier(issuer: str) -> str:
    """Normalize an issuer's URL or name."""
    return issuer.lower().split("://", 1)[-1].rstrip("/")


def escape_claim(value: str) -> str:
    """Make a claim's value one path segment, so that no folder lies within another person's."""
    return value.replace("%", "%25").replace("/", "%2F")
