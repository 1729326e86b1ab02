"""Verifies identity tokens, and decides by the trust rules as which access key they may act."""

from collections.abc import Mapping

import attrs
from twisted.internet.defer import Deferred, gatherResults

from dynamo.api.issuers import DURATION_S_MAX
from dynamo.common.bounds import BoundedMap
from dynamo.errors import AccessDenied
from dynamo.features.access.credentials import Credentials
from dynamo.features.access.permissions import RequestAccess
from dynamo.features.identity.issuer_cache import IssuerCache
from dynamo.features.identity.issuer_client import IssuerClient, IssuerFailed
from dynamo.features.identity.registry import ISSUERS_MAX, IssuerRegistry
from dynamo.features.identity.rules.claims import (
    KnownClaims,
    drop_unconfirmed_address,
    read_token_claims,
)
from dynamo.features.identity.rules.identity_token import (
    CLOCK_SKEW_S,
    IdentityToken,
    bad_token,
    have_common_key,
    parse_token,
    quote_value,
)
from dynamo.features.identity.rules.login_facts import LoginFacts
from dynamo.features.identity.rules.trust import (
    RELAXING_ADVICE,
    Issuer,
    describe_claims,
    name_client,
)
from dynamo.features.identity.sessions import VerifiedLogin
from dynamo.text.keys import role_arn
from dynamo.text.phrases import render_names
from dynamo.text.timestamps import timestamp


@attrs.define(eq=False, repr=False)
class WebIdentityVerifier:
    registry: IssuerRegistry
    client: IssuerClient
    credentials: Credentials
    _caches: BoundedMap[str, IssuerCache] = attrs.Factory(lambda: BoundedMap(ISSUERS_MAX))

    def cache_of(self, issuer: Issuer) -> IssuerCache:
        """Return an issuer's cache, which is discarded when its settings change."""
        cache = self._caches.get(issuer.id)
        if cache is None or cache.issuer != issuer:
            cache = self._caches[issuer.id] = IssuerCache(issuer, self.client)
        return cache

    async def log_in(
        self, token_text: str, role: str | None, client: RequestAccess
    ) -> VerifiedLogin:
        """Verify a token for STS, and choose the access key with the ID or name `role`.

        Raises `AccessDenied` and `IssuerFailed`.
        """
        token = parse_token(token_text)
        token.check_validity_period(self.credentials.wall_clock())
        refusals: list[AccessDenied | IssuerFailed] = []
        for name, issuer, audience in self._find_issuers(token):
            try:
                await self.cache_of(issuer).verify_signature(token)
                claims = self._read_claims(issuer, token)
                client.attribute_to(claims.to_person(name))
                self._reject_logged_out(issuer, token)
                return self._choose_key(issuer, audience, claims, role)
            except (AccessDenied, IssuerFailed) as error:
                refusals.append(error)
        # Prefer the refusal of the issuer that has signed the token.
        raise min(refusals, key=lambda error: error.code != "access_denied")

    async def log_out(self, issuer: Issuer, subject: str) -> list[str]:
        """End a person's sessions, under each name that their provider has been added with.

        Return the names of the issuers that have the same URL, but may have other users.
        """
        logouts = self.registry.logouts
        now = self.credentials.wall_clock()
        await logouts.add(issuer, subject, now)  # This must not wait for the provider.
        namesakes = {
            name: other
            for name, other in sorted(self.registry.issuers.items())
            if other.url == issuer.url and other.id != issuer.id
        }
        checks = [
            Deferred.fromCoroutine(self._is_same_provider(issuer, other))
            for other in namesakes.values()
        ]
        skipped_issuers = []
        for name, is_same_provider in zip(namesakes, await gatherResults(checks), strict=True):
            if is_same_provider:
                await logouts.add(namesakes[name], subject, now)
            else:
                skipped_issuers.append(name)
        return skipped_issuers

    async def _is_same_provider(self, issuer: Issuer, other_issuer: Issuer) -> bool:
        """Return True if two issuers with the same URL are provably one provider."""
        if issuer.provider == other_issuer.provider:
            return True
        keys = await self.cache_of(issuer).list_keys()
        return have_common_key(keys, await self.cache_of(other_issuer).list_keys())

    def _read_claims(self, issuer: Issuer, token: IdentityToken) -> KnownClaims:
        """STS has no access token with which it could ask UserInfo about an address."""
        is_unconfirmed = "email" in token.claims and token.claims.get("email_verified") is None
        if (
            issuer.is_strict
            and is_unconfirmed
            and self.cache_of(issuer).announces("email_verified")
        ):
            gap = "The issuer supports email_verified, but the token lacks it. Have it included."
            return read_token_claims(
                drop_unconfirmed_address(token.claims), f"{gap} {RELAXING_ADVICE}", "email"
            )
        return read_token_claims(token.claims)

    def _reject_logged_out(self, issuer: Issuer, token: IdentityToken) -> None:
        """Refuse a token that somebody has kept from before their logout."""
        logout_ms = self.registry.logouts.latest_logout_ms(issuer, token.registered.sub)
        if logout_ms is None:
            return
        until_ms = logout_ms + CLOCK_SKEW_S * 1000  # The issuer's clock may be ahead.
        issued_at = token.issued_at or self.credentials.wall_clock() - DURATION_S_MAX
        if int(issued_at) <= until_ms // 1000:
            retry_at = timestamp((until_ms // 1000 + 1) * 1000)
            raise bad_token(
                f"An administrator has logged out the token's subject. Try again after {retry_at}, "
                "with a token that was issued after that time. It needs the claim `iat`."
            )

    def _find_issuers(self, token: IdentityToken) -> list[tuple[str, Issuer, str]]:
        """Return the issuers with the token's URL and audience, the probable signer first.

        There may be several, because Kubernetes clusters have the same URL by default.
        """
        claims = token.registered
        issuers = [
            (name, issuer)
            for name, issuer in sorted(self.registry.issuers.items())
            if issuer.url == claims.iss
        ]
        if not issuers:
            raise bad_token(
                f"The token's issuer {quote_value(claims.iss)} is not trusted. The admin can add "
                "exactly this URL with `dynamo issuer add`. A final slash makes a difference."
            )
        candidates = [
            (name, issuer, audience)
            for name, issuer in issuers
            if (audience := token.find_audience(issuer.audiences))
        ]
        if not candidates:
            raise bad_token(
                f"The token's audience {quote_value(claims.aud)} is not accepted. Request a token "
                "for an audience that `dynamo issuer ls` shows."
            )
        if len(candidates) > 1:
            candidates.sort(key=lambda candidate: not self.cache_of(candidate[1]).can_verify(token))
        return candidates

    def match_rules(
        self, issuer: Issuer, audience: str, claims: KnownClaims, *, is_console: bool
    ) -> Mapping[str | None, VerifiedLogin]:
        """Return the logins that verified claims allow, by access key. None is the admin."""
        person = claims.to_person("")
        client = name_client(audience, is_console=is_console)
        facts = LoginFacts(
            client,
            issuer.find_admission(client) or "",
            self.registry.logouts.latest_logout_stamp(issuer, person.subject),
            person.display_name,
            {name: values for name, values in person.claims.items() if name not in ("sub", "iss")},
        )
        return {
            rule.key_id: VerifiedLogin(
                rule.key_id,
                person.subject,
                issuer.url,
                audience,
                self.registry.list_entries(rule_id),
                facts=facts,
                duration_s_max=issuer.session_s_max or DURATION_S_MAX,
            )
            for rule_id, rule in self.registry.list_rules(issuer).items()
            if rule.matches(claims.values)
        }

    def explain_mismatch(self, issuer: Issuer, claims: KnownClaims, role: str | None = None) -> str:
        rules = self.registry.list_rules(issuer).values()
        description = describe_claims(claims.values, rules, claims.is_unknown)
        scope = "" if role is None else f" for the access key {quote_value(role)}"
        advice = claims.gap or "The admin can add a rule with `dynamo key trust`."
        return f"No trust rule{scope} matches the token's claims: {description}. {advice}"

    def _choose_key(
        self, issuer: Issuer, audience: str, claims: KnownClaims, role: str | None
    ) -> VerifiedLogin:
        logins = self.match_rules(issuer, audience, claims, is_console=False)
        keys = self.credentials.keys.table.keys
        if role and role not in keys and all(key.name != role for key in keys.values()):
            role = role.rpartition("/")[2]  # On AWS, a path may precede the name.
        allowed_ids = sorted(key_id for key_id in logins if key_id is not None)
        if role in keys:
            matching_ids = [key_id for key_id in allowed_ids if key_id == role]
        else:
            matching_ids = [key_id for key_id in allowed_ids if role in (None, keys[key_id].name)]
        if len(matching_ids) == 1:
            return logins[matching_ids[0]]
        detail = "The token matches several access keys."
        if not matching_ids:
            detail = self.explain_mismatch(issuer, claims, role)
        if allowed_ids:
            role_arns = [role_arn(key_id) for key_id in allowed_ids]
            detail += f" Valid values of RoleArn: {render_names(role_arns)}."
        elif logins:
            detail += " A rule for the admin applies only to the console."
        raise AccessDenied("access_denied", detail)
