"""`/v1/buckets/{bucket}/settings`: versioning, lifecycle, object lock, policy and others.

Each setting requires the same permission as its S3 operation.
"""

import attrs
from msgspec import UNSET

from dynamo.errors import NoSuchBucket, ResultReplaced, SettingsFull, UnsupportedFeature
from dynamo.features.access.rules.policy_conditions import PolicyError
from dynamo.features.bucket_settings.permissions import require_change, select_readable
from dynamo.features.bucket_settings.rules.request import SettingsChange
from dynamo.features.bucket_settings.rules.values import Replication, Settings, describe_settings
from dynamo.features.tags.rules import InvalidTags
from dynamo.http.errors import HttpResponse, json_response
from dynamo.http.request import Request
from dynamo.http.route_description import ParameterTypes, describe, documented
from dynamo.http.routes import ApiRoutes
from dynamo.kernel.coordinator.coordinator import Coordinator
from dynamo.kernel.coordinator.quorum_options import resolve_options
from dynamo.kernel.coordinator.requests import RequestOptions
from dynamo.kernel.model.bucket import DOCUMENTS_BYTES_MAX, BucketProperties
from dynamo.kernel.model.names import decode_bucket
from dynamo.rest.bucket_editor import BucketEditor
from dynamo.rest.json_body import read_json
from dynamo.rest.parameters import IDEMPOTENCY_HEADER, read_query

_ONLY: ParameterTypes = {
    "only": documented(
        str,
        "The fields to return, separated by commas. Only their permissions are needed. `readable` "
        "selects all that the client may read.",
    )
}


@attrs.define(eq=False, repr=False)
class SettingsApi:
    coordinator: Coordinator

    app = ApiRoutes()

    @app.route("/v1/buckets/<bucket>/settings", methods=["GET"])
    @describe(
        "Buckets", needs="handler", balancing="repeat", query=_ONLY, responses={200: Settings}
    )
    async def get_settings(self, request: Request, bucket: str) -> HttpResponse:
        """Get a bucket's versioning, lifecycle, CORS, policy and other settings."""
        name = decode_bucket(bucket)
        only = read_query(request, _ONLY).get("only")
        try:
            properties = (await self.coordinator.find_bucket(name)).properties
        except NoSuchBucket:
            select_readable(request, name, only)  # Not every client may learn that.
            raise
        fields = select_readable(request, name, only)
        settings = describe_settings(name, properties)
        settings.replication = self._describe_replication(properties)
        settings.default_n = self.coordinator.buckets.defaults.n
        return json_response(Settings(**{field: getattr(settings, field) for field in fields}))

    def _describe_replication(self, properties: BucketProperties) -> Replication:
        host_count = max(len(self.coordinator.view.ring.hosts), 1)
        defaults = self.coordinator.buckets.defaults
        options = resolve_options(RequestOptions(), properties, defaults, host_count, "read")
        quorum = properties.quorum or defaults.quorum
        return Replication(options.n, options.r, options.w, quorum)

    @app.route("/v1/buckets/<bucket>/settings", methods=["PUT"])
    @describe(
        "Buckets",
        needs="any key",
        balancing="repeat",
        headers=IDEMPOTENCY_HEADER,
        body=SettingsChange,
        responses={200: Settings},
        errors=(ResultReplaced, SettingsFull, PolicyError, InvalidTags, UnsupportedFeature),
    )
    async def change_settings(self, request: Request, bucket: str) -> HttpResponse:
        """Change the given bucket settings atomically."""
        name = decode_bucket(bucket)
        changes = await read_json(request, SettingsChange, DOCUMENTS_BYTES_MAX)
        await self.coordinator.find_bucket(name)
        require_change(request, name, changes)
        editor = BucketEditor(self.coordinator, request, name)
        update = editor.preview_documents if changes.dry_run else editor.change_documents
        settings = describe_settings(name, (await update(changes.documents)).properties)
        values = {field: getattr(settings, field) for field in changes.list_given_fields()}
        return json_response(Settings(**values, warnings=list(request.warnings) or UNSET))
