"""`/v1/buckets/{bucket}/settings`: versioning, lifecycle, object lock, policy and others.

Each setting requires the same permission as its S3 operation.
"""

from functools import partial

import attrs
from msgspec import UNSET

from dynamo.api import settings as api
from dynamo.errors import NoSuchBucket, ResultReplaced, SettingsFull, UnsupportedFeature
from dynamo.features.access.rules.policy_conditions import PolicyError
from dynamo.features.bucket_settings.permissions import require_change, select_readable
from dynamo.features.bucket_settings.rules.request import encode_documents, list_given_fields
from dynamo.features.bucket_settings.rules.values import describe_settings
from dynamo.features.tags.rules import InvalidTags
from dynamo.http.request import Request
from dynamo.http.route_description import describe
from dynamo.http.routes import ApiRoutes
from dynamo.kernel.coordinator.coordinator import Coordinator
from dynamo.kernel.coordinator.quorum_options import resolve_options
from dynamo.kernel.coordinator.requests import RequestOptions
from dynamo.kernel.model.bucket import DOCUMENTS_BYTES_MAX, BucketProperties
from dynamo.kernel.model.names import decode_bucket
from dynamo.rest.bucket_editor import BucketEditor
from dynamo.rest.json_body import json_up_to
from dynamo.rest.parameters import IDEMPOTENCY_HEADER
from dynamo.rest.serving import serve


@attrs.define(eq=False, repr=False)
class SettingsApi:
    coordinator: Coordinator

    app = ApiRoutes()

    @serve(app, api.get_settings)
    @describe("Buckets", needs="handler", balancing="repeat")
    async def get_settings(
        self, request: Request, bucket: str, query: api.SettingsQuery
    ) -> api.Settings:
        name = decode_bucket(bucket)
        only = query.get("only")
        try:
            properties = (await self.coordinator.find_bucket(name)).properties
        except NoSuchBucket:
            select_readable(request, name, only)  # Not every client may learn that.
            raise
        fields = select_readable(request, name, only)
        settings = describe_settings(name, properties)
        settings.replication = self._describe_replication(properties)
        settings.default_n = self.coordinator.buckets.defaults.n
        return api.Settings(**{field: getattr(settings, field) for field in fields})

    def _describe_replication(self, properties: BucketProperties) -> api.Replication:
        host_count = max(len(self.coordinator.view.ring.hosts), 1)
        defaults = self.coordinator.buckets.defaults
        options = resolve_options(RequestOptions(), properties, defaults, host_count, "read")
        quorum = properties.quorum or defaults.quorum
        return api.Replication(options.n, options.r, options.w, quorum)

    @serve(app, api.change_settings, json_up_to(DOCUMENTS_BYTES_MAX))
    @describe(
        "Buckets",
        needs="any key",
        balancing="repeat",
        headers=IDEMPOTENCY_HEADER,
        errors=(ResultReplaced, SettingsFull, PolicyError, InvalidTags, UnsupportedFeature),
    )
    async def change_settings(
        self, request: Request, bucket: str, body: api.SettingsChange
    ) -> api.Settings:
        name = decode_bucket(bucket)
        await self.coordinator.find_bucket(name)
        require_change(request, name, body)
        editor = BucketEditor(self.coordinator, request, name)
        update = editor.preview_documents if body.dry_run else editor.change_documents
        settings = describe_settings(
            name, (await update(partial(encode_documents, body))).properties
        )
        values = {field: getattr(settings, field) for field in list_given_fields(body)}
        return api.Settings(**values, warnings=list(request.warnings) or UNSET)
