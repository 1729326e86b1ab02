"""The points at which other features take part in the operations of S3 itself.

`dynamo.node` hands their implementations to `S3Store`. Operations that a feature has of its own,
and web sites, are arguments of `S3Api`.
"""

from __future__ import annotations

from typing import Protocol

from dynamo.features.s3.call import Headers, S3Call
from dynamo.http.errors import Answer
from dynamo.http.request import Request
from dynamo.kernel.model.bucket import BucketProperties
from dynamo.kernel.model.record import Version


class LockHooks(Protocol):
    """Object lock. Implemented by `dynamo.features.object_lock.s3_operations.LockHeaders`."""

    def documents_of_new_bucket(self, call: S3Call) -> dict[str, str]:
        """Return the documents that the headers of a new bucket ask for, by name."""

    def notes_of_new_object(self, call: S3Call, properties: BucketProperties) -> dict[str, str]:
        """Return the notes that protect a new object, if the client may set them."""

    def headers_of(self, version: Version) -> Headers:
        """Return the headers that tell how an object is protected."""

    def may_bypass(self, call: S3Call) -> bool:
        """Return True if the client asks to ignore weak locks. Raise `AccessDenied`."""

    def require_unlocked(self, version: Version, *, bypass: bool) -> None:
        """Raise `S3Error` if a version may not be deleted now."""


class ExpiryHooks(Protocol):
    """Lifecycle rules. Implemented by `dynamo.features.lifecycle.s3_operations.ExpiryHeaders`."""

    def of_object(self, properties: BucketProperties, key: str, version: Version) -> Headers:
        """Return the header that tells when the current version of an object expires."""

    def of_upload(self, properties: BucketProperties, key: str, begun_ms: int) -> Headers:
        """Return the headers that tell when an upload is given up, and which rule says so."""


class EventHooks(Protocol):
    """Webhooks. Implemented by `dynamo.features.webhooks.s3_operations.Notifications`."""

    def meta_of_origin(self, call: S3Call, replaced: Version | None) -> dict[str, str]:
        """Return the metadata by which an object tells that a copy or a form has made it.

        `replaced` is the source of a copy onto itself.
        """


class SiteHooks(Protocol):
    """Web sites. Implemented by `dynamo.features.website.server.Sites`."""

    def is_visit(self, request: Request) -> bool:
        """Return True if a request is for a page of a site, and no operation of S3."""

    async def serve(self, request: Request) -> Answer | None:
        """Answer a visit."""
