"""The permission checks available to bucket and file handlers.

An action is "see", "read", "list", "write", "configure", or an S3 action such as "DeleteObject". A
route may also require:

    "see bucket"    any permission in the bucket
    "make bucket"   permission to create buckets, or to configure this one if it exists
    "own bucket"    permission to change the bucket's grants

The admin may configure all buckets, but may not read or write files.
"""

from collections.abc import Mapping, Sequence
from typing import cast

from dynamo.api.buckets import AnonymousAccess
from dynamo.http.request import EVERYBODY, Identity, Request
from dynamo.kernel.model.bucket import Bucket
from dynamo.kernel.model.conditions import PermissionGuard
from dynamo.kernel.model.documents import Documents
from dynamo.kernel.model.record import Version


class ClientPermissions(Identity):
    """Permission checks that allow everything.

    Access control sets `request.access` to a subclass whose `require…` methods raise `AccessDenied`
    (`dynamo.features.access.enforced_access.EnforcedRequestAccess`).
    """

    subject = ""
    """The holder of temporary credentials."""

    issuer = ""
    """The identity provider that has confirmed `subject`, if any."""

    issuer_name = ""
    display_name = ""

    @property
    def link_headers(self) -> Sequence[bytes] | None:
        """The headers that a presigned URL has signed. None for other requests."""
        return None

    def author(self) -> str:
        """Return the client's identity to record in a version, or "" if access is open."""
        return ""

    def find_claimed_key(self) -> str:
        """Return the ID of the key that an unauthenticated client has named, or ""."""
        return ""

    def find_key_name(self, key_id: str) -> str | None:
        """Return the name of a present or former key. Return None if the ID is not known."""
        return None

    def is_owner(self, bucket: Bucket) -> bool:
        """Return True if the client meets `needs="own bucket"` for reading."""
        return True

    def require(self, action: str, bucket: str, key: str = "") -> None:
        """Require permission for `action` on a bucket, or on the file `key`."""

    async def load_and_require(self, action: str, bucket: str, key: str = "") -> None:
        """Like `require`, but first fetch the bucket and, if needed, the file.

        Use this for names in the body, which the authorization hook has not seen.
        """

    def require_create_bucket(self, bucket: str) -> None:
        """Require permission to create this bucket, or to configure it if it exists."""

    def owner_of_new_bucket(self) -> str:
        """Return the key that owns a bucket which this client creates, "" for none."""
        return self.key_id

    def require_version_readable(self, bucket: str, key: str, version: Version) -> None:
        """Require permission to read a version, taking its own ACL and tags into account."""

    def is_public(self, bucket: Bucket, key: str, version: Version) -> bool:
        """Return True if this request could have read a version without its credentials, whatever
        its address, its headers and the time."""
        return True

    async def require_readable(self, bucket: str, key: str, version_id: str = "") -> None:
        """Require permission to read a file that the route does not read itself."""

    def is_allowed_on_version(
        self, action: str, bucket: str, key: str, version_id: str | None, notes: Documents
    ) -> bool:
        """Return whether an S3 action is allowed on a version with the ACL and tags in `notes`."""
        return True

    def try_authorize_tags(self, bucket: str, key: str, tags: str) -> bool:
        """Authorize storing a file with these tags, given as a query string, or return False.

        The permission is then rechecked along with the request's others.
        """
        return True

    def enforce_explicit_deny(self, action: str, bucket: str) -> None:
        """Enforce a policy's Deny of an action for which the route needs no permission."""

    def write_guard(self, bucket: str, key: str) -> PermissionGuard | None:
        """Return the precondition, if any, that stops a write from replacing another user's
        file."""
        return None

    def can_see_bucket(self, bucket: Bucket) -> bool:
        """Return True if the client may know that a bucket exists."""
        return True

    def can_see_anonymous_access(self, bucket: Bucket) -> bool:
        """Return False if a Deny hides the bucket's policy or its status from the client."""
        return True

    async def describe_anonymous_access(
        self, buckets: Sequence[Bucket]
    ) -> Mapping[str, AnonymousAccess]:
        """Return what clients without a key may do, by bucket name. Empty if access is open."""
        return {}

    def can_write_any_bucket(self) -> bool:
        """Return True if the client may write to any bucket, disregarding bucket policies."""
        return True


_ALLOW_ALL = ClientPermissions()


def permissions_of(request: Request) -> ClientPermissions:
    return _ALLOW_ALL if request.access is EVERYBODY else cast("ClientPermissions", request.access)
