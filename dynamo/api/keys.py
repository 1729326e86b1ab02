"""Access keys, their grants and the admin token. A stored key has `KeyAuthor` too."""

from typing import Annotated, Literal, TypedDict

import msgspec
from msgspec import UNSET, Meta, UnsetType

from ..text.setting_changes import ChangeWarning
from ..text.values import SECONDS
from .fields import SilentNode, Timestamp
from .limits import TOKEN_CHARS_MIN
from .route import Body, expected, route

RightName = Literal["read", "write", "owner"]
"""`read` allows getting and listing files; `write` allows storing and deleting them. `owner`
includes both, plus configuring and deleting the bucket."""

UseStatus = Literal["used", "never", "not_since", "unknown"]
OVERLAP_S_MAX = 366 * 86400


class ServiceAccount(msgspec.Struct, frozen=True):
    """The origin of an access key that was a service account in MinIO."""

    user: str
    """The MinIO user to whom it belongs. That is also the ID of the user's own key."""

    name: str = ""
    """Its name in MinIO. May be empty."""


class KeyAuthor(msgspec.Struct, frozen=True):
    """The client that has set the secret of an access key."""

    subject: str
    """A person's claim `sub`. Without `issuer`, the kind of client, such as `admin`."""

    issuer: str = ""
    """The URL of the issuer that has confirmed `subject`."""

    display_name: str = ""


class LastUseJson(msgspec.Struct):
    """When a key, or a session derived from it, last authenticated a request."""

    status: UseStatus
    """`used` if `hour` has the last use. `not_since` if the records before `unused_since` are
    incomplete. `unknown` if a node's record is missing."""

    hour: Timestamp | None
    """The start of the hour of the latest recorded use. Null does not mean never."""

    unused_since: Timestamp | None
    """The time from which the key has certainly not been used, if there is one."""


class NewKeyJson(Body):
    name: Annotated[str, Meta(max_length=255)] = ""
    """A display name."""

    expires: str | None = None
    """Expiry time, as an RFC 3339 timestamp or a duration from now, such as `90d`."""

    create_buckets: bool = False
    """True if the key may create buckets, which it then owns."""

    observe: bool = False
    """True if the key may see the state of the cluster, with names but no content or secret."""

    email: Annotated[str, Meta(max_length=255)] = ""
    """Email address that identifies the key in S3 ACLs."""

    id: str | None = None
    """The key ID, random by default. An existing key with the same ID and secret is unchanged."""

    secret: str | None = None
    """The secret, random by default."""

    policy: str | None = None
    """The identity policy as JSON text. It applies from the moment the key exists."""

    reuse_id: bool = False
    """True to accept the ID of a revoked key. The new key then owns that key's buckets, and the
    policies and ACLs that name the ID apply to it."""

    dry_run: bool = False
    """True to make all checks, but no key."""


class KeyRotationJson(Body):
    secret: str | None = None
    """The new secret, by default a random one."""

    overlap: Annotated[int, Meta(ge=0, le=OVERLAP_S_MAX), SECONDS] = 0
    """Seconds for which the old secret remains valid."""


class KeyExpiryJson(Body):
    expires: str | None
    """An RFC 3339 timestamp, a duration from now such as `90d`, or null for no expiry."""


class KeyObserveJson(Body):
    observe: bool
    """True to give the permission, false to take it away."""


class NewTokenJson(Body):
    token: Annotated[str, Meta(min_length=TOKEN_CHARS_MIN, max_length=255, pattern="^[!-~]+$")]
    """A long random string. The client generates it, so a lost response cannot lose the token."""


class NewRightJson(Body):
    right: RightName
    prefix: str | None = None
    """Restricts the grant to the files in this folder. It ends with a slash."""

    raw_prefix: bool = False
    """True to accept a new prefix without a final slash: `a1` then also covers `a17/`."""


class RightOfKeyJson(msgspec.Struct):
    bucket: str
    right: RightName
    prefix: str | None


class RightInAllJson(msgspec.Struct):
    """A grant for all current and future buckets."""

    right: RightName
    prefix: str | None


class KeyPolicyJson(msgspec.Struct):
    """The identity policy of an access key."""

    documents: dict[str, str]
    """JSON texts by name. A policy that was not imported has one, with an empty name."""

    session: str | None
    """An imported session policy, which must allow each request too."""

    minio_user: str | None
    """Set if the policy was imported, and is evaluated by MinIO's rules."""

    warnings: list[str]
    """Probable mistakes, such as a statement that never matches."""


class KeyJson(msgspec.Struct):
    """An access key with its permissions."""

    id: str
    name: str
    expires: Timestamp | None
    create_buckets: bool
    observe: bool
    email: str | None
    rights: list[RightOfKeyJson]
    in_all_buckets: list[RightInAllJson]
    policy: KeyPolicyJson | None
    imported: bool
    disabled: bool
    """True if an import found the key disabled or deleted in MinIO."""

    service_account: ServiceAccount | None
    """Set if the key was a service account in MinIO."""

    created_by: KeyAuthor | None
    """Null if the key records no author."""

    rotated_by: KeyAuthor | None
    """The author of the latest rotation."""

    last_use: LastUseJson | UnsetType = UNSET
    """Present in the list of keys."""


class MadeKeyJson(KeyJson, kw_only=True):
    """An access key with its new secret."""

    secret: str
    """The secret. It is returned only in this response."""


class KeysJson(msgspec.Struct):
    """All access keys, sorted by name."""

    keys: list[KeyJson]
    silent: list[SilentNode]
    """The nodes that cannot say which keys they have seen in use."""


class RevokedKeyJson(msgspec.Struct):
    """The key was permanently revoked."""

    id: str
    known_to: tuple[str, ...]
    """The members that already reject the key."""

    unknown_to: tuple[str, ...]
    """Members that are down. They apply the revocation before they authenticate clients again."""

    service_accounts: list[str] | UnsetType = UNSET
    """If the key was a MinIO user, the IDs of its service accounts. They are not revoked."""


class RightInBucketJson(msgspec.Struct):
    """A permission granted to an access key in a bucket."""

    key: str
    right: RightName
    prefix: str | None


class GivenRightJson(RightInBucketJson):
    """The permission was granted."""

    warnings: list[ChangeWarning] | UnsetType = UNSET


class RightsJson(msgspec.Struct):
    """The access keys that may use a bucket."""

    owner: str | None
    rights: list[RightInBucketJson]

    in_all_buckets: list[RightInBucketJson]
    """Grants that apply to all buckets. Only the admin can change them."""


class GrantFilter(TypedDict, total=False):
    right: Annotated[RightName, expected("one of read, write, owner")]
    """Remove only this permission."""

    prefix: str
    """Remove only the grants for this prefix."""


@route("POST", "/v1/keys", status=201)
def create_key(body: NewKeyJson) -> MadeKeyJson:
    """Create an access key."""


@route("POST", "/v1/keys/<key_id>/rotate")
def rotate_key(key_id: str, body: KeyRotationJson) -> MadeKeyJson:
    """Replace the secret of an access key, keeping its ID, permissions and buckets."""


@route("PUT", "/v1/keys/<key_id>/expiry", "All nodes that are up apply the new expiry.")
def set_key_expiry(key_id: str, body: KeyExpiryJson) -> None:
    """Change when an access key expires. An expired key can become valid again."""


@route("PUT", "/v1/keys/<key_id>/observe", "All nodes that are up apply the change.")
def set_key_observe(key_id: str, body: KeyObserveJson) -> None:
    """Change whether an access key may observe the cluster."""


@route("GET", "/v1/keys")
def list_keys() -> KeysJson:
    """List the access keys, without their secrets."""


@route("DELETE", "/v1/keys/<key_id>")
def revoke_key(key_id: str) -> RevokedKeyJson:
    """Revoke an access key."""


@route("PUT", "/v1/token", "All nodes that respond accept the new token, and not the old.")
def replace_token(body: NewTokenJson) -> None:
    """Replace the admin token. A token set in a node's configuration stays valid there."""


@route("GET", "/v1/buckets/<bucket>/keys")
def list_rights(bucket: str) -> RightsJson:
    """List the grants in a bucket."""


@route("PUT", "/v1/buckets/<bucket>/keys/<key_id>")
def give_right(bucket: str, key_id: str, body: NewRightJson) -> GivenRightJson:
    """Grant an access key a permission in a bucket."""


@route("PUT", "/v1/keys/<key_id>/rights")
def give_right_in_all(key_id: str, body: NewRightJson) -> GivenRightJson:
    """Grant an access key a permission in all current and future buckets."""


@route("DELETE", "/v1/buckets/<bucket>/keys/<key_id>", "The grants were removed.")
def take_rights(bucket: str, key_id: str, query: GrantFilter) -> None:
    """Remove an access key's grants in a bucket."""


@route("DELETE", "/v1/keys/<key_id>/rights", "The grants were removed.")
def take_rights_in_all(key_id: str, query: GrantFilter) -> None:
    """Remove an access key's grants that apply to all buckets."""
