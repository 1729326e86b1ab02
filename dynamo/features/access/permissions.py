"""Extends the REST permission checks with object ownership, ACLs and tags."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import cast

import attrs

from dynamo.features.access.condition_values import override_policy_headers
from dynamo.features.access.rules.acl import Acl, decode_acl
from dynamo.features.access.rules.bucket_rules import ACL
from dynamo.features.access.rules.signature_v4 import FrameSigner
from dynamo.features.tags.rules import tags_of
from dynamo.http.request import EVERYBODY, Request
from dynamo.kernel.model.documents import text_of
from dynamo.kernel.model.record import Version
from dynamo.rest.permissions import ClientPermissions


@attrs.frozen
class ObjectPermissions:
    """The attributes of an object that affect authorization. No ACL means bucket owner only."""

    acl: Acl | None

    tags: Mapping[str, str]
    is_own_upload: bool = False
    """True if the client is uploading the object and will own it."""


def object_permissions(version: Version) -> ObjectPermissions | None:
    """Return a version's ACL and tags, or None if it has no mutable metadata."""
    if not version.notes:
        return None
    acl = text_of(version.notes, ACL)
    return ObjectPermissions(decode_acl(acl) if acl else None, tags_of(version))


class RequestAccess(ClientPermissions):
    """Permission checks that allow everything, for `access: open`.

    `dynamo.features.access.gate.LimitedAccess` overrides them to enforce permissions.
    """

    @property
    def secret(self) -> str:
        """The secret that the client authenticated with, which also signs its presigned URLs.

        The URLs therefore become invalid when that secret does.
        """
        return ""

    def require(
        self, action: str, bucket: str, key: str = "", stored: ObjectPermissions | None = None
    ) -> None:
        """Raise `AccessDenied` unless the action is allowed, or is a bucket change by an admin."""

    def is_allowed(
        self, action: str, bucket: str, key: str = "", stored: ObjectPermissions | None = None
    ) -> bool:
        """Return whether the client may perform `action` on a bucket or on the file `key`.

        `action` is an `Action` or an S3 action name; "" means the current S3 operation. `stored`
        has the ACL and tags of an existing file.
        """
        return True

    def is_guest_writer(self, bucket: str, key: str) -> bool:
        """Return True if write permission depends on who owns the existing file."""
        return False

    async def load_file_owner(self, bucket: str, key: str) -> None:
        """Load a file's owner, if permission to replace or delete the file depends on it.

        Without this call, `require` assumes that another user owns the file.
        """

    def owner_of_upload(self, bucket: str, key: str) -> str | None:
        """Return the key ID that would own an upload: None for the bucket owner, "" if
        anonymous."""
        return None

    def signed_by(
        self, key_id: str, make_signature: Callable[[str], bytes], given: bytes
    ) -> RequestAccess:
        """Return the permissions of the key that signed a POST policy.

        Raise `AccessDenied` unless `make_signature(secret)` equals `given`.
        """
        return self

    def frame_signer(self) -> FrameSigner | None:
        """Return the verifier for aws-chunked signatures, or None if none is needed."""
        return None

    @property
    def has_policy(self) -> bool:
        return False

    @property
    def ignores_acl_headers(self) -> bool:
        """True for a key imported from MinIO, whose clients expect `x-amz-acl` to be ignored."""
        return False

    def require_usable_key(self) -> None:
        """Raise `AccessDenied` if the policy of the client's key denies everything."""

    def require_listing(self) -> None:
        """Require permission to list buckets. The result must still be filtered with `sees()`."""

    def require_all(self, action: str, bucket: str, prefix: str) -> None:
        """Require a permission on a whole prefix, for operations that do not check each object."""


_EVERYTHING = RequestAccess()


def access_of(request: Request) -> RequestAccess:
    return _EVERYTHING if request.access is EVERYBODY else cast("RequestAccess", request.access)


def require_tag_access(
    request: Request, bucket: str, key: str, version: Version, new_tags: str | None
) -> None:
    """Require permission to set a version's tags to `new_tags`, or to read them if that is None."""
    action = "GetObjectTagging"
    if new_tags is not None:
        action = "PutObjectTagging"
        override_policy_headers(request, {b"x-amz-tagging": new_tags.encode()})
    access_of(request).require(action, bucket, key, object_permissions(version))
