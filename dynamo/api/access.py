"""What the caller may do, who can reach a bucket, and presigned URLs."""

from typing import Annotated, Literal

import msgspec
from msgspec import Meta

from ..text.keys import LINK_S_MAX
from ..text.values import SECONDS, SIZE
from .fields import Timestamp
from .keys import KeyJson, ServiceAccount
from .limits import SIZE_DIGITS_MAX
from .route import Body, route

_State = Literal["active", "expired", "disabled", "revoked"]

_LINK_SECONDS = Meta(
    ge=1,
    le=LINK_S_MAX,
    description=f"1 to {LINK_S_MAX}, because a presigned URL lasts at most 7 days",
)


class TemporarySessionJson(msgspec.Struct):
    """The holder and the expiry of temporary credentials."""

    subject: str
    expires: Timestamp
    issuer: str | None
    """The URL of the issuer that has confirmed `subject`. Without one, the client chose it."""

    display_name: str | None


class OwnFolderJson(msgspec.Struct):
    """A folder that a grant or the policy of the key names, and that the client may list."""

    bucket: str
    prefix: str
    personal: bool
    """True if a policy variable, such as the user's subject, is part of its name."""


class AccessJson(msgspec.Struct):
    """The client's identity and the cluster's addresses. Anonymous clients get no addresses."""

    access: Literal["keys", "open"]
    """`keys` if clients need an access key."""

    client: Literal["everybody", "nobody", "key", "admin", "metrics"]
    """The kind of client: `everybody` if access is open, `nobody` if no credential was sent."""

    key: KeyJson | None
    s3: str | None
    """This node's S3 endpoint."""

    cluster: str | None
    nodes: list[str]
    """The addresses of some nodes that are up, this node first."""

    session: TemporarySessionJson | msgspec.UnsetType = msgspec.UNSET
    """Present for temporary credentials. `key` is then their parent."""

    folders: list[OwnFolderJson] | msgspec.UnsetType = msgspec.UNSET
    """Present for a key: up to 16 of its own folders, the personal ones first."""

    may_create_buckets: bool | msgspec.UnsetType = msgspec.UNSET
    """Present for a key: whether it may create a bucket of some name."""

    may_observe: bool | msgspec.UnsetType = msgspec.UNSET
    """Present for a key: whether it may see the state of the cluster on this port."""


class PrefixPermission(msgspec.Struct, frozen=True):
    """The decision for the names that begin with `prefix`, unless a longer prefix has another."""

    prefix: str
    allowed: Literal["yes", "no", "conditional"]

    depends_on: tuple[str, ...]
    """The condition keys, name patterns or other facts that may decide a `conditional` request."""

    reason: str
    """The deciding statement, grant or ACL. Empty if nothing allows or denies the request."""

    only_actions: tuple[str, ...] = ()
    """If some actions of the activity are never allowed, the others."""


class BucketClientJson(msgspec.Struct):
    """The effective permissions of an access key, or of anonymous clients."""

    key: str | None
    """The key's ID, or null for anonymous clients."""

    name: str
    """The key's display name. Only the admin and the key itself get it."""

    state: _State
    expires: Timestamp | None

    summary: list[str]
    """The permissions as sentences."""

    permissions: dict[str, list[PrefixPermission]]
    """By activity: `list`, `list_versions`, `read`, `read_versions`, `read_metadata`, `write`,
    `manage_uploads`, `tag`, `share_files`, `set_retention`, `set_legal_holds`, `delete`,
    `delete_versions`, `bypass_governance`, `read_settings`, `configure` and `see`."""

    service_account: ServiceAccount | None = None
    """Set if the key was a service account in MinIO. Only the admin and the key itself get it."""


class BucketAccessJson(msgspec.Struct):
    """The clients that can use a bucket, or that its grants, policy or ACL name."""

    open: bool
    """True if the node checks no permissions. No clients are listed then."""

    clients: list[BucketClientJson]
    notes: list[str]
    """What the list does not show."""


class NewLinkJson(Body):
    bucket: str
    key: str
    version: str | None = None
    """The ID of a sibling, or None for the file's content at the time the URL is used."""

    method: Annotated[str, Meta(extra_json_schema={"enum": ["GET", "PUT"]})] = "GET"
    seconds: Annotated[int, _LINK_SECONDS, SECONDS] = 3600

    public_url: str | None = None
    """The address under which the URL's holder reaches this API, such as
    `https://files.example.com`. By default that of this request."""

    download_name: str | None = None
    """For GET: the name under which a browser saves the file instead of showing it."""

    content_type: str | None = None
    """For PUT: the media type of the file. An upload with another Content-Type is rejected.
    An empty one, which browsers report for an unknown type, means `application/octet-stream`."""

    max_bytes: Annotated[int, Meta(ge=0, lt=10**SIZE_DIGITS_MAX), SIZE] | None = None
    """For PUT: the largest size of the file."""


class LinkJson(msgspec.Struct, omit_defaults=True):
    """A presigned URL for reading or writing one file."""

    url: str
    method: str
    until: Timestamp | None
    """The expiry time. None if access is open, in which case the URL does not expire."""

    warning: str = ""
    """Why the URL will probably not work."""


@route("GET", "/v1/access")
def get_access() -> AccessJson:
    """Check a credential, and get the addresses of other nodes.

    Anonymous requests are allowed. An invalid or revoked credential is rejected.
    """


@route("GET", "/v1/buckets/<bucket>/access")
def list_bucket_clients(bucket: str) -> BucketAccessJson:
    """List who can use a bucket, by grants, policies, its ACL and public access together."""


@route("POST", "/v1/links")
def create_link(body: NewLinkJson) -> LinkJson:
    """Create a presigned URL for one file, signed with the client's access key."""
