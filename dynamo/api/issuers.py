"""Identity providers, trust rules and single sign-on."""

from typing import Annotated

import msgspec
from msgspec import Meta

from ..text.values import SECONDS
from .route import Body, route

DURATION_S_MIN = 900
DURATION_S_MAX = 12 * 3600

_Text = Annotated[str, Meta(max_length=500)]


class NewIssuer(Body):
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


class Logout(Body):
    """The person or workload whose sessions are to end."""

    subject: Annotated[str, Meta(min_length=1)]
    """The claim `sub`."""


class LoggedOut(msgspec.Struct):
    """The sessions have ended."""

    keys: list[str]
    """The IDs of the access keys that the person has created, or rotated last. They stay valid."""

    skipped_issuers: list[str]
    """The issuers with the same URL that share no known signing key. Their sessions stay valid."""


class NewTrustRule(Body):
    """Lets matching tokens act as an access key. It needs either `key_id` or `admin`."""

    issuer: str
    claims: dict[str, str]
    """A pattern for each claim. All must match. `*` stands for any text."""

    key_id: str | None = None
    admin: bool = False
    """True to grant the admin's permissions, in the console only."""


class TrustRuleJson(msgspec.Struct):
    """A trust rule. `key_id` and `role_arn` are null if it is for the admin."""

    id: str
    claims: dict[str, str]
    key_id: str | None
    role_arn: str | None


class IssuerJson(msgspec.Struct):
    """An issuer with its trust rules, and without its secrets."""

    name: str
    url: str
    audiences: tuple[str, ...]
    keys_url: str | None
    has_fixed_keys: bool
    client_id: str | None
    scopes: tuple[str, ...]
    rules: list[TrustRuleJson]
    internal_url: str | None
    max_session: int | None
    relaxed: bool


class Issuers(msgspec.Struct):
    """All issuers, by name."""

    issuers: list[IssuerJson]


class SignInOptions(msgspec.Struct):
    """The names of the issuers that have a client ID."""

    issuers: list[str]


class SignInStart(Body):
    """The console's address, which must be registered with the issuer."""

    redirect_uri: Annotated[str, Meta(max_length=1000)]


class SignInRedirect(msgspec.Struct):
    """The issuer's login page, and the values that the browser keeps until it returns."""

    url: str
    state: str
    verifier: str


class SignInCode(SignInStart):
    """The issuer's response. The client must first compare its `state` with the stored one."""

    code: str
    verifier: str
    iss: str | None = None
    """The parameter `iss` of the response, if it has one (RFC 9207)."""


class SignInSession(msgspec.Struct):
    """Temporary credentials for an access key, or for the admin if `key_id` is null."""

    key_id: str | None
    name: str
    credential: str
    """The value for `Authorization: Bearer`."""


class SignInSessions(msgspec.Struct):
    """One session for each access key as which the user may act."""

    sessions: list[SignInSession]


@route("GET", "/v1/issuers")
def list_issuers() -> Issuers:
    """List the OpenID Connect issuers and their trust rules."""


@route("PUT", "/v1/issuers/<issuer>")
def put_issuer(issuer: str, body: NewIssuer) -> IssuerJson:
    """Add an issuer, or replace all its settings. The node first fetches its signing keys."""


@route("DELETE", "/v1/issuers/<issuer>", "The issuer was removed.")
def delete_issuer(issuer: str) -> None:
    """Remove an issuer and its trust rules, and end their sessions."""


@route("POST", "/v1/issuers/<issuer>/logout")
def log_out_person(issuer: str, body: Logout) -> LoggedOut:
    """End one person's sessions, and list the access keys that they made."""


@route("POST", "/v1/trust-rules")
def add_trust_rule(body: NewTrustRule) -> TrustRuleJson:
    """Let tokens with certain claims act as an access key. Repeating this has no effect."""


@route("DELETE", "/v1/trust-rules/<rule_id>", "The rule was removed.")
def delete_trust_rule(rule_id: str) -> None:
    """Remove a trust rule, and end its sessions."""


@route("GET", "/v1/sign-in")
def list_sign_in_options() -> SignInOptions:
    """List the issuers that the console's login page offers."""


@route("POST", "/v1/sign-in/<issuer>/start")
def start_sign_in(issuer: str, body: SignInStart) -> SignInRedirect:
    """Get the address of an issuer's login page."""


@route("POST", "/v1/sign-in/<issuer>/finish")
def finish_sign_in(issuer: str, body: SignInCode) -> SignInSessions:
    """Exchange an authorization code for temporary credentials."""
