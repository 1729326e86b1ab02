"""The console's single sign-on: the authorization code flow with PKCE (RFC 7636).

The browser keeps the state and the code verifier, so each step can reach a different node.
"""

import base64
import hashlib
from collections import Counter
from collections.abc import Iterable
from urllib.parse import quote, urlencode

import attrs

from dynamo.api import issuers as api
from dynamo.errors import AccessDenied, UnsupportedFeature
from dynamo.features.access.enforced_access import EnforcedRequestAccess
from dynamo.features.access.gate import AccessGate
from dynamo.features.access.permissions import access_of
from dynamo.features.identity.issuer_client import IssuerFailed
from dynamo.features.identity.issuers_api import ISSUER_NAME
from dynamo.features.identity.registry import NoSuchIssuer
from dynamo.features.identity.rules.claims import KnownClaims
from dynamo.features.identity.rules.identity_token import (
    IdentityToken,
    bad_token,
    parse_token,
    quote_value,
)
from dynamo.features.identity.rules.trust import RELAXING_ADVICE, Issuer
from dynamo.features.identity.sessions import SessionManager, VerifiedLogin
from dynamo.features.identity.user_info import UserInfoReader
from dynamo.features.identity.web_identity import WebIdentityVerifier
from dynamo.http.request import AuditNote, Request
from dynamo.http.route_description import READ_ONLY, describe
from dynamo.http.routes import ApiRoutes
from dynamo.rest.json_body import json_up_to
from dynamo.rest.serving import NO_STORE, Reply, serve

SESSION_S = 8 * 3600
BODY_BYTES_MAX = 16 * 1024
EXCHANGES_MAX = 64
"""Maximum concurrent code exchanges per issuer. Anonymous clients can start them."""

_ERRORS = (NoSuchIssuer, IssuerFailed, UnsupportedFeature)


def _audit_as_change(request: Request) -> None:
    request.audit_note = AuditNote(is_change=True)


@attrs.define(eq=False, repr=False)
class SignInApi:
    identity: WebIdentityVerifier
    user_info: UserInfoReader
    sessions: SessionManager
    gate: AccessGate | None
    _exchanges: Counter[str] = attrs.Factory(Counter)

    app = ApiRoutes()

    @serve(app, api.list_sign_in_options)
    @describe("Keys", needs="identity", balancing="repeat")
    def list_sign_in_options(self, request: Request) -> Reply[api.SignInOptions]:
        names = [
            name for name, issuer in self.identity.registry.issuers.items() if issuer.client_id
        ]
        return Reply(api.SignInOptions(sorted(names)), NO_STORE)

    @serve(app, api.start_sign_in)
    @describe(
        "Keys",
        balancing="once",
        path=ISSUER_NAME,
        needs="identity",
        errors=_ERRORS,
        unaudited=READ_ONLY,
    )
    async def start_sign_in(
        self, request: Request, issuer: str, body: api.SignInStart
    ) -> Reply[api.SignInRedirect]:
        settings = self._find_issuer(request, issuer)
        endpoint = (await self.identity.cache_of(settings).discover()).authorization_endpoint or ""
        self.identity.client.check_url(endpoint)
        random_bytes = self.identity.credentials.keys.random_bytes
        state = random_bytes(16).hex()
        verifier = random_bytes(32).hex()
        parameters = {
            "response_type": "code",
            "client_id": settings.client_id,
            "redirect_uri": body.redirect_uri,
            "scope": " ".join(dict.fromkeys(("openid", *settings.scopes))),
            "state": state,
            "nonce": _derive_nonce(verifier),
            "code_challenge": _sha256_base64(verifier),
            "code_challenge_method": "S256",
        }
        url = endpoint + ("&" if "?" in endpoint else "?") + urlencode(parameters, quote_via=quote)
        return Reply(api.SignInRedirect(url, state, verifier), NO_STORE)

    @serve(app, api.finish_sign_in, json_up_to(BODY_BYTES_MAX), first=_audit_as_change)
    @describe(
        "Keys",
        balancing="once",
        path=ISSUER_NAME,
        needs="identity",
        errors=(*_ERRORS, bad_token("The issuer's ID token failed a check.")),
        unmanaged="It needs a code from the issuer, and changes no permission.",
    )
    async def finish_sign_in(
        self, request: Request, issuer: str, body: api.SignInCode
    ) -> Reply[api.SignInSessions]:
        settings = self._find_issuer(request, issuer)
        if body.iss not in (None, settings.url):
            raise bad_token(f"The response came from another issuer, {quote_value(body.iss)}.")
        if self._exchanges[issuer] >= EXCHANGES_MAX:
            raise IssuerFailed("Too many logins are waiting for the issuer. Try again later.")
        self._exchanges[issuer] += 1
        try:
            claims = await self._fetch_claims(settings, body)
        finally:
            self._exchanges -= Counter([issuer])
        access_of(request).attribute_to(claims.to_person(issuer))
        logins = self.identity.match_rules(settings, settings.client_id, claims, is_console=True)
        if not logins:
            raise AccessDenied("access_denied", self.identity.explain_mismatch(settings, claims))
        sessions = await self._issue_sessions(request, logins.values())
        return Reply(api.SignInSessions(sessions), NO_STORE)

    def _find_issuer(self, request: Request, name: str) -> Issuer:
        """Return an issuer, after checking that this node can issue credentials to the client."""
        issuer = self.identity.registry.issuers.get(name)
        if issuer is None or not issuer.client_id:
            raise NoSuchIssuer(name)
        if self.gate is None:
            raise UnsupportedFeature("This node has `access: open`, so nobody needs to log in.")
        if not (self.gate.credentials.trusts_network or request.is_tls_or_loopback()):
            raise AccessDenied("not_private", "Single sign-on needs TLS. Use https.")
        return issuer

    async def _fetch_claims(self, issuer: Issuer, params: api.SignInCode) -> KnownClaims:
        """Redeem the code, and return the user's verified claims."""
        client = self.identity.client
        cache = self.identity.cache_of(issuer)
        discovery = await cache.discover()
        announces_iss = discovery.authorization_response_iss_parameter_supported is True
        if issuer.is_strict and announces_iss and params.iss is None:
            raise _strictness_error(
                "The response lacks the parameter `iss`, which the issuer announces."
            )
        form = {
            "code": params.code,
            "code_verifier": params.verifier,
            "redirect_uri": params.redirect_uri,
        }
        response = await client.exchange_code(issuer, discovery, form)
        token = parse_token(response.id_token)
        token.check_validity_period(self.identity.credentials.wall_clock())
        _require_login_token(token, issuer, params.verifier)
        await cache.verify_signature(token)
        return await self.user_info.complete_claims(
            issuer, token, discovery.userinfo_endpoint, response.access_token
        )

    async def _issue_sessions(
        self, request: Request, logins: Iterable[VerifiedLogin]
    ) -> list[api.SignInSession]:
        """Skip keys that are expired or disabled, and raise `AccessDenied` if none remains."""
        assert self.gate is not None
        credentials = self.gate.credentials
        sessions = []
        refusals = []
        for login in logins:
            try:
                issued_credentials = await self.sessions.issue(login, duration_s=SESSION_S)
                client = credentials.open_session(issued_credentials.id, issued_credentials.token)
            except AccessDenied as error:
                refusals.append(error)
                continue
            # For the audit log.
            request.access = EnforcedRequestAccess(self.gate.state, client, request)
            name = credentials.keys.table.keys[login.key_id].name if login.key_id else "admin"
            sessions.append(api.SignInSession(login.key_id, name, issued_credentials.bearer))
        if not sessions:
            raise refusals[0]
        return sorted(sessions, key=lambda session: session.name)


def _require_login_token(token: IdentityToken, issuer: Issuer, verifier: str) -> None:
    """Check that an ID token was issued for this login (OpenID Connect Core, section 3.1.3.7)."""
    claims = token.claims
    if claims["iss"] != issuer.url:
        raise bad_token(f"The token's issuer {quote_value(claims['iss'])} is not {issuer.url!r}.")
    client_id = issuer.client_id
    if not token.find_audience([client_id]) or claims.get("azp", client_id) != client_id:
        raise bad_token(f"The token's audience or authorized party is not {client_id!r}.")
    if claims.get("nonce") != _derive_nonce(verifier):
        raise bad_token("The token's nonce belongs to another login. Log in again.")
    if not issuer.is_strict:
        return
    if "azp" not in claims and not {client_id, *issuer.audiences}.issuperset(token.audiences):
        raise _strictness_error("The token has further audiences, but no authorized party (`azp`).")
    if token.issued_at is None:
        raise _strictness_error("The token lacks the claim `iat`, which an ID token must have.")


def _strictness_error(cause: str) -> AccessDenied:
    return bad_token(f"{cause} {RELAXING_ADVICE}")


def _derive_nonce(verifier: str) -> str:
    """Tie the ID token to the verifier, which protects the code even if the issuer ignores PKCE."""
    return _sha256_base64(f"nonce {verifier}")


def _sha256_base64(text: str) -> str:
    return base64.urlsafe_b64encode(hashlib.sha256(text.encode()).digest(), padded=False).decode()
