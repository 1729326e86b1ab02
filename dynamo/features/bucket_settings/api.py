"""`/v1/buckets/{bucket}/settings`: versioning, lifecycle, object lock, policy and others.

Each setting requires the same permission as its S3 operation.
"""

from __future__ import annotations

import attrs
from msgspec import UNSET

from dynamo.errors import ResultReplaced, SettingsFull, UnsupportedFeature
from dynamo.features.access.permissions import access_of
from dynamo.features.access.rules.policy_conditions import PolicyError
from dynamo.features.access.rules.session_limits import SHARING_S3_REQUESTS
from dynamo.features.bucket_settings.rules.request import SettingsChange
from dynamo.features.bucket_settings.rules.values import Replication, Settings, describe_settings
from dynamo.features.tags.rules import InvalidTags
from dynamo.features.versioning.api import decode_bucket_name
from dynamo.http.errors import HttpResponse, json_response
from dynamo.http.request import Request
from dynamo.http.route_description import describe
from dynamo.http.routes import ApiRoutes
from dynamo.kernel.coordinator.coordinator import Coordinator
from dynamo.kernel.coordinator.quorum_options import resolve_options
from dynamo.kernel.coordinator.requests import RequestOptions
from dynamo.kernel.model.bucket import DOCUMENTS_BYTES_MAX, BucketProperties
from dynamo.rest.bucket_editor import BucketEditor
from dynamo.rest.json_body import read_json
from dynamo.rest.parameters import (
    IDEMPOTENCY_HEADER,
    NO_PARAMETERS,
    read_query,
)
from dynamo.rest.permissions import permissions_of

_ACTIONS = {
    "versioning": "BucketVersioning",
    "old_versions": "LifecycleConfiguration",
    "expiry": "LifecycleConfiguration",
    "lifecycle": "LifecycleConfiguration",
    "cors": "BucketCORS",
    "encryption": "EncryptionConfiguration",
    "website": "BucketWebsite",
}
"""The S3 actions of the basic settings, without the `Get` or `Put` prefix."""

_OPTIONAL_ACTIONS = {
    "policy": "BucketPolicy",
    "public_access_block": "BucketPublicAccessBlock",
    "tags": "BucketTagging",
    "acl_grants": "BucketAcl",
    "ownership": "BucketOwnershipControls",
}
"""The same for the settings that a response omits if the client may not read them."""

_LOCK_ACTIONS = dict.fromkeys(("locks", "default_retention"), "BucketObjectLockConfiguration")


@attrs.define(eq=False, repr=False)
class SettingsApi:
    coordinator: Coordinator

    app = ApiRoutes()

    @app.route("/v1/buckets/<bucket>/settings", methods=["GET"])
    @describe("Buckets", needs="GetLifecycleConfiguration", responses={200: Settings})
    async def get_settings(self, request: Request, bucket: str) -> HttpResponse:
        """Get a bucket's versioning, lifecycle, CORS, policy and other settings."""
        read_query(request, NO_PARAMETERS)
        bucket_state = await self.coordinator.find_bucket(decode_bucket_name(bucket))
        # The admin must be able to read and correct a policy that denies everything.
        for name, action in _ACTIONS.items() if request.access.kind != "admin" else ():
            if name in ("versioning", "website"):  # These two need no extra permission.
                permissions_of(request).enforce_explicit_deny(f"Get{action}", bucket_state.name)
            else:
                permissions_of(request).require(f"Get{action}", bucket_state.name)
        settings = describe_settings(bucket_state.name, bucket_state.properties)
        settings.replication = self._describe_replication(bucket_state.properties)
        settings.default_n = self.coordinator.buckets.defaults.n
        for name, action in _OPTIONAL_ACTIONS.items():
            if not access_of(request).is_allowed(f"Get{action}", bucket_state.name):
                setattr(settings, name, UNSET)
        return json_response(settings)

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
        headers=IDEMPOTENCY_HEADER,
        body=SettingsChange,
        responses={200: Settings},
        errors=(ResultReplaced, SettingsFull, PolicyError, InvalidTags, UnsupportedFeature),
    )
    async def change_settings(self, request: Request, bucket: str) -> HttpResponse:
        """Change the given bucket settings atomically."""
        name = decode_bucket_name(bucket)
        changes = await read_json(request, SettingsChange, DOCUMENTS_BYTES_MAX)
        await self.coordinator.find_bucket(name)
        actions = {
            setting: f"Put{action}"
            for setting, action in (_ACTIONS | _OPTIONAL_ACTIONS | _LOCK_ACTIONS).items()
            if getattr(changes, setting, UNSET) is not UNSET
        }
        if changes.policy is None:
            actions["policy"] = "DeleteBucketPolicy"
        for action in actions.values() or (f"Put{action}" for action in _ACTIONS.values()):
            permissions_of(request).require(action, name)
            if action in SHARING_S3_REQUESTS and request.access.key_id:
                access_of(request).require_permanent_key("change who has access")
        if changes.website is None and request.access.kind != "admin":
            permissions_of(request).enforce_explicit_deny("DeleteBucketWebsite", name)
        editor = BucketEditor(self.coordinator, request, name)
        update = editor.preview_documents if changes.dry_run else editor.change_documents
        settings = describe_settings(name, (await update(changes.documents)).properties)
        values = {setting: getattr(settings, setting) for setting in actions}
        return json_response(Settings(**values, warnings=list(request.warnings) or UNSET))
