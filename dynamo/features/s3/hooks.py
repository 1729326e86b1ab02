"""Extension points through which other features take part in the core S3 operations.

`dynamo.node` passes the implementations to `S3Store` and `S3Api`.
"""

from typing import Protocol

from dynamo.features.s3.call import Headers, S3Call
from dynamo.http.errors import HttpResponse
from dynamo.http.request import Request
from dynamo.kernel.model.bucket import BucketProperties
from dynamo.kernel.model.record import Version


class LockHooks(Protocol):
    """Object lock. Implemented by `dynamo.features.object_lock.s3_operations.LockHeaderHooks`."""

    def documents_of_new_bucket(self, call: S3Call) -> dict[str, str]:
        """Return the object lock configuration requested by CreateBucket's headers."""

    def attributes_of_new_object(
        self, call: S3Call, properties: BucketProperties
    ) -> dict[str, str]:
        """Authorize and return the retention and legal hold of a new object."""

    def response_headers(self, version: Version) -> Headers:
        """Return a version's `x-amz-object-lock-*` response headers."""

    def authorize_bypass(self, call: S3Call) -> bool:
        """Return True if the request bypasses governance retention. Raises `AccessDenied`.

        A batch delete must still authorize the bypass for each object.
        """

    def require_unlocked(self, version: Version, *, bypass: bool) -> None:
        """Raise `S3Error` if a version may not be deleted now."""


class ExpiryHooks(Protocol):
    """Lifecycle rules. Implemented by
    `dynamo.features.lifecycle.s3_operations.ExpiryHeaderHooks`."""

    def expiration_headers(
        self, properties: BucketProperties, key: str, version: Version
    ) -> Headers:
        """Return the `x-amz-expiration` header for an object's current version."""

    def abort_headers(self, properties: BucketProperties, key: str, initiated_ms: int) -> Headers:
        """Return the `x-amz-abort-*` headers for a multipart upload."""


class EventHooks(Protocol):
    """Webhooks. Implemented by `dynamo.features.webhooks.s3_operations.NotificationOperations`."""

    def origin_meta(self, call: S3Call, replaced: Version | None) -> dict[str, str]:
        """Return metadata that marks an object as created by a copy or POST, for event names.

        `replaced` is the source of a copy onto itself.
        """


class StsHooks(Protocol):
    """STS. Implemented by `dynamo.features.identity.sts.SecurityTokenService`."""

    async def serve(self, request: Request, request_id: str) -> HttpResponse | None:
        """Serve a request that names no bucket. Return None if it is not for STS."""


class SiteHooks(Protocol):
    """Web sites. Implemented by `dynamo.features.website.server.WebsiteServer`."""

    def is_website_request(self, request: Request) -> bool:
        """Return True for a website request, as opposed to an S3 operation."""

    async def serve(self, request: Request) -> HttpResponse | None:
        """Serve a website request."""
