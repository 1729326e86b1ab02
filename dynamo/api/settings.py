"""The settings of a bucket. CORS rules, websites and access blocks are stored in this form too."""

from collections.abc import Sequence
from typing import Annotated, Any, Literal, TypedDict

import msgspec
from msgspec import UNSET, Meta, UnsetType

from ..text.setting_changes import ChangeWarning
from ..text.values import DAYS
from .limits import KEY_BYTES_MAX
from .locks import Mode
from .route import Body, route
from .versions import Versioning

DAYS_MAX = 2**31 - 1
NONCURRENT_KEPT_MAX = 100

_Days = Annotated[int, Meta(ge=1, le=DAYS_MAX), DAYS]

_OLD_VERSIONS_HELP = (
    'a rule like {"days": 30}, with at least 1 day '
    f'and optionally "kept" from 1 to {NONCURRENT_KEPT_MAX}'
)

_EXPIRY_HELP = 'a list like [{"prefix": "logs/", "days": 30}], with at least 1 day'


class OldVersions(Body):
    days: _Days
    """Days for which a version is retained after it becomes noncurrent."""

    kept: Annotated[int, Meta(ge=1, le=NONCURRENT_KEPT_MAX)] | None = None
    """Noncurrent versions of each file that are retained regardless of age."""


NewOldVersions = Annotated[OldVersions, Meta(description=_OLD_VERSIONS_HELP)]


class Expiry(Body):
    days: _Days
    prefix: Annotated[str, Meta(max_length=KEY_BYTES_MAX)] = ""


NewExpiry = Annotated[list[Expiry], Meta(description=_EXPIRY_HELP)]
_CORS_DESCRIPTION = 'a list like [{"origins": ["https://example.com"], "methods": ["GET"]}]'

_XmlText = Annotated[
    str,
    Meta(
        pattern=r"^[^\x00-\x08\x0b\x0c\x0e-\x1f]*$", description="text without control characters"
    ),
]


class PublicAccessBlock(msgspec.Struct, frozen=True):
    """S3's PublicAccessBlock configuration."""

    block_public_acls: bool = False

    ignore_public_acls: bool = False

    block_public_policy: bool = False

    restrict_public_buckets: bool = False
    """If the bucket policy is public, ignore its Allow statements."""


class CorsRule(msgspec.Struct, frozen=True, omit_defaults=True):
    """A CORS rule."""

    origins: tuple[str, ...]
    """Allowed origins, such as `https://example.com`, each with at most one `*` wildcard."""

    methods: tuple[str, ...]
    headers: tuple[str, ...] = ()
    """Allowed request headers, each with at most one `*` wildcard."""

    exposed: tuple[str, ...] = ()
    """Response headers that scripts may read."""

    max_age_s: int | None = None
    """Seconds for which the browser may cache the preflight response."""

    id: str = ""


class Redirect(msgspec.Struct, frozen=True, omit_defaults=True):
    """A redirect target. Omitted parts are taken from the request."""

    host: str = ""
    protocol: str = ""
    key: str | None = None
    prefix: str | None = None
    """Replaces the prefix that the rule matched."""
    status: int | None = None


class RedirectRule(msgspec.Struct, frozen=True, omit_defaults=True):
    """Redirects keys that begin with `prefix`. If `error` is set, only on that HTTP status."""

    redirect: Redirect
    prefix: str | None = None
    error: int | None = None


class Website(msgspec.Struct, frozen=True, omit_defaults=True):
    """A bucket's website configuration. Either `index` or `moved` is set."""

    index: str = ""
    """The index document, served for paths that end in a slash."""
    error: str = ""
    """The error document, served with 403 and 404 responses."""
    rules: tuple[RedirectRule, ...] = ()
    moved: Redirect | None = None
    """The target to which all requests are redirected."""


class ExpiryRule(msgspec.Struct):
    days: int
    prefix: str


class KeptVersions(msgspec.Struct):
    days: int | None
    kept: int | None


class DefaultRetentionJson(msgspec.Struct):
    """The lock that a new file gets unless its upload specifies one."""

    mode: Mode
    days: int | None
    years: int | None


class Replication(msgspec.Struct):
    """The values that requests use, given the cluster's defaults and its number of nodes."""

    n: int
    r: int
    w: int
    quorum: Literal["sloppy", "strict"]


class Settings(msgspec.Struct):
    """The settings of a bucket that the client may read. After a PUT, only those that it sent."""

    versioning: Versioning | UnsetType = UNSET
    old_versions: KeptVersions | UnsetType | None = UNSET
    """How long noncurrent versions are retained. None means indefinitely."""

    expiry: list[ExpiryRule] | UnsetType = UNSET
    other_rules: list[str] | UnsetType = UNSET
    """The ids of lifecycle rules that `expiry` and `old_versions` cannot express."""

    cors: Sequence[CorsRule] | UnsetType = UNSET
    encryption: bool | UnsetType = UNSET
    website: Website | UnsetType | None = UNSET
    locks: bool | UnsetType = UNSET
    """True if files can be locked (S3's Object Lock)."""

    public_by_policy: bool | UnsetType = UNSET
    public_blocked: bool | UnsetType = UNSET
    lifecycle: dict[str, Any] | UnsetType = UNSET
    """All lifecycle rules, in AWS's JSON form."""

    policy: str | UnsetType | None = UNSET
    """The bucket policy as JSON text."""

    default_retention: DefaultRetentionJson | UnsetType | None = UNSET
    replication: Replication | UnsetType = UNSET
    default_n: int | UnsetType = UNSET
    """The cluster's replication factor."""

    public_access_block: PublicAccessBlock | UnsetType | None = UNSET
    tags: dict[str, str] | UnsetType = UNSET
    acl_grants: bool | UnsetType = UNSET
    """True if the bucket's ACL is not private."""

    ownership: str | UnsetType | None = UNSET
    """S3's Object Ownership."""

    warnings: list[ChangeWarning] | UnsetType = UNSET
    """Present only in the response to a change that has any."""


class NewCorsRule(CorsRule, frozen=True, forbid_unknown_fields=True):
    """A CORS rule. Unknown fields are rejected."""


class NewPublicAccessBlock(PublicAccessBlock, frozen=True, forbid_unknown_fields=True):
    """S3's public access block. Omitted fields are false."""


class NewRedirect(Redirect, frozen=True, forbid_unknown_fields=True):
    """A redirect target. Omitted parts are taken from the request."""

    key: _XmlText | None = None
    prefix: _XmlText | None = None


class NewRedirectRule(RedirectRule, frozen=True, forbid_unknown_fields=True):
    """Redirects keys that begin with `prefix`. If `error` is set, only on that HTTP status."""

    redirect: NewRedirect
    prefix: _XmlText | None = None


class NewSite(Body):
    """A website: either its pages and redirect rules, or `moved`."""

    index: str | UnsetType = UNSET
    """The index document, served for paths that end in a slash. The default is `index.html`."""
    error: str = ""
    """The error document, served with 403 and 404 responses."""
    rules: list[NewRedirectRule] | UnsetType = UNSET
    """If omitted, existing redirect rules are kept."""
    moved: NewRedirect | None = None
    """The target to which all requests are redirected."""


class NewDefaultRetention(Body):
    """The lock that a new file gets unless its upload specifies one. Give `days` or `years`."""

    mode: Mode
    days: int | None = None
    years: int | None = None


class SettingsChange(Body):
    """The bucket settings to change. Omitted settings are unchanged."""

    versioning: Literal["on", "paused", "off"] | UnsetType = UNSET
    old_versions: NewOldVersions | UnsetType | None = UNSET
    expiry: NewExpiry | UnsetType = UNSET
    cors: Annotated[list[NewCorsRule], Meta(description=_CORS_DESCRIPTION)] | UnsetType = UNSET
    encryption: bool | UnsetType = UNSET
    website: NewSite | UnsetType | None = UNSET
    lifecycle: dict[str, Any] | UnsetType = UNSET
    """All lifecycle rules, in AWS's JSON form. It excludes `expiry` and `old_versions`."""

    policy: str | UnsetType | None = UNSET
    """The bucket policy as JSON text. Null removes it."""

    locks: bool | UnsetType = UNSET
    """True to enable object lock, which needs versioning and cannot be disabled."""

    default_retention: NewDefaultRetention | UnsetType | None = UNSET
    """A value also enables object lock. Null removes only the default."""

    public_access_block: NewPublicAccessBlock | UnsetType | None = UNSET
    tags: dict[str, str] | UnsetType = UNSET
    dry_run: bool = False
    """True to get the response or the refusal, but change nothing."""


class SettingsQuery(TypedDict, total=False):
    only: str
    """The fields to return, separated by commas. Only their permissions are needed. `readable`
    selects all that the client may read."""


@route("GET", "/v1/buckets/<bucket>/settings")
def get_settings(bucket: str, query: SettingsQuery) -> Settings:
    """Get a bucket's versioning, lifecycle, CORS, policy and other settings."""


@route("PUT", "/v1/buckets/<bucket>/settings")
def change_settings(bucket: str, body: SettingsChange) -> Settings:
    """Change the given bucket settings atomically."""
