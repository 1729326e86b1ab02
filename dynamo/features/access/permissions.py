"""The rights of a client as S3 and other features ask for them, with owners, ACLs and tags."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import cast

import attrs

from dynamo.features.access.condition_values import show_to_policy
from dynamo.features.access.rules.acl import Acl, decode_acl
from dynamo.features.access.rules.bucket_rules import ACL
from dynamo.features.access.rules.signature_v4 import FrameSigner
from dynamo.features.tags.rules import tags_of
from dynamo.http.request import EVERYBODY, Request
from dynamo.kernel.model.documents import text_of
from dynamo.kernel.model.record import Version
from dynamo.rest.permissions import ClientRights


@attrs.frozen
class StoredRights:
    """The parts of a stored object that matter for access to it."""

    acl: Acl | None
    """The access control list, None if the object belongs to the bucket's owner alone."""

    tags: Mapping[str, str]
    is_own_upload: bool = False
    """True if the client uploads the object now, and not for the owner of the bucket."""


def stored_rights(version: Version) -> StoredRights | None:
    """Return what is stored with a version and matters for access, None if there is nothing."""
    if not version.notes:
        return None
    acl = text_of(version.notes, ACL)
    return StoredRights(decode_acl(acl) if acl else None, tags_of(version))


class RequestAccess(ClientRights):
    """The rights of a client who may do everything, as on a node with `access: open`.

    `dynamo.features.access.gate.LimitedAccess` is the class for clients with limited rights.
    """

    @property
    def secret(self) -> str:
        """The secret that the client has proved. A link must not outlive it."""
        return ""

    def require(
        self, action: str, bucket: str, key: str = "", stored: StoredRights | None = None
    ) -> None:
        """Raise `AccessDenied` unless `is_allowed`. An administrator may also change buckets."""

    def is_allowed(
        self, action: str, bucket: str, key: str = "", stored: StoredRights | None = None
    ) -> bool:
        """Return True if the client may do something with a bucket or with the file `key`.

        `action` is an `Action`, or a name in `dynamo.features.access.rules.s3_actions`. In a
        request to S3, "" stands for the operation that the request names. `stored` describes the
        stored file, if the action is about one.
        """
        return True

    def is_guest_writer(self, bucket: str, key: str) -> bool:
        """Return True if the client's right to change a file depends on who owns the file."""
        return False

    async def look_at_file(self, bucket: str, key: str) -> None:
        """Find out who owns a file, if the client's right to replace or delete it depends on that.

        Without this, `require` takes the file for that of somebody else.
        """

    def owner_of_upload(self, bucket: str, key: str) -> str | None:
        """Return the access key that will own an object if this client uploads it.

        None stands for the owner of the bucket, and "" for a client without a key.
        """
        return None

    def signed_by(
        self, key_id: str, make_signature: Callable[[str], bytes], given: bytes
    ) -> RequestAccess:
        """Return the rights of an access key that has signed the body.

        `make_signature` makes the signature with a secret. Raise `AccessDenied` if it is not the
        `given` one.
        """
        return self

    def frame_signer(self) -> FrameSigner | None:
        """Return what checks the signatures inside a body, or None if they need no check."""
        return None

    @property
    def has_policy(self) -> bool:
        """True if the client's key has an identity policy."""
        return False

    @property
    def ignores_acl_headers(self) -> bool:
        """True for a key from MinIO, whose programs expect `x-amz-acl` to publish nothing."""
        return False

    def require_usable_key(self) -> None:
        """Raise `AccessDenied` if the policy of the client's key denies everything."""

    def require_listing(self) -> None:
        """Require the permission to list buckets. `sees` filters the listing."""

    def require_all(self, action: str, bucket: str, prefix: str) -> None:
        """Require a permission for all objects with a prefix, if they are not checked singly."""


_EVERYTHING = RequestAccess()


def access_of(request: Request) -> RequestAccess:
    """Return the rights of a request's client."""
    return _EVERYTHING if request.access is EVERYBODY else cast("RequestAccess", request.access)


def require_tag_access(
    request: Request, bucket: str, key: str, version: Version, new_tags: str | None
) -> None:
    """Require permission to set a version's tags to `new_tags`, or to read them if that is None."""
    action = "GetObjectTagging"
    if new_tags is not None:
        action = "PutObjectTagging"
        show_to_policy(request, {b"x-amz-tagging": new_tags.encode()})
    access_of(request).require(action, bucket, key, stored_rights(version))
