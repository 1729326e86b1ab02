"""Admin-only REST routes for OpenID Connect issuers and trust rules."""

import re
from typing import Annotated

import attrs
import msgspec
from msgspec import Meta

from dynamo.errors import OperationRefused, UnsupportedFeature
from dynamo.features.access.credentials import Credentials
from dynamo.features.access.keys import NoSuchKey
from dynamo.features.access.permissions import access_of
from dynamo.features.identity.issuer_client import IssuerClient, IssuerFailed
from dynamo.features.identity.registry import IssuerRegistry, NoSuchIssuer
from dynamo.features.identity.rules.github import OWNER_ADVICE, admits_strangers
from dynamo.features.identity.rules.identity_token import parse_key_set
from dynamo.features.identity.rules.sts_requests import (
    DURATION_S_MAX,
    DURATION_S_MIN,
    bad_parameter,
)
from dynamo.features.identity.rules.trust import Issuer, TrustRule
from dynamo.features.identity.web_identity import WebIdentityVerifier
from dynamo.http.certificates import read_authorities
from dynamo.http.errors import HttpResponse, json_response
from dynamo.http.request import AuditNote, Request
from dynamo.http.route_description import ParameterTypes, ResponseSpec, describe, documented
from dynamo.http.routes import ApiRoutes
from dynamo.rest.json_body import read_json
from dynamo.rest.parameters import NO_PARAMETERS, read_query
from dynamo.text.keys import role_arn
from dynamo.text.pem import read_certificates
from dynamo.text.setting_changes import SettingChange
from dynamo.text.urls import parse_url
from dynamo.text.values import SECONDS

BODY_BYTES_MAX = 64 * 1024
ISSUER_NAME: ParameterTypes = {"issuer": documented(str, "The name of an issuer.")}

_NO_KEYS = "has no public signing key. It needs an RSA (2048 bits or more), EC or Ed25519 key"
_Text = Annotated[str, Meta(max_length=500)]


class _NewIssuer(msgspec.Struct, forbid_unknown_fields=True):
    """An OpenID Connect issuer. It needs `audiences`, `client_id`, or both."""

    url: _Text
    """The exact value of the claim `iss` in its tokens."""

    audiences: tuple[str, ...] = ()
    """The values of the claim `aud` that STS accepts."""

    ca: str = ""
    """CA certificates in PEM format, which replace the system trust store."""

    keys: str = ""
    """The text of a JSON Web Key Set, for an issuer that the nodes cannot reach."""

    keys_url: _Text = ""
    """Replaces the `jwks_uri` of the discovery document."""

    token: str = ""
    """A bearer token for fetching the discovery document and the keys."""

    client_id: _Text = ""
    """The OAuth client of the console. It enables single sign-on."""

    client_secret: _Text = ""
    scopes: tuple[str, ...] = ("profile", "email")
    """The scopes that the console requests besides `openid`."""

    internal_url: _Text = ""
    """The address at which the nodes reach the issuer, if it differs from `url`."""

    max_session: Annotated[int, Meta(ge=DURATION_S_MIN, le=DURATION_S_MAX), SECONDS] | None = None
    """The longest duration of a new session, in seconds."""

    relaxed: bool | None = None
    """True to skip the checks of `iat`, `azp`, `iss` and a missing `email_verified`. Null keeps an
    issuer's setting, and means false for a new one."""


class _Logout(msgspec.Struct, forbid_unknown_fields=True):
    """The person or workload whose sessions are to end."""

    subject: Annotated[str, Meta(min_length=1)]
    """The claim `sub`."""


class _LoggedOut(msgspec.Struct):
    """The sessions have ended."""

    keys: list[str]
    """The IDs of the access keys that the person has created, or rotated last. They stay valid."""

    skipped_issuers: list[str]
    """The issuers with the same URL that share no known signing key. Their sessions stay valid."""


class _NewTrustRule(msgspec.Struct, forbid_unknown_fields=True):
    """Lets matching tokens act as an access key. It needs either `key_id` or `admin`."""

    issuer: str
    claims: dict[str, str]
    """A pattern for each claim. All must match. `*` stands for any text."""

    key_id: str | None = None
    admin: bool = False
    """True to grant the admin's permissions, in the console only."""


class _TrustRule(msgspec.Struct):
    """A trust rule. `key_id` and `role_arn` are null if it is for the admin."""

    id: str
    claims: dict[str, str]
    key_id: str | None
    role_arn: str | None


class _Issuer(msgspec.Struct):
    """An issuer with its trust rules, and without its secrets."""

    name: str
    url: str
    audiences: tuple[str, ...]
    keys_url: str | None
    has_fixed_keys: bool
    client_id: str | None
    scopes: tuple[str, ...]
    rules: list[_TrustRule]
    internal_url: str | None
    max_session: int | None
    relaxed: bool


class _Issuers(msgspec.Struct):
    """All issuers, by name."""

    issuers: list[_Issuer]


@attrs.define(eq=False, repr=False)
class IssuersApi:
    registry: IssuerRegistry
    client: IssuerClient
    credentials: Credentials
    identity: WebIdentityVerifier

    app = ApiRoutes()

    @app.route("/v1/issuers", methods=["GET"])
    @describe("Keys", balancing="repeat", responses={200: _Issuers})
    def list_issuers(self, request: Request) -> HttpResponse:
        """List the OpenID Connect issuers and their trust rules."""
        read_query(request, NO_PARAMETERS)
        issuers = sorted(self.registry.issuers.items())
        return json_response(_Issuers([self._describe(*item) for item in issuers]))

    @app.route("/v1/issuers/<issuer>", methods=["PUT"])
    @describe(
        "Keys",
        balancing="once",
        path=ISSUER_NAME,
        body=_NewIssuer,
        responses={200: _Issuer},
        errors=(
            IssuerFailed,
            UnsupportedFeature,
            OperationRefused("issuer_exists", "An issuer with this name has another URL."),
            OperationRefused("too_many_issuers", "The cluster has the maximum number of issuers."),
        ),
    )
    async def put_issuer(self, request: Request, issuer: str) -> HttpResponse:
        """Add an issuer, or replace all its settings. The node first fetches its signing keys."""
        access_of(request).require_permanent_key("add an issuer")
        params = await read_json(request, _NewIssuer, BODY_BYTES_MAX)
        name = _check_name(issuer)
        _check_issuer(params)
        settings = await self._build_issuer(params)
        discovery, keys = await self.client.fetch_metadata(settings)
        if not keys:
            raise IssuerFailed(f"The issuer {_NO_KEYS}.")
        if settings.client_id and not (
            discovery.authorization_endpoint and discovery.token_endpoint
        ):
            raise IssuerFailed("This issuer has no login page, so omit the client ID.")
        request.access.confirm()
        keeps_checks = params.relaxed is None
        old = self.registry.issuers.get(name)
        new = settings if old is None else settings.inherit_from(old, keeps_checks=keeps_checks)
        self._record_change(request, name, new)
        settings = await self.registry.store_issuer(name, settings, keeps_checks=keeps_checks)
        return json_response(self._describe(name, settings))

    @app.route("/v1/issuers/<issuer>", methods=["DELETE"])
    @describe(
        "Keys",
        balancing="once",
        path=ISSUER_NAME,
        responses={204: ResponseSpec(description="The issuer was removed.")},
    )
    async def delete_issuer(self, request: Request, issuer: str) -> HttpResponse:
        """Remove an issuer and its trust rules, and end their sessions."""
        read_query(request, NO_PARAMETERS)
        name = _check_name(issuer)
        self._record_change(request, name, None)
        await self.registry.remove_issuer(name)
        return HttpResponse(204, [])

    @app.route("/v1/issuers/<issuer>/logout", methods=["POST"])
    @describe(
        "Keys",
        balancing="once",
        path=ISSUER_NAME,
        body=_Logout,
        responses={200: _LoggedOut},
        errors=(
            NoSuchIssuer,
            OperationRefused("too_many_logouts", "Too many people were logged out within a day."),
        ),
    )
    async def log_out_person(self, request: Request, issuer: str) -> HttpResponse:
        """End one person's sessions, and list the access keys that they made."""
        subject = (await read_json(request, _Logout)).subject
        request.audit_note = AuditNote(target=f"{subject} at {issuer}", is_change=True)
        settings = await self.registry.fetch_issuer(_check_name(issuer))
        skipped_issuers = await self.identity.log_out(settings, subject)
        key_ids = {
            key_id
            for key_id, key in self.credentials.keys.table.keys.items()
            for author in key.list_authors(self.credentials.wall_clock())
            if (author.issuer, author.subject) == (settings.url, subject)
        }
        return json_response(_LoggedOut(sorted(key_ids), skipped_issuers))

    @app.route("/v1/trust-rules", methods=["POST"])
    @describe(
        "Keys",
        balancing="once",
        body=_NewTrustRule,
        responses={200: _TrustRule},
        errors=(
            NoSuchIssuer,
            NoSuchKey,
            OperationRefused(
                "too_many_rules", "The cluster has the maximum number of trust rules."
            ),
        ),
    )
    async def add_trust_rule(self, request: Request) -> HttpResponse:
        """Let tokens with certain claims act as an access key. Repeating this has no effect."""
        access_of(request).require_permanent_key("add a trust rule")
        params = await read_json(request, _NewTrustRule)
        _check_rule(params)
        issuer = await self.registry.fetch_issuer(_check_name(params.issuer))
        if params.admin and not issuer.client_id:
            raise bad_parameter(
                "A rule for the admin is for the console, so its issuer needs a client ID."
            )
        if admits_strangers(issuer.url, params.claims) and not any(
            (old_rule.claims, old_rule.key_id) == (params.claims, params.key_id)
            for old_rule in self.registry.list_rules(issuer).values()
        ):
            raise bad_parameter(
                "All of GitHub shares this issuer, so anybody's repository could match this rule. "
                + OWNER_ADVICE
            )
        rule = TrustRule(params.issuer, issuer.id, params.claims, params.key_id)
        rule_id = await self.registry.add_rule(rule)
        target = f"{rule_id}: {rule.issuer} {rule.claims} as {rule.key_id or 'the admin'}"
        request.audit_note = AuditNote(target=target, is_change=True)
        return json_response(_describe_rule(rule_id, rule))

    @app.route("/v1/trust-rules/<rule_id>", methods=["DELETE"])
    @describe(
        "Keys",
        balancing="once",
        path={"rule_id": documented(str, "The ID of a trust rule.")},
        responses={204: ResponseSpec(description="The rule was removed.")},
    )
    async def delete_trust_rule(self, request: Request, rule_id: str) -> HttpResponse:
        """Remove a trust rule, and end its sessions."""
        read_query(request, NO_PARAMETERS)
        if not re.fullmatch("[0-9a-f]{16}", rule_id):
            raise bad_parameter("The ID of a trust rule has 16 hexadecimal digits.")
        await self.registry.remove_rule(rule_id)
        return HttpResponse(204, [])

    async def _build_issuer(self, params: _NewIssuer) -> Issuer:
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

    def _describe(self, name: str, issuer: Issuer) -> _Issuer:
        return _Issuer(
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


def _strip_queries(issuer: _Issuer) -> _Issuer:
    """Remove the query of each URL, because it may contain a secret."""
    keys_url, internal_url = (
        url and url.partition("?")[0] for url in (issuer.keys_url, issuer.internal_url)
    )
    return msgspec.structs.replace(issuer, keys_url=keys_url, internal_url=internal_url)


def _describe_rule(rule_id: str, rule: TrustRule) -> _TrustRule:
    return _TrustRule(rule_id, rule.claims, rule.key_id, rule.key_id and role_arn(rule.key_id))


def _check_name(name: str) -> str:
    if not re.fullmatch(r"\w[\w.-]{0,63}", name, re.ASCII):
        raise bad_parameter("The name of an issuer has 1 to 64 letters, digits, dots, - or _.")
    return name


def _check_issuer(params: _NewIssuer) -> None:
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


def _check_rule(params: _NewTrustRule) -> None:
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
