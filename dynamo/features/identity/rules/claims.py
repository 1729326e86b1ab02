"""Combines what an issuer says about a person, and keeps track of what it could not be asked."""

from __future__ import annotations

from typing import NamedTuple

from dynamo.features.access.rules.people import CLAIMS, Person
from dynamo.features.identity.rules.trust import Claims, find_claim, is_unverified

DISPLAY_NAME_CHARS_MAX = 80


class KnownClaims(NamedTuple):
    values: Claims
    gap: str = ""
    """Why the issuer may know more than `values`, as a sentence, or "" if they are complete."""

    gap_claim: str = ""
    """The only claim that `gap` concerns, or "" if it concerns all absent ones."""

    def is_unknown(self, name: str) -> bool:
        """Return True if the issuer may have values for a claim that `values` lacks, or has not
        verified its value."""
        if name in self.values:
            return bool(self.values[name]) and is_unverified(self.values, name)
        distributed_claims = self.values.get("_claim_names")  # OpenID Connect Core, section 5.6.2
        if isinstance(distributed_claims, dict) and name in distributed_claims:
            return True
        return bool(self.gap) and self.gap_claim in ("", name)

    def to_person(self, issuer_name: str) -> Person:
        values = self.values
        names = (*find_claim(values, "preferred_username"), *find_claim(values, "email"), "")
        claims = {name: tuple(filter(None, find_claim(values, name))) for name in CLAIMS}
        claims["scope"] = tuple(" ".join(claims["scope"]).split())  # RFC 8693, section 4.2
        return Person(
            issuer=values["iss"],
            issuer_name=issuer_name,
            subject=values["sub"],
            display_name=names[0][:DISPLAY_NAME_CHARS_MAX],
            claims={name: claims[name] for name in CLAIMS if not self.is_unknown(name)},
        )


def add_user_info(token: Claims, user_info: Claims) -> KnownClaims:
    """Prefer the token's claims, but never combine an address with the verification of another."""
    values = {**user_info, **token}
    if token.get("email_verified") is None:
        email_verified = user_info.get("email_verified")
        preferred_source, fallback_source = (
            (token, user_info) if email_verified is None else (user_info, token)
        )
        values["email"] = preferred_source.get("email") or fallback_source.get("email")
        values["email_verified"] = email_verified
    elif is_unverified(user_info, "email"):
        values["email_verified"] = False
    return KnownClaims(values)


def drop_unconfirmed_address(token: Claims) -> Claims:
    """Return a token's claims, without an address that only UserInfo could confirm."""
    is_unconfirmed = token.get("email_verified") is None
    return {name: value for name, value in token.items() if name != "email" or not is_unconfirmed}
