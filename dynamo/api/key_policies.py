"""The policies of access keys, and keys imported from MinIO."""

from typing import Annotated, Any, Literal

import msgspec
from msgspec import Meta

from .route import Body, route

_APPLIED = "All nodes that are up apply the change."


class ImportResult(msgspec.Struct):
    """The effect of an import on a key."""

    outcome: Literal["created", "updated", "unchanged", "revoked"]
    """`revoked` means that the key was revoked in this cluster, and stays so."""

    kept: list[Literal["secret", "policy"]] = []
    """The parts that were changed in this cluster, and were therefore not imported."""


class PolicyDocumentJson(msgspec.Struct, rename="pascal"):
    """An IAM policy. Its statements have no Principal."""

    statement: list[dict[str, Any]]
    version: str = "2008-10-17"
    """Policy variables need 2012-10-17."""


class AccessCheckJson(Body):
    action: str
    """An S3 action such as `s3:GetObject`, or `read`, `write`, `delete` or `list`."""

    bucket: str = ""
    key: str = ""
    """The object key, or the prefix of a listing."""

    context: dict[str, str] = msgspec.field(default_factory=dict)
    """Values of condition keys, such as `aws:SourceIp`."""


class CheckResultJson(msgspec.Struct):
    """The authorization result."""

    allowed: bool
    reason: str
    """The deciding statement, grant or ACL."""

    missing_context: list[str]
    """Condition keys that a policy tested but that had no value."""


class KeyImportJson(Body):
    secret: str
    user: Annotated[str, Meta(min_length=1, max_length=1024)]
    """The MinIO user that this key is, or belongs to."""

    policies: dict[str, str]
    """The JSON texts of the policies of the user and its groups, by name."""

    session_policy: str = ""
    expires: str | None = None

    account_name: Annotated[str, Meta(max_length=255)] = ""
    """The name of a service account in MinIO. For a user, it names a new key."""


class KeyDisablingJson(Body):
    secret: str | None = None
    """Identifies a key that is not marked as imported."""


@route("PUT", "/v1/keys/<key_id>/policy", _APPLIED)
def set_key_policy(key_id: str) -> None:
    """Replace the identity policy of an access key."""


@route("DELETE", "/v1/keys/<key_id>/policy", _APPLIED)
def remove_key_policy(key_id: str) -> None:
    """Remove the identity policy of an access key. Its grants stay."""


@route("PUT", "/v1/keys/<key_id>/inherited-policy", _APPLIED)
def set_inherited_key_policy(key_id: str) -> None:
    """Replace the policies that a service account has from its MinIO user.

    Its session policy and MinIO's evaluation rules still apply.
    """


@route("PUT", "/v1/keys/<key_id>/import")
def import_minio_key(key_id: str, body: KeyImportJson) -> ImportResult:
    """Create or update a key that is enabled in MinIO. Changes made here are kept."""


@route("POST", "/v1/keys/<key_id>/disable", _APPLIED)
def disable_minio_key(key_id: str, body: KeyDisablingJson) -> None:
    """Disable an imported key until it is imported again."""


@route("POST", "/v1/keys/<key_id>/check")
def check_access(key_id: str, body: AccessCheckJson) -> CheckResultJson:
    """Check whether an access key may make a request, and return the reason."""
