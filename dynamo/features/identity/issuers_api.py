"""Admin-only REST routes for OpenID Connect issuers and trust rules."""

import re

import attrs
import msgspec

from dynamo.api import issuers as api
from dynamo.errors import OperationRefused, UnsupportedFeature
from dynamo.features.access.credentials import Credentials
from dynamo.features.access.keys import NoSuchKey
from dynamo.features.access.permissions import permanent_key_to
from dynamo.features.identity.issuer_client import IssuerClient, IssuerFailed
from dynamo.features.identity.registry import IssuerRegistry, NoSuchIssuer
from dynamo.features.identity.rules.github import OWNER_ADVICE, admits_strangers
from dynamo.features.identity.rules.identity_token import parse_key_set
from dynamo.features.identity.rules.sts_requests import bad_parameter
from dynamo.features.identity.rules.trust import Issuer, TrustRule
from dynamo.features.identity.web_identity import WebIdentityVerifier
from dynamo.http.certificates import read_authorities
from dynamo.http.request import AuditNote, Request
from dynamo.http.route_description import ParameterTypes, describe, documented
from dynamo.http.routes import ApiRoutes
from dynamo.rest.json_body import json_up_to
from dynamo.rest.serving import serve
from dynamo.text.keys import role_arn
from dynamo.text.pem import read_certificates
from dynamo.text.setting_changes import SettingChange
from dynamo.text.urls import parse_url

BODY_BYTES_MAX = 64 * 1024
ISSUER_NAME: ParameterTypes = {"issuer": documented(str, "The name of an issuer.")}

_NO_KEYS = "has no public signing key. It needs an RSA (2048 bits or more), EC or Ed25519 key"


@attrs.define(eq=False, repr=False)
class IssuersApi:
    registry: IssuerRegistry
    client: IssuerClient
    credentials: Credentials
    identity: WebIdentityVerifier

    app = ApiRoutes()

    @serve(app, api.list_issuers)
    @describe("Keys", balancing="repeat")
    def list_issuers(self, request: Request) -> api.Issuers:
        issuers = sorted(self.registry.issuers.items())
        return api.Issuers([self._describe(*item) for item in issuers])

    @serve(app, api.put_issuer, json_up_to(BODY_BYTES_MAX), first=permanent_key_to("add an issuer"))
    @describe(
        "Keys",
        balancing="once",
        path=ISSUER_NAME,
        errors=(
            IssuerFailed,
            UnsupportedFeature,
            OperationRefused("issuer_exists", "An issuer with this name has another URL."),
            OperationRefused("too_many_issuers", "The cluster has the maximum number of issuers."),
        ),
    )
    async def put_issuer(
        self, request: Request, issuer: str, body: api.NewIssuer
    ) -> api.IssuerJson:
        name = _check_name(issuer)
        _check_issuer(body)
        settings = await self._build_issuer(body)
        discovery, keys = await self.client.fetch_metadata(settings)
        if not keys:
            raise IssuerFailed(f"The issuer {_NO_KEYS}.")
        if settings.client_id and not (
            discovery.authorization_endpoint and discovery.token_endpoint
        ):
            raise IssuerFailed("This issuer has no login page, so omit the client ID.")
        request.access.confirm()
        keeps_checks = body.relaxed is None
        old = self.registry.issuers.get(name)
        new = settings if old is None else settings.inherit_from(old, keeps_checks=keeps_checks)
        self._record_change(request, name, new)
        settings = await self.registry.store_issuer(name, settings, keeps_checks=keeps_checks)
        return self._describe(name, settings)

    @serve(app, api.delete_issuer)
    @describe("Keys", balancing="once", path=ISSUER_NAME)
    async def delete_issuer(self, request: Request, issuer: str) -> None:
        name = _check_name(issuer)
        self._record_change(request, name, None)
        await self.registry.remove_issuer(name)

    @serve(app, api.log_out_person)
    @describe(
        "Keys",
        balancing="once",
        path=ISSUER_NAME,
        errors=(
            NoSuchIssuer,
            OperationRefused("too_many_logouts", "Too many people were logged out within a day."),
        ),
    )
    async def log_out_person(
        self, request: Request, issuer: str, body: api.Logout
    ) -> api.LoggedOut:
        subject = (body).subject
        request.audit_note = AuditNote(target=f"{subject} at {issuer}", is_change=True)
        settings = await self.registry.fetch_issuer(_check_name(issuer))
        skipped_issuers = await self.identity.log_out(settings, subject)
        key_ids = {
            key_id
            for key_id, key in self.credentials.keys.table.keys.items()
            for author in key.list_authors(self.credentials.wall_clock())
            if (author.issuer, author.subject) == (settings.url, subject)
        }
        return api.LoggedOut(sorted(key_ids), skipped_issuers)

    @serve(app, api.add_trust_rule, first=permanent_key_to("add a trust rule"))
    @describe(
        "Keys",
        balancing="once",
        errors=(
            NoSuchIssuer,
            NoSuchKey,
            OperationRefused(
                "too_many_rules", "The cluster has the maximum number of trust rules."
            ),
        ),
    )
    async def add_trust_rule(self, request: Request, body: api.NewTrustRule) -> api.TrustRuleJson:
        _check_rule(body)
        issuer = await self.registry.fetch_issuer(_check_name(body.issuer))
        if body.admin and not issuer.client_id:
            raise bad_parameter(
                "A rule for the admin is for the console, so its issuer needs a client ID."
            )
        if admits_strangers(issuer.url, body.claims) and not any(
            (old_rule.claims, old_rule.key_id) == (body.claims, body.key_id)
            for old_rule in self.registry.list_rules(issuer).values()
        ):
            raise bad_parameter(
                "All of GitHub shares this issuer, so anybody's repository could match this rule. "
                + OWNER_ADVICE
            )
        rule = TrustRule(body.issuer, issuer.id, body.claims, body.key_id)
        rule_id = await self.registry.add_rule(rule)
        target = f"{rule_id}: {rule.issuer} {rule.claims} as {rule.key_id or 'the admin'}"
        request.audit_note = AuditNote(target=target, is_change=True)
        return _describe_rule(rule_id, rule)

    @serve(app, api.delete_trust_rule)
    @describe(
        "Keys", balancing="once", path={"rule_id": documented(str, "The ID of a trust rule.")}
    )
    async def delete_trust_rule(self, request: Request, rule_id: str) -> None:
        if not re.fullmatch("[0-9a-f]{16}", rule_id):
            raise bad_parameter("The ID of a trust rule has 16 hexadecimal digits.")
        await self.registry.remove_rule(rule_id)

    async def _build_issuer(self, params: api.NewIssuer) -> Issuer:
        async def seal(secret: str) -> bytes:
            return await self.credentials.keys.sealing.seal(params.url, secret) if secret else b""

        return Issuer(
            id=self.credentials.keys.random_bytes(8).hex(),
            url=params.url,
            audiences=params.audiences,
            ca=params.ca and _read_ca(params.ca),
            keys=params.keys and _read_public_keys(params.keys),
            keys_url=params.keys_url,
            token=await seal(params.token),
            client_id=params.client_id,
            client_secret=await seal(params.client_secret),
            scopes=params.scopes if params.client_id else (),
            internal_url=params.internal_url,
            session_s_max=params.max_session,
            is_strict=not params.relaxed,
        )

    def _record_change(self, request: Request, name: str, new: Issuer | None) -> None:
        old_value, new_value = (
            None if issuer is None else _strip_queries(self._describe(name, issuer))
            for issuer in (self.registry.issuers.get(name), new)
        )
        request.record_change(SettingChange(f"issuer {name}", old_value, new_value))

    def _describe(self, name: str, issuer: Issuer) -> api.IssuerJson:
        return api.IssuerJson(
            name=name,
            url=issuer.url,
            audiences=issuer.audiences,
            keys_url=issuer.keys_url or None,
            has_fixed_keys=bool(issuer.keys),
            client_id=issuer.client_id or None,
            scopes=issuer.scopes,
            rules=[_describe_rule(*item) for item in self.registry.list_rules(issuer).items()],
            internal_url=issuer.internal_url or None,
            max_session=issuer.session_s_max,
            relaxed=not issuer.is_strict,
        )


def _strip_queries(issuer: api.IssuerJson) -> api.IssuerJson:
    """Remove the query of each URL, because it may contain a secret."""
    keys_url, internal_url = (
        url and url.partition("?")[0] for url in (issuer.keys_url, issuer.internal_url)
    )
    return msgspec.structs.replace(issuer, keys_url=keys_url, internal_url=internal_url)


def _describe_rule(rule_id: str, rule: TrustRule) -> api.TrustRuleJson:
    return api.TrustRuleJson(
        rule_id, rule.claims, rule.key_id, rule.key_id and role_arn(rule.key_id)
    )


def _check_name(name: str) -> str:
    if not re.fullmatch(r"\w[\w.-]{0,63}", name, re.ASCII):
        raise bad_parameter("The name of an issuer has 1 to 64 letters, digits, dots, - or _.")
    return name


def _check_issuer(params: api.NewIssuer) -> None:
    for url in (params.url, *filter(None, (params.keys_url, params.internal_url))):
        try:
            parse_url(url)
        except ValueError as error:
            raise bad_parameter(f"The URL {error}.") from None
    if re.search(r"[?#]|/\.well-known/", params.url):
        raise bad_parameter(
            "Give the URL as in the claim `iss`, without /.well-known/... or a query."
        )
    if not (params.audiences or params.client_id):
        raise bad_parameter(
            "An issuer needs an audience for STS, a client ID for the console, or both."
        )
    if not all(value and value.isprintable() for value in params.audiences + params.scopes):
        raise bad_parameter("An audience or scope is empty, or contains a control character.")
    if params.client_secret and not params.client_id:
        raise bad_parameter("A client secret needs a client ID.")
    if params.keys and params.keys_url:
        raise bad_parameter("Give either the signing keys or their URL.")
    if not re.fullmatch("[!-~]*", params.token):
        raise bad_parameter("The bearer token contains an invalid character. Copy it again.")


def _check_rule(params: api.NewTrustRule) -> None:
    if params.admin == (params.key_id is not None):
        raise bad_parameter("Give either key_id or admin.")
    if not all(name and pattern for name, pattern in params.claims.items()):
        raise bad_parameter("Each claim needs a name and a value.")
    if not any(pattern.strip("*") for pattern in params.claims.values()):
        raise bad_parameter(
            "This rule would match every user of the issuer. Require a value of a claim."
        )


def _read_ca(text: str) -> str:
    try:
        certificates = read_certificates(text.encode())
        read_authorities(certificates)
    except ValueError as error:
        raise bad_parameter(f"ca {error}.") from None
    return certificates


def _read_public_keys(text: str) -> str:
    try:
        keys = parse_key_set(text.encode())
    except ValueError as error:
        raise bad_parameter(f"The key set {error}.") from None
    if not keys:
        raise bad_parameter(f"The key set {_NO_KEYS}.")
    return msgspec.json.encode({"keys": keys}).decode()
