"""Caches an issuer's signing keys and endpoints. They are fetched only when a login needs them."""

from math import inf

from twisted.internet.defer import Deferred
from twisted.internet.task import deferLater

from dynamo.errors import DynamoError
from dynamo.features.identity.issuer_client import Discovery, IssuerClient, IssuerFailed
from dynamo.features.identity.rules.identity_token import (
    IdentityToken,
    SigningKey,
    bad_token,
    quote_value,
)
from dynamo.features.identity.rules.trust import Issuer
from dynamo.log import make_logger

FRESH_S = 300.0
"""How long a key that the issuer has withdrawn may still be accepted."""

STALE_S_MAX = 24 * 3600.0
"""How long the last fetched keys are used while the issuer is down."""

FETCH_INTERVAL_S = 2.0
"""Minimum time between fetches. Tokens with an unknown key wait for the next fetch, so that forged
tokens can neither flood the issuer nor cause the refusal of a newly rotated key."""

RETRY_S = 10.0
"""How long a failed fetch is reported without another attempt."""

WAITERS_MAX = 1000

log = make_logger()


class IssuerCache:
    def __init__(self, issuer: Issuer, client: IssuerClient) -> None:
        self.issuer = issuer
        self._client = client
        self._clock = client.http.reactor
        self._discovery = Discovery(issuer.url, "")
        self._keys: list[SigningKey] = []
        self._fetched_at = -inf
        self._failed_at = -inf
        self._error = ""
        """Why the latest fetch failed, or "" if it succeeded."""
        self._waiters: list[Deferred[None]] = []
        self.user_info_additions: set[str] = set()
        """The claims that UserInfo has added to somebody's ID token."""

    async def discover(self) -> Discovery:
        """Return the issuer's endpoints. Raises `IssuerFailed`."""
        await self._refresh_if_old()
        return self._discovery

    async def verify_signature(self, token: IdentityToken) -> None:
        """Raise `AccessDenied` or `IssuerFailed` unless the issuer has signed the token."""
        is_refreshed = await self._refresh_if_old()
        if self.can_verify(token):
            return
        if not (is_refreshed or self.issuer.keys):
            await self._refresh()  # Some issuers rotate a key without changing its ID.
            if self.can_verify(token):
                return
        if token.select_keys(self._keys):
            raise bad_token("The token's signature does not match the issuer's signing key.")
        message = f"The token's signing key {quote_value(token.key_id)} is unknown."
        if self._error:
            raise IssuerFailed(f"{message} {self._error}")
        if self.issuer.keys:
            raise bad_token(f"{message} If it is new, add the issuer again with current --keys.")
        raise bad_token(f"{message} The issuer does not publish it, or it is too weak.")

    def announces(self, claim: str) -> bool | None:
        """Return whether the last discovery document lists a claim, or None if it has no list."""
        supported_claims = self._discovery.claims_supported
        return claim in supported_claims if isinstance(supported_claims, list) else None

    async def list_keys(self) -> list[SigningKey]:
        """Return the signing keys, or none if they cannot be fetched."""
        try:
            await self._refresh_if_old()
        except IssuerFailed:
            return []
        return self._keys

    def can_verify(self, token: IdentityToken) -> bool:
        """Return True if a cached key, however old, has signed the token."""
        return token.is_signed_by(self._keys)

    async def _refresh_if_old(self) -> bool:
        if self._clock.seconds() < self._fetched_at + FRESH_S:
            return False
        await self._refresh()
        if self._clock.seconds() >= self._fetched_at + STALE_S_MAX:
            raise IssuerFailed(self._error)
        return True

    async def _refresh(self) -> None:
        """Wait for a fetch. Concurrent logins share it, and none of them can cancel it."""
        if self._clock.seconds() < self._failed_at + RETRY_S:
            return
        if len(self._waiters) >= WAITERS_MAX:
            raise IssuerFailed("Too many logins are waiting for the issuer. Try again later.")
        waiter: Deferred[None] = Deferred()
        self._waiters.append(waiter)
        if len(self._waiters) == 1:
            Deferred.fromCoroutine(self._fetch())
        await waiter

    async def _fetch(self) -> None:
        try:
            if (delay_s := self._fetched_at + FETCH_INTERVAL_S - self._clock.seconds()) > 0:
                await deferLater(self._clock, min(delay_s, FETCH_INTERVAL_S))
            self._discovery, self._keys = await self._client.fetch_metadata(self.issuer)
            self._fetched_at = self._clock.seconds()
            self._error = ""
        except DynamoError as error:
            if not self._error:
                log.warn("Logins through {url} may fail. {why}", url=self.issuer.url, why=error)
            self._failed_at = self._clock.seconds()
            self._error = str(error)
        finally:
            waiters = self._waiters
            self._waiters = []
            for waiter in waiters:
                waiter.callback(None)
