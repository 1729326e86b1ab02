"""The description of an operation to authorize, which is the same on every route.

Routes parse their requests into these types. Policies see nothing else, so a client cannot escape a
condition by spelling a request differently, or satisfy one with a header that has no effect.
"""

from collections.abc import Callable, Mapping
from typing import Literal

import msgspec

from dynamo.features.access.rules.acl import Acl
from dynamo.features.access.rules.people import Person
from dynamo.features.access.rules.s3_actions import Permission
from dynamo.features.access.rules.statements import Scope, StatementMatcher
from dynamo.kernel.model.bucket import Bucket

AuthType = Literal["REST-HEADER", "REST-QUERY-STRING", "POST"]


class StsSession(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True):
    """A set of temporary credentials, as sealed in its session token."""

    id: str
    key_id: str | None
    """The parent access key, or None for the admin."""

    name: str
    """The `RoleSessionName`, which the client chooses."""

    subject: str
    """The identity that `issuer` has confirmed. Without an issuer, this is `name`."""

    issuer: str
    issued_ms: int
    expires_s: int
    policy: str
    """A session policy as JSON, or "". It must allow each request too."""


class VerifiedSession(StsSession, frozen=True, array_like=False):
    """A session, with what the node knows about its key and its holder."""

    key_name: str = ""
    person: Person | None = None


class ClientContext(msgspec.Struct, frozen=True, kw_only=True):
    """How a client connected and authenticated. None means that there is no such value."""

    address: str | None = None
    is_secure: bool | None = None
    is_reported_insecure: bool = False
    """True if a proxy, trusted or not, says that its client has not used TLS."""

    tls_version: str | None = None
    referer: str | None = None
    user_agent: str | None = None
    auth_type: AuthType | None = None
    signature_version: str | None = None
    signed_at: float | None = None
    """Signing time in seconds since the epoch."""

    payload_hash: str | None = None


class Arguments(msgspec.Struct, frozen=True, kw_only=True):
    """The arguments that take effect in an operation. None means that the client gave none."""

    version_id: str | None = None

    prefix: str | None = None
    delimiter: str | None = None
    max_keys: str | None = None

    if_match: str | None = None
    """`*`, or ETags in quotes."""

    if_none_match: str | None = None

    copy_source: str | None = None
    """`BUCKET/KEY`, percent-encoded, and followed by `?versionId=ID` if a version is named."""

    metadata_directive: str | None = None
    creates_object: bool = True
    """False for the creation and the parts of a multipart upload."""

    tags: Mapping[str, str] = frozendict()
    canned_acl: str | None = None
    grants: Mapping[Permission, str] = frozendict()
    """Grantees, in the syntax of the `x-amz-grant-*` headers."""

    grantees: frozenset[str] = frozenset()
    """The keys and groups with which a new ACL shares the bucket or object."""

    object_ownership: str | None = None
    storage_class: str | None = None
    redirect_location: str | None = None
    encryption: str | None = None
    kms_key_id: str | None = None
    customer_algorithm: str | None = None
    lock_mode: str | None = None
    retain_until_ms: int | None = None
    legal_hold: str | None = None


NO_ARGUMENTS = Arguments()


class ObjectPermissions(msgspec.Struct, frozen=True):
    """The attributes of an object that affect authorization. No ACL means bucket owner only."""

    acl: Acl | None
    tags: Mapping[str, str]
    is_own_upload: bool = False
    """True if the client is uploading the object and will own it."""


class AccessOperation(msgspec.Struct, frozen=True, kw_only=True):
    """One action of one client on a bucket, an object or a prefix."""

    key_id: str | None
    """The client's access key, None for an anonymous client and for a token."""

    session: VerifiedSession | None = None
    """Set if the client uses temporary credentials. `key_id` is then their parent."""

    is_admin: bool = False

    action: str
    """One of `decision.KNOWN_ACTIONS`."""

    s3_action: str = ""
    """The main action of the S3 request that needs this permission. "" on the API port."""

    bucket: Bucket
    """The target bucket, which may not exist. Its name is "" for account-level actions."""

    key: str = ""
    """The object key, or a prefix."""

    scope: Scope = "one"
    arguments: Arguments = NO_ARGUMENTS
    context: Callable[[], ClientContext] = ClientContext
    """Always returns the same value. It is computed on demand, because few policies test it."""

    may_be_proxy: bool = False
    """True if `context` may describe the connection of a proxy instead of its client's."""

    now: float
    """The time of the request, in seconds since the epoch."""

    stored: ObjectPermissions | None = None
    """None if there is no object, or if it has neither an ACL nor tags."""

    is_key_free: bool = False
    """True if a read confirmed that the object is absent or owned by the client."""

    assumed: Mapping[str, str | None] | None = None
    """For `dynamo key check`: maps every condition key to a value to assume, or to None."""

    matcher: StatementMatcher | None = None
    """Set only for the report on who can use a bucket."""
