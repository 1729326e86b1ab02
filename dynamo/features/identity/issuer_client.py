"""The requests that a node sends to an issuer: discovery, signing keys and the code exchange."""

import base64
from contextlib import suppress
from typing import Any, cast
from urllib.parse import quote, urlencode

import attrs
import msgspec

from dynamo.errors import CallersFault, NotReady
from dynamo.features.deliveries.http_client.client import HttpClientFactory
from dynamo.features.deliveries.interfaces import DeliveryFailed
from dynamo.features.deliveries.rules.addresses import parse_ip_literal
from dynamo.features.encryption.sealing_keys import SealingKeyring
from dynamo.features.identity.rules.identity_token import SigningKey, parse_key_set, quote_value
from dynamo.features.identity.rules.trust import Claims, Issuer
from dynamo.text.urls import TargetUrl, parse_url

TIMEOUT_S = 10.0
RESPONSE_BYTES_MAX = 512 * 1024

_NEEDS_TOKEN = " If it requires a bearer token, add it again with a valid --token-file."


class IssuerFailed(CallersFault):
    """The issuer is unreachable, rejected a request, or sent an invalid response."""

    code = "issuer_unreachable"
    http_status = 409  # After a 5xx status, a load balancer would avoid this healthy node.


class Discovery(msgspec.Struct, frozen=True):
    """The fields of `/.well-known/openid-configuration` that a node uses."""

    issuer: str
    jwks_uri: str
    authorization_endpoint: str | None = None
    token_endpoint: str | None = None
    userinfo_endpoint: str | None = None
    token_endpoint_auth_methods_supported: list[str] | None = None
    claims_supported: Any = None
    authorization_response_iss_parameter_supported: Any = None

    def rebase_endpoints(self, public_url: str, internal_url: str) -> Discovery:
        """Give browsers the issuer's public address, and the nodes its internal one."""
        return msgspec.structs.replace(
            self,
            authorization_endpoint=_rebase_url(
                self.authorization_endpoint, internal_url, public_url
            ),
            jwks_uri=_rebase_url(self.jwks_uri, public_url, internal_url),
            token_endpoint=_rebase_url(self.token_endpoint, public_url, internal_url),
            userinfo_endpoint=_rebase_url(self.userinfo_endpoint, public_url, internal_url),
        )


class TokenResponse(msgspec.Struct, frozen=True):
    id_token: str
    access_token: str = ""


class _OAuthError(msgspec.Struct):
    error: str
    error_description: str = ""


@attrs.define(eq=False, repr=False)
class IssuerClient:
    """Sends requests with the webhooks' treq client. All methods raise `IssuerFailed`."""

    http: HttpClientFactory
    sealing: SealingKeyring
    trusts_network: bool

    def check_url(self, text: str) -> TargetUrl:
        """Parse an endpoint. Over plain HTTP, anybody on the path could supply signing keys."""
        try:
            url = parse_url(text)
        except ValueError as error:
            raise IssuerFailed(f"The URL {quote_value(text)} {error}.") from None
        address = parse_ip_literal(url.host)
        is_local = address.is_loopback if address else url.host == "localhost"
        if url.scheme != "https" and not (is_local or self.trusts_network):
            raise IssuerFailed(
                f"{url.origin} does not use TLS. Use https. On a trusted network, you can start "
                "the nodes with DYNAMO_TLS_REQUIRED=false."
            )
        return url

    async def fetch_metadata(self, issuer: Issuer) -> tuple[Discovery, list[SigningKey]]:
        """Return the endpoints and signing keys. Fetch only what the issuer's settings lack."""
        headers = _bearer_header(self._unseal(issuer, issuer.token))
        discovery = Discovery(issuer.url, issuer.keys_url)
        if issuer.client_id or not (issuer.keys or issuer.keys_url):
            base_url = (issuer.internal_url or issuer.url).rstrip("/")
            url = f"{base_url}/.well-known/openid-configuration"
            discovery = await self._request(issuer, url, Discovery, headers, advice=_NEEDS_TOKEN)
            if discovery.issuer != issuer.url:
                raise IssuerFailed(
                    f"The discovery document names the issuer {quote_value(discovery.issuer)} "
                    f"instead of {issuer.url!r}. Add the issuer with exactly that URL. If the "
                    "nodes cannot reach it, also give --internal-url, --keys-url or --keys."
                )
            discovery = discovery.rebase_endpoints(issuer.url.rstrip("/"), base_url)
        if issuer.keys:
            return discovery, parse_key_set(issuer.keys.encode())
        keys_url = issuer.keys_url or discovery.jwks_uri
        key_set = await self._request(issuer, keys_url, bytes, headers, advice=_NEEDS_TOKEN)
        try:
            return discovery, parse_key_set(key_set)
        except ValueError as error:
            raise IssuerFailed(f"The issuer's key set {error}.") from None

    async def exchange_code(
        self, issuer: Issuer, discovery: Discovery, fields: dict[str, str]
    ) -> TokenResponse:
        """Redeem an authorization code (RFC 6749, section 4.1.3)."""
        form = {"grant_type": "authorization_code", **fields}
        headers = {b"content-type": b"application/x-www-form-urlencoded"}
        secret = self._unseal(issuer, issuer.client_secret)
        methods = discovery.token_endpoint_auth_methods_supported
        if not secret:
            form["client_id"] = issuer.client_id
        elif methods and "client_secret_basic" not in methods:
            form |= {"client_id": issuer.client_id, "client_secret": secret}
        else:
            user_password = f"{quote(issuer.client_id, safe='')}:{quote(secret, safe='')}"
            headers[b"authorization"] = b"Basic " + base64.b64encode(user_password.encode())
        url = discovery.token_endpoint or ""
        return await self._request(issuer, url, TokenResponse, headers, urlencode(form).encode())

    async def fetch_user_info(
        self, issuer: Issuer, url: str, access_token: str, timeout_s: float
    ) -> Claims | str:
        """Return the claims, or the token that contains them if the issuer signs its response."""
        body = await self._request(
            issuer, url, bytes, _bearer_header(access_token), timeout_s=timeout_s
        )
        try:
            return msgspec.json.decode(body, type=dict[str, Any])
        except ValueError, msgspec.MsgspecError, RecursionError:
            return body.decode("latin-1").strip()

    async def _request[T](
        self,
        issuer: Issuer,
        url: str,
        response_type: type[T],
        headers: dict[bytes, bytes],
        body: bytes = b"",
        advice: str = "",
        timeout_s: float = TIMEOUT_S,
    ) -> T:
        """Send a request. `advice` ends the message if the issuer denies access."""
        target = self.check_url(url)
        error_prefix = f"The request to {target.origin}{target.path.partition('?')[0]} failed."
        client = self.http.make_client(url, ca=issuer.ca, timeout_s=timeout_s)
        try:
            response = await client.request(
                b"POST" if body else b"GET",
                target.path.encode(),
                {b"accept": b"application/json, */*", b"user-agent": b"dynamo", **headers},
                body,
                response_bytes_max=RESPONSE_BYTES_MAX,
            )
        except DeliveryFailed as error:
            raise IssuerFailed(f"{error_prefix} {error}") from None
        finally:
            client.close_idle()
        if response.status != 200:
            explanation = _explain_status(response.status, response.body, advice)
            raise IssuerFailed(f"{error_prefix} {explanation}")
        if response.is_truncated:
            raise IssuerFailed(f"{error_prefix} The response is incomplete or too large.")
        if response_type is bytes:
            return cast("T", response.body)
        try:
            return msgspec.json.decode(response.body, type=response_type)
        except (ValueError, msgspec.MsgspecError, RecursionError) as error:
            raise IssuerFailed(f"{error_prefix} The response is invalid: {error}.") from None

    def _unseal(self, issuer: Issuer, sealed_secret: bytes) -> str:
        secret = self.sealing.unseal(issuer.url, sealed_secret) if sealed_secret else ""
        if secret is None:
            raise NotReady(f"This node cannot decrypt the credentials for {issuer.url}.")
        return secret


def _rebase_url(url: str | None, old_base: str, new_base: str) -> str:
    url = url or ""
    return new_base + url.removeprefix(old_base) if url.startswith(f"{old_base}/") else url


def _bearer_header(token: str) -> dict[bytes, bytes]:
    return {b"authorization": f"Bearer {token}".encode()} if token else {}


def _explain_status(status: int, body: bytes, advice: str) -> str:
    message = f"The issuer responded with status {status}"
    with suppress(ValueError, msgspec.MsgspecError, RecursionError):
        oauth_error = msgspec.json.decode(body, type=_OAuthError)
        reason = ": ".join(filter(None, (oauth_error.error, oauth_error.error_description)))
        return f"{message}: {quote_value(reason)}."
    return f"{message}.{advice if status in (401, 403) else ''}"
