"""The form routes `/create/bucket/` and `/delete/bucket/`."""

import attrs
import msgspec

from dynamo.api.fields import BucketName
from dynamo.errors import BucketExists, NoSuchBucket, ResultReplaced, TooManyBuckets
from dynamo.http.errors import HttpResponse
from dynamo.http.request import AuditNote, Request
from dynamo.http.site import ApiRoutes
from dynamo.kernel.coordinator.coordinator import Coordinator
from dynamo.kernel.hosts import host_of
from dynamo.kernel.model.bucket import BucketProperties
from dynamo.rest.bucket_editor import BucketEditor
from dynamo.rest.forms.fields import (
    Success,
    describe_form,
    form_response,
    read_form,
    require_bucket_name,
)
from dynamo.rest.parameters import read_idempotent_attempt
from dynamo.rest.permissions import permissions_of


class _BucketForm(msgspec.Struct):
    name: BucketName


@attrs.define(eq=False)
class BucketFormRoutes:
    coordinator: Coordinator

    app = ApiRoutes()

    @app.route("/create/bucket/", methods=["POST"])
    @describe_form(_BucketForm, errors=(TooManyBuckets, BucketExists, ResultReplaced))
    async def create_bucket(self, request: Request) -> HttpResponse:
        """Create a bucket."""
        name = require_bucket_name(await read_form(request), "name")
        request.audit_note = AuditNote(target=name, is_change=True)
        permissions_of(request).require_create_bucket(name)
        properties = BucketProperties(owner=permissions_of(request).owner_of_new_bucket())
        node = await BucketEditor(self.coordinator, request, name).create(properties)
        return form_response(Success("Success", host_of(node)))

    @app.route("/delete/bucket/", methods=["POST"])
    @describe_form(_BucketForm, errors=(NoSuchBucket, ResultReplaced))
    async def remove_bucket(self, request: Request) -> HttpResponse:
        """Delete a bucket with all its files."""
        name = require_bucket_name(await read_form(request), "name")
        request.audit_note = AuditNote(target=name, is_change=True)
        await permissions_of(request).load_and_require("DeleteBucket", name)
        node, _ = await self.coordinator.delete_bucket(
            name, attempt=read_idempotent_attempt(request), client_left=request.check_client_left
        )
        return form_response(Success("Success", host_of(node)))
