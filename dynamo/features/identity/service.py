"""Builds temporary credentials and single sign-on for a node."""

from dynamo.features.access.service import AccessControl
from dynamo.features.deliveries.http_client.client import HttpClientFactory
from dynamo.features.identity.issuer_client import IssuerClient
from dynamo.features.identity.issuers_api import IssuersApi
from dynamo.features.identity.registry import IssuerRegistry
from dynamo.features.identity.sessions import SessionManager
from dynamo.features.identity.sign_in_api import SignInApi
from dynamo.features.identity.user_info import UserInfoReader
from dynamo.features.identity.web_identity import WebIdentityVerifier
from dynamo.http.routes import ApiRoutes


class IdentityService:
    def __init__(self, access: AccessControl, http: HttpClientFactory) -> None:
        self._access = access
        registry = IssuerRegistry(access.keys.buckets)
        self.sessions = SessionManager(access.credentials, registry)
        access.credentials.sessions = self.sessions
        access.policy_problems.issuers = registry
        client = IssuerClient(http, access.keys.sealing, access.credentials.trusts_network)
        self.web_identity = WebIdentityVerifier(registry, client, access.credentials)

    def routes(self) -> tuple[ApiRoutes, ...]:
        identity = self.web_identity
        return (
            IssuersApi(identity.registry, identity.client, self._access.credentials, identity).app,
            SignInApi(identity, UserInfoReader(identity), self.sessions, self._access.gate).app,
        )
