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

    def to_person(self, issuer_name: str) -> Person:
        values = self.values
        names = (*find_claim(values, "preferred_username"), *find_claim(values, "email"), "")
        claims = {name: tuple(filter(None, find_claim(values, name))) for name in CLAIMS}
        return Person(
            issuer=values["iss"],
            issuer_name=issuer_name,
            subject=values["sub"],
            display_name=names[0][:DISPLAY_NAME_CHARS_MAX],
            claims={name: claims[name] for name in CLAIMS if name in values or not self.gap},
        )


def add_user_info(token: Claims, user_info: Claims) -> KnownClaims:
    """Prefer the token's claims, but never combine an address with the verification of another."""
    values = {**user_info, **token}
    if token.get("email_verified") is None:
        values["email"] = user_info.get("email") or token.get("email")
        values["email_verified"] = user_info.get("email_verified")
    elif is_unverified(user_info, "email"):
        values["email_verified"] = False
    return KnownClaims(values)


def without_user_info(token: Claims, gap: str) -> KnownClaims:
    """Return a token's claims, without an address that only UserInfo could confirm."""
    is_unconfirmed = token.get("email_verified") is None
    return KnownClaims({n: v for n, v in token.items() if n != "email" or not is_unconfirmed}, gap)
