"""Parses and verifies the JSON Web Tokens (JWT) of an issuer."""

from collections.abc import Collection, Iterable, Mapping
from contextlib import suppress
from types import ModuleType
from typing import Annotated, Any

import attrs
import msgspec

from dynamo.errors import AccessDenied, UnsupportedFeature
from dynamo.features.identity.rules.trust import QUOTED_CHARS_MAX, Claims
from dynamo.text.timestamps import timestamp

ALGORITHMS = (
    *(f"{family}{bits}" for family in ("RS", "PS", "ES") for bits in (256, 384, 512)),
    "EdDSA",
    "Ed25519",
)
"""Only asymmetric algorithms. With HMAC, anybody who knows the client secret could forge tokens."""

CLOCK_SKEW_S = 60
"""How far the issuer's clock may be ahead."""

KEYS_MAX = 100
_EVENT_TYPES = ("logout+jwt", "secevent+jwt")
_LOGOUT_EVENT = "http://schemas.openid.net/event/backchannel-logout"
_PUBLIC_FIELDS = ("kty", "kid", "alg", "crv", "n", "e", "x", "y")

SigningKey = Mapping[str, str]
"""A public JSON Web Key."""

_Time = Annotated[float, msgspec.Meta(ge=0, le=10**11)]


class _RegisteredClaims(msgspec.Struct, frozen=True):
    iss: str
    sub: Annotated[str, msgspec.Meta(min_length=1)]
    aud: str | list[str]
    exp: _Time
    nbf: _Time = 0


class _KeySet(msgspec.Struct):
    keys: Annotated[list[dict[str, Any]], msgspec.Meta(max_length=KEYS_MAX)]


@attrs.frozen(repr=False)
class IdentityToken:
    """A well-formed token, which is not verified yet."""

    text: str
    algorithm: str
    key_id: str | None
    registered: _RegisteredClaims
    claims: Claims

    def check_validity_period(self, now: float) -> None:
        """Check the validity period. PyJWT would use the system clock instead of the cluster's."""
        clock_hint = f"The cluster's time is {timestamp(int(now * 1000))}."
        if now >= self.registered.exp:
            expires_at = timestamp(int(self.registered.exp * 1000))
            raise AccessDenied(
                "identity_token_expired", f"The token expired at {expires_at}. {clock_hint}"
            )
        if now + CLOCK_SKEW_S < self.registered.nbf:
            valid_from = timestamp(int(self.registered.nbf * 1000))
            raise bad_token(f"The token is not valid before {valid_from}. {clock_hint}")

    @property
    def issued_at(self) -> float | None:
        claim = self.claims.get("iat")
        return claim if isinstance(claim, int | float) else None

    @property
    def audiences(self) -> list[str]:
        claim = self.registered.aud
        return [claim] if isinstance(claim, str) else claim

    def find_audience(self, accepted_audiences: Collection[str]) -> str | None:
        return next(
            (audience for audience in self.audiences if audience in accepted_audiences), None
        )

    def select_keys(self, keys: Iterable[SigningKey]) -> list[SigningKey]:
        """Return the keys that have the token's key ID, which is optional on both sides."""
        return [key for key in keys if not self.key_id or key.get("kid") in (self.key_id, None)]

    def is_signed_by(self, keys: Iterable[SigningKey]) -> bool:
        jwt = _import_jwt()
        verifier = jwt.PyJWS(options={"enforce_minimum_key_length": True})
        if "Ed25519" not in verifier.get_algorithms():
            verifier.register_algorithm("Ed25519", jwt.get_algorithm_by_name("EdDSA"))
        algorithm = _normalize_algorithm(self.algorithm)
        for key in self.select_keys(keys):
            with suppress(jwt.PyJWTError):
                if key.get("alg", algorithm) != algorithm:
                    continue
                public_key = jwt.PyJWK(key, algorithm).key
                bound_key = jwt.Key.load(public_key, self.algorithm, jws=verifier)
                verifier.decode(self.text, bound_key, ALGORITHMS)
                return True
        return False


def parse_token(text: str, defaults: Claims | None = None) -> IdentityToken:
    """Parse a token. Raise `AccessDenied` if it is malformed or has an unsafe algorithm.

    `defaults` stand in for required claims that this kind of token may lack.
    """
    jwt = _import_jwt()
    try:
        parts = jwt.PyJWS().decode_complete(text, options={"verify_signature": False})
        claims = msgspec.json.decode(parts["payload"], type=dict[str, Any])
    except jwt.PyJWTError, ValueError, msgspec.MsgspecError, RecursionError:
        raise bad_token(
            "The token is not a signed JSON Web Token. It may be truncated, encrypted, or an "
            "opaque access token. Send an ID token."
        ) from None
    algorithm = parts["header"].get("alg")
    if algorithm not in ALGORITHMS:
        raise bad_token(
            f"The token's signature algorithm {quote_value(algorithm)} is not accepted. Configure "
            "the issuer to sign with an asymmetric algorithm, such as RS256 or ES256."
        )
    token_type = str(parts["header"].get("typ")).lower()
    if token_type.endswith(_EVENT_TYPES) or _LOGOUT_EVENT in str(claims.get("events")):
        raise bad_token("The token reports an event, such as a logout. Send an ID token.")
    try:
        registered_claims = msgspec.convert({**(defaults or {}), **claims}, _RegisteredClaims)
    except msgspec.ValidationError as error:
        raise bad_token(f"The token's claims are invalid: {error}.") from None
    return IdentityToken(text, algorithm, parts["header"].get("kid"), registered_claims, claims)


def parse_key_set(data: bytes) -> list[SigningKey]:
    """Return the public signing keys of a JWKS, and skip all others.

    Raise `ValueError` with a message that completes "The key set ...".
    """
    jwt = _import_jwt()
    try:
        published_keys = msgspec.json.decode(data, type=_KeySet).keys
    except (ValueError, msgspec.MsgspecError, RecursionError) as error:
        raise ValueError(f"is not a JSON Web Key Set ({error})") from None
    keys: list[SigningKey] = []
    for jwk in published_keys:
        key = {name: jwk[name] for name in _PUBLIC_FIELDS if isinstance(jwk.get(name), str)}
        is_accepted = key.get("kty") != "oct" and key.get("alg") in (*ALGORITHMS, None)
        operations = jwk.get("key_ops") or "verify"
        # Some issuers publish the operation of the private key.
        can_verify = "verify" in str(operations) or "sign" in str(operations)
        if is_accepted and can_verify and jwk.get("use", "sig") == "sig":
            if "alg" in key:
                key["alg"] = _normalize_algorithm(key["alg"])
            with suppress(jwt.PyJWTError):
                public_key = jwt.PyJWK(key)
                if not public_key.Algorithm.check_key_length(public_key.key):
                    keys.append(key)
    return keys


def have_common_key(first_keys: Iterable[SigningKey], second_keys: Iterable[SigningKey]) -> bool:
    """Return True if two key sets have the same public key, whatever they call it."""

    def public_numbers(keys: Iterable[SigningKey]) -> set[str]:
        return {key["n"] if key["kty"] == "RSA" else key["x"] for key in keys}

    return not public_numbers(first_keys).isdisjoint(public_numbers(second_keys))


def _normalize_algorithm(algorithm: str) -> str:
    """PyJWT may know Ed25519 (RFC 9864) only by its older name."""
    return "EdDSA" if algorithm == "Ed25519" else algorithm


def quote_value(value: object) -> str:
    """Format untrusted JSON for a message."""
    return repr(value)[:QUOTED_CHARS_MAX]


def bad_token(detail: str) -> AccessDenied:
    return AccessDenied("bad_identity_token", detail)


def _import_jwt() -> ModuleType:
    """Import PyJWT on first use, so that nodes without an issuer neither load nor need it."""
    try:
        import jwt
    except ImportError:
        raise UnsupportedFeature(
            "This node cannot load PyJWT. Install dynamo-node with its dependencies, and restart "
            "the node."
        ) from None
    return jwt
