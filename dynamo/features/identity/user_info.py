"""Completes the claims of an ID token with those of the issuer's UserInfo endpoint."""

import attrs

from dynamo.errors import AccessDenied
from dynamo.features.access.policy_problems import list_stored_policies
from dynamo.features.access.rules.people import may_name_claims
from dynamo.features.identity.issuer_client import TIMEOUT_S, IssuerFailed
from dynamo.features.identity.rules.claims import (
    KnownClaims,
    add_user_info,
    drop_unconfirmed_address,
    list_additions,
    read_token_claims,
)
from dynamo.features.identity.rules.identity_token import IdentityToken, parse_token
from dynamo.features.identity.rules.trust import RELAXING_ADVICE, Claims, Issuer, find_claim
from dynamo.features.identity.web_identity import WebIdentityVerifier
from dynamo.log import make_logger

SHORT_TIMEOUT_S = 2.0
"""The wait for claims that only a later policy could need."""

log = make_logger()


@attrs.frozen
class UserInfoReader:
    identity: WebIdentityVerifier

    async def complete_claims(
        self, issuer: Issuer, token: IdentityToken, url: str | None, access_token: str
    ) -> KnownClaims:
        """Some issuers report groups, or that an address is unverified, only in UserInfo."""
        cache = self.identity.cache_of(issuer)
        if not url:
            return read_token_claims(token.claims)
        clock = self.identity.client.http.reactor
        started_at = clock.seconds()
        timeout_s = TIMEOUT_S if self._is_needed(issuer, token.claims) else SHORT_TIMEOUT_S
        try:
            user_info = await self._fetch(issuer, url, access_token, timeout_s)
            if user_info.get("sub") != token.registered.sub:
                raise IssuerFailed("The response is about another subject.")
        except (IssuerFailed, AccessDenied) as error:
            gap = f"The issuer's UserInfo could not be read. {error}"
            log.warn("Logins through {url} may be refused. {why}", url=issuer.url, why=gap)
            claims = self._read_token_alone(issuer, token.claims, gap)
            is_cut_short = timeout_s < TIMEOUT_S and clock.seconds() >= started_at + timeout_s
            if is_cut_short or "groups" in cache.user_info_additions:
                return claims._replace(incomplete_names=claims.incomplete_names | {"groups"})
            return claims
        cache.user_info_additions |= list_additions(token.claims, user_info)
        return add_user_info(token.claims, user_info)

    def _is_needed(self, issuer: Issuer, token: Claims) -> bool:
        """Return True if UserInfo may affect a trust rule or a policy that exists now."""
        rules = self.identity.registry.list_rules(issuer).values()
        if any(
            name == "email" or not find_claim(token, name) for rule in rules for name in rule.claims
        ):
            return True
        policies = list_stored_policies(self.identity.credentials.keys)
        return any(may_name_claims(text) for _, _, text in policies)

    def _read_token_alone(self, issuer: Issuer, token: Claims, gap: str) -> KnownClaims:
        cache = self.identity.cache_of(issuer)
        # Keycloak sends this claim without announcing it.
        may_verify = (
            cache.announces("email_verified") is not False
            or "email_verified" in cache.user_info_additions
        )
        confirmed_claims = drop_unconfirmed_address(token)
        if issuer.is_strict and may_verify and confirmed_claims != token:
            gap += f" So the token's address is not confirmed. {RELAXING_ADVICE}"
            return read_token_claims(confirmed_claims, gap)
        return read_token_claims(token, gap)

    async def _fetch(self, issuer: Issuer, url: str, access_token: str, timeout_s: float) -> Claims:
        response = await self.identity.client.fetch_user_info(issuer, url, access_token, timeout_s)
        if not isinstance(response, str):
            return response
        token = parse_token(response, {"iss": issuer.url, "aud": issuer.client_id, "exp": 0})
        if token.registered.iss != issuer.url or not token.find_audience([issuer.client_id]):
            raise IssuerFailed("The response has another issuer or audience.")
        await self.identity.cache_of(issuer).verify_signature(token)
        return token.claims
