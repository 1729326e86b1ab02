"""Combines what an issuer says about a person, and keeps track of what it could not be asked."""

from typing import NamedTuple

from dynamo.features.access.rules.people import CLAIMS, TOKEN_GROUPS, Person
from dynamo.features.identity.rules.trust import Claims, find_claim, is_unverified

DISPLAY_NAME_CHARS_MAX = 80

_GROUP_MARKERS = ("hasgroups", "groups:src1")
"""Entra ID sends one of these, or `_claim_names`, in place of too many groups."""


class KnownClaims(NamedTuple):
    values: Claims
    gap: str = ""
    """Why the issuer may know more than `values`, as a sentence, or "" if they are complete."""

    gap_claim: str = ""
    """The only claim that `gap` concerns, or "" if it concerns all absent ones."""

    other_groups: tuple[str, ...] = ()
    """The groups that only UserInfo lists. Policies see them, and trust rules do not."""

    incomplete_names: frozenset[str] = frozenset()
    """The claims of which the issuer may have further values, even if `values` has some."""

    def is_unknown(self, name: str) -> bool:
        """Return True if the issuer may have values for a claim that `values` lacks, or has not
        verified its value."""
        if name in self.incomplete_names:
            return True
        if name in self.values:
            return bool(self.values[name]) and is_unverified(self.values, name)
        return bool(self.gap) and self.gap_claim in ("", name)

    def to_person(self, issuer_name: str) -> Person:
        values = self.values
        names = (*find_claim(values, "preferred_username"), *find_claim(values, "email"), "")
        claims = {name: tuple(filter(None, find_claim(values, name))) for name in CLAIMS}
        if self.other_groups or (claims["groups"] and self.is_unknown("groups")):
            claims[TOKEN_GROUPS] = claims["groups"]
        claims["groups"] += self.other_groups
        claims["scope"] = tuple(" ".join(claims["scope"]).split())  # RFC 8693, section 4.2
        unknown_names = set(filter(self.is_unknown, CLAIMS))
        return Person(
            issuer=values["iss"],
            issuer_name=issuer_name,
            subject=values["sub"],
            display_name=names[0][:DISPLAY_NAME_CHARS_MAX],
            claims={name: claims[name] for name in claims if name not in unknown_names},
        )


def read_token_claims(token: Claims, gap: str = "", gap_claim: str = "") -> KnownClaims:
    """Return what a token alone says."""
    omitted_names = frozenset(name for name in CLAIMS if _is_omitted(token, name))
    return KnownClaims(token, gap, gap_claim, incomplete_names=omitted_names)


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
    # UserInfo can supply what the token omits, and may omit claims itself.
    incomplete_names = frozenset(
        name
        for name in CLAIMS
        if (_is_omitted(user_info, name) and (name == "groups" or name not in token))
        or (_is_omitted(token, name) and not user_info.get(name))
    )
    known_groups = {"", *find_claim(values, "groups")}
    other_groups = (name for name in find_claim(user_info, "groups") if name not in known_groups)
    return KnownClaims(values, other_groups=tuple(other_groups), incomplete_names=incomplete_names)


def list_additions(token: Claims, user_info: Claims) -> set[str]:
    """Return the claims for which UserInfo has a value that the token lacks."""
    return {
        name
        for name in ("groups", "email_verified")
        if not set(find_claim(user_info, name)) <= set(find_claim(token, name))
    }


def _is_omitted(claims: Claims, name: str) -> bool:
    """Return True if the issuer says that it has left out values of a claim."""
    distributed_claims = claims.get("_claim_names")  # OpenID Connect Core, section 5.6.2
    if isinstance(distributed_claims, dict) and name in distributed_claims:
        return name == "groups" or name not in claims
    return name == "groups" and any(
        str(claims.get(marker)).lower() not in ("none", "false") for marker in _GROUP_MARKERS
    )


def drop_unconfirmed_address(token: Claims) -> Claims:
    """Return a token's claims, without an address that only UserInfo could confirm."""
    is_unconfirmed = token.get("email_verified") is None
    return {name: value for name, value in token.items() if name != "email" or not is_unconfirmed}
