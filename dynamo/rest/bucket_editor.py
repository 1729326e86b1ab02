"""The one way for a client's request to create a bucket or change its settings.

Each change is validated against the state that it replaces. Its values and warnings are left on the
request, for the audit log and the response.
"""

from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager

import attrs
from msgspec import UNSET
from msgspec.structs import replace

from dynamo.api.buckets import BucketChangeJson
from dynamo.errors import BucketExists, NoSuchBucket
from dynamo.http.request import AuditNote, Request
from dynamo.kernel.coordinator.coordinator import Coordinator
from dynamo.kernel.coordinator.requests import Attempt
from dynamo.kernel.model.bucket import Bucket, BucketProperties
from dynamo.rest.bucket_properties import apply_change, list_differences, overlay_documents
from dynamo.rest.parameters import IDEMPOTENCY_HEADER, read_idempotent_attempt
from dynamo.rest.permissions import permissions_of
from dynamo.rest.warning_header import add_warning_header
from dynamo.text.setting_changes import ChangeWarning

EditDocuments = Callable[[BucketProperties], Mapping[str, str]]
"""Maps the latest properties to new configuration entries; "" deletes one. It may raise."""


@attrs.define(eq=False)
class BucketEditor:
    """Makes one change for a request whose permission the caller has checked."""

    _coordinator: Coordinator
    _request: Request
    _name: str
    _transition: tuple[BucketProperties | None, BucketProperties] | None = attrs.field(
        default=None, init=False
    )
    _space_warnings: list[ChangeWarning] = attrs.field(factory=list, init=False)

    async def create(self, properties: BucketProperties) -> str:
        """Create the bucket, and return the coordinating node. Raises `BucketExists`."""
        documents = {document.name: document.text for document in properties.documents}
        self._apply(replace(properties, documents=()), documents)
        self._record(None, properties)
        try:
            node, _ = await self._coordinator.create_bucket(
                self._name,
                properties,
                attempt=self._read_attempt(),
                client_left=self._request.check_client_left,
            )
        except BucketExists:
            self._discard_creation()
            raise
        self._add_warnings()
        return node

    async def put(self, change: BucketChangeJson) -> tuple[str, Bucket, bool]:
        """Create the bucket, or confirm that it has these properties. Raises `BucketExists`.

        Return what `put_bucket` does.
        """
        permissions = permissions_of(self._request)
        properties = apply_change(change, BucketProperties(owner=permissions.owner_of_new_bucket()))

        def check_client_left() -> bool:
            # Another client may have created the bucket since the first check.
            permissions.require_create_bucket(self._name)
            return self._request.check_client_left()

        def confirm(old: BucketProperties) -> BucketProperties:
            self._discard_creation()
            if differences := list_differences(change, old):
                raise BucketExists(
                    self._name,
                    f"It has another value for {', '.join(differences)}, and a PUT changes "
                    "nothing. To change it, use PATCH, or `dynamo bucket set` of this release.",
                )
            return old

        await self._review(change)
        if change.dry_run:
            bucket = await self._begin_preview()
            permissions.require_create_bucket(self._name)
            new = confirm(bucket.properties) if bucket.exists else properties
            return self._coordinator.name, await self._preview(bucket, new), not bucket.exists
        if not self._coordinator.buckets.table.get(self._name).exists:
            self._record(None, properties)
        node, bucket, is_new = await self._coordinator.put_bucket(
            self._name,
            properties,
            edit=confirm,
            attempt=self._read_attempt(),
            client_left=check_client_left,
        )
        if is_new:
            self._record(None, properties)
        self._add_warnings()
        return node, bucket, is_new

    async def change_properties(self, change: BucketChangeJson) -> Bucket:
        """Update the given properties. Raises what `BucketCoordinator.change_properties` does."""

        def edit(old: BucketProperties) -> BucketProperties:
            new = apply_change(change, old)
            self._record(old, new)
            return new

        await self._review(change)
        if change.dry_run:
            bucket = await self._begin_preview()
            if not bucket.exists:
                raise NoSuchBucket(self._name)
            return await self._preview(bucket, apply_change(change, bucket.properties))
        self._coordinator.replicas.require_joined()
        bucket = await self._coordinator.buckets.change_properties(
            self._name,
            edit,
            attempt=self._read_attempt(),
            client_left=self._request.check_client_left,
        )
        self._add_warnings()
        return bucket

    async def change_documents(self, edit: EditDocuments) -> Bucket:
        """Update configuration entries. Raises what `BucketCoordinator.change_documents` does."""

        def reviewed_edit(old: BucketProperties) -> Mapping[str, str]:
            documents = edit(old)
            self._record(old, self._apply(old, documents))
            return documents

        bucket = await self._coordinator.change_documents(
            self._name,
            reviewed_edit,
            attempt=self._read_attempt(),
            client_left=self._request.check_client_left,
        )
        self._add_warnings()
        return bucket

    async def preview_documents(self, edit: EditDocuments) -> Bucket:
        """Return or raise what `change_documents` would, but change nothing."""
        bucket = await self._begin_preview()
        if not bucket.exists:
            raise NoSuchBucket(self._name)
        return await self._preview(bucket, self._apply(bucket.properties, edit(bucket.properties)))

    @contextmanager
    def report_recovery(self) -> Iterator[None]:
        """Report the earlier settings that the block brings back. These are never refused."""
        self._request.audit_note = AuditNote(bucket=self._name)
        table = self._coordinator.buckets.table
        old = table.get(self._name)
        try:
            yield
        finally:
            if (new := table.get(self._name)).exists:
                self._record(old.properties if old.exists else None, new.properties)
                self._add_warnings()

    async def _review(self, change: BucketChangeJson) -> None:
        """Require the permission to make the bucket public, and check the space for `n`."""
        properties = apply_change(change, BucketProperties())
        if properties.public:
            permissions_of(self._request).require("ShareBucket", self._name)
        if (review := self._coordinator.extensions.settings) is not None and change.n is not UNSET:
            self._space_warnings = await review.check_space(self._name, properties)

    def _read_attempt(self) -> Attempt | None:
        """Return the idempotency key, unless the route does not offer one."""
        request = self._request
        is_offered = (
            request.operation or IDEMPOTENCY_HEADER.keys() <= request.description.headers.keys()
        )
        return read_idempotent_attempt(request) if is_offered else None

    async def _begin_preview(self) -> Bucket:
        self._request.audit_note = AuditNote(is_dry_run=True)
        self._read_attempt()  # The real request would fail with an invalid key.
        self._coordinator.replicas.require_joined()
        bucket = await self._coordinator.buckets.read_latest(self._name)
        self._request.access.confirm()
        return bucket

    async def _preview(self, bucket: Bucket, new: BucketProperties) -> Bucket:
        new_state = await self._coordinator.buckets.check_change(bucket, new)
        self._transition = bucket.properties if bucket.exists else None, new
        self._add_warnings()
        return new_state

    def _apply(self, old: BucketProperties, documents: Mapping[str, str]) -> BucketProperties:
        if (review := self._coordinator.extensions.settings) is not None:
            review.check(self._name, old, documents)
        return overlay_documents(old, documents)

    def _record(self, old: BucketProperties | None, new: BucketProperties) -> None:
        if (review := self._coordinator.extensions.settings) is not None:
            # A repeated ballot may find its own change, and then keeps the earlier record.
            for change in review.list_changes(old, new):
                self._request.record_change(change)
                self._transition = old, new

    def _discard_creation(self) -> None:
        if self._transition is not None and self._transition[0] is None:
            self._transition = None
            self._request.changes = ()

    def _add_warnings(self) -> None:
        review = self._coordinator.extensions.settings
        if review is None or self._transition is None:
            return
        request = self._request
        request.warnings = (
            review.list_warnings(self._name, *self._transition) + self._space_warnings
        )
        if request.operation:  # The responses of S3 have no field for them.
            add_warning_header(request)
