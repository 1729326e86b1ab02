"""Extends the REST permission checks with object ownership, ACLs and tags."""

from collections.abc import Callable, Iterable, Mapping
from typing import cast
from urllib.parse import quote, urlencode

from dynamo.api.keys import KeyAuthor
from dynamo.features.access.credentials import FormSignature
from dynamo.features.access.rules.acl import decode_acl
from dynamo.features.access.rules.bucket_rules import ACL
from dynamo.features.access.rules.operation import (
    NO_ARGUMENTS,
    Arguments,
    ObjectPermissions,
    VerifiedSession,
)
from dynamo.features.access.rules.people import Person
from dynamo.features.access.rules.reach import OwnFolder
from dynamo.features.access.rules.signature_v4 import ChunkSignatureVerifier
from dynamo.features.access.rules.statements import Scope
from dynamo.features.tags.rules import TAGS, decode_tags, tags_of
from dynamo.http.query import Parameters
from dynamo.http.request import EVERYBODY, Request
from dynamo.kernel.model.documents import Documents, text_of
from dynamo.kernel.model.formats.merge_attributes import LEGAL_HOLD, RETENTION
from dynamo.kernel.model.record import Version
from dynamo.rest.permissions import ClientPermissions


def object_permissions(version: Version) -> ObjectPermissions | None:
    """Return a version's ACL and tags, or None if it has no mutable metadata."""
    if not version.notes:
        return None
    acl = text_of(version.notes, ACL)
    return ObjectPermissions(decode_acl(acl) if acl else None, tags_of(version))


def arguments_from_attributes(notes: Mapping[str, str]) -> Arguments:
    """Return the arguments of an upload that would set these stored tags and locks."""
    mode, _, until_ms = notes.get(RETENTION, "").partition(" ")
    return Arguments(
        tags=decode_tags(notes.get(TAGS, "")),
        lock_mode=mode or None,
        retain_until_ms=int(until_ms) if until_ms else None,
        legal_hold=notes.get(LEGAL_HOLD) or None,
    )


class RequestAccess(ClientPermissions):
    """Permission checks that allow everything, for `access: open`.

    `dynamo.features.access.enforced_access.EnforcedRequestAccess` overrides them to enforce
    permissions.
    """

    session: VerifiedSession | None = None

    arguments = NO_ARGUMENTS
    """The parsed arguments of the request. A check uses them unless it is given others."""

    def set_arguments(self, arguments: Arguments) -> None:
        """Replace `arguments` for the following checks."""

    def attribute_to(self, person: Person) -> None:
        """Name a person as the client, for the audit log. This grants nothing."""

    def as_key_author(self) -> KeyAuthor:
        return KeyAuthor(self.subject or self.kind, self.issuer, self.display_name)

    def presign(
        self,
        method: bytes,
        path: bytes,
        parameters: Parameters,
        seconds: int,
        host: bytes | None = None,
    ) -> tuple[bytes, int | None]:
        """Return the query of a presigned URL, and its expiry in milliseconds since the epoch.

        It is signed with the secret that the client used, and becomes invalid when that does.
        `host` is its Host header, by default that of this request.
        """
        return urlencode(parameters, quote_via=quote).encode(), None

    def require_permanent_key(self, activity: str) -> None:
        """Reject temporary credentials. `activity` completes "may not" in the error message."""

    def require(
        self,
        action: str,
        bucket: str,
        key: str = "",
        permissions: ObjectPermissions | None = None,
        arguments: Arguments | None = None,
        scope: Scope = "one",
    ) -> None:
        """Raise `AccessDenied` unless the action is allowed."""

    def is_allowed(
        self,
        action: str,
        bucket: str,
        key: str = "",
        permissions: ObjectPermissions | None = None,
        arguments: Arguments | None = None,
    ) -> bool:
        """Return whether the client may perform `action` on a bucket or on the file `key`.

        `action` is an `Action` or an S3 action name; "" means the current S3 operation.
        `permissions` has the ACL and tags of an existing file.
        """
        return True

    def is_allowed_on_version(
        self, action: str, bucket: str, key: str, version_id: str | None, notes: Documents
    ) -> bool:
        permissions = object_permissions(Version("", 0, 0, b"", 0, "", notes=notes))
        return self.is_allowed(action, bucket, key, permissions, Arguments(version_id=version_id))

    def is_guest_writer(self, bucket: str, key: str) -> bool:
        """Return True if write permission depends on who owns the existing file."""
        return False

    async def load_file_owner(self, bucket: str, key: str) -> None:
        """Load a file's owner, if permission to replace or delete the file depends on it.

        Without this call, `require` assumes that another user owns the file.
        """

    def owner_of_upload(
        self, bucket: str, key: str, arguments: Arguments | None = None
    ) -> str | None:
        """Return the key ID that would own an upload: None for the bucket owner, "" if
        anonymous."""
        return None

    def describe_upload(
        self, bucket: str, key: str, arguments: Arguments | None = None
    ) -> ObjectPermissions:
        """Describe the object that an upload will create, to authorize setting its attributes."""
        return ObjectPermissions(None, {}, self.owner_of_upload(bucket, key, arguments) is not None)

    def signed_by(self, signature: FormSignature, session_token: str) -> RequestAccess:
        """Return the permissions of the key that signed a POST policy. Raises `AccessDenied`."""
        return self

    def frame_signer(self) -> ChunkSignatureVerifier | None:
        """Return the verifier for aws-chunked signatures, or None if none is needed."""
        return None

    @property
    def has_policy(self) -> bool:
        return False

    @property
    def ignores_acl_headers(self) -> bool:
        """True for a key imported from MinIO, whose clients expect `x-amz-acl` to be ignored."""
        return False

    def can_create_buckets(self) -> bool:
        """Return True if the client may create a bucket of some name."""
        return True

    def list_own_folders(self, grants: Iterable[tuple[str, str]]) -> list[OwnFolder]:
        """Return the client's own folders. `grants` has the bucket and prefix of its grants."""
        return []

    def require_list_buckets(self) -> None:
        """Require permission to list buckets. The result must still be filtered with
        `can_see_bucket`."""


_OPEN_ACCESS = RequestAccess()


def access_of(request: Request) -> RequestAccess:
    return _OPEN_ACCESS if request.access is EVERYBODY else cast("RequestAccess", request.access)


def require_tag_access(
    request: Request, bucket: str, key: str, version: Version, new_tags: str | None
) -> None:
    """Require permission to set a version's tags to `new_tags`, or to read them if that is None."""
    action = "GetObjectTagging" if new_tags is None else "PutObjectTagging"
    arguments = Arguments(tags=decode_tags(new_tags or ""))
    access_of(request).require(action, bucket, key, object_permissions(version), arguments)


def permanent_key_to(purpose: str) -> Callable[[Request], None]:
    """Return a check that refuses temporary credentials."""
    return lambda request: access_of(request).require_permanent_key(purpose)
