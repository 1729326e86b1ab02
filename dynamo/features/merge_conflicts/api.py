"""The routes `/v1/cluster/merge` and `/v1/merge-conflicts/{bucket}`."""

import attrs

from dynamo.api import merging as api
from dynamo.errors import OperationRefused
from dynamo.features.merge_conflicts.consent import MergeConsentService, NoCollision
from dynamo.features.merge_conflicts.service import MergeConflictService, NoMergeConflict
from dynamo.http.request import AuditNote, Request
from dynamo.http.route_description import describe
from dynamo.http.routes import ApiRoutes
from dynamo.kernel.coordinator.coordinator import Coordinator
from dynamo.kernel.model.merging.merge_conflicts import list_open_differences
from dynamo.kernel.model.names import decode_bucket
from dynamo.rest.bucket_editor import BucketEditor
from dynamo.rest.serving import serve

_REFUSED = OperationRefused(
    "cannot_merge", "The stores cannot merge. Other reasons have their own codes."
)

_CONSENT_ERRORS = (NoCollision, _REFUSED)


@attrs.define(eq=False, repr=False)
class MergeConflictsApi:
    service: MergeConflictService
    consent: MergeConsentService
    coordinator: Coordinator

    app = ApiRoutes()

    @serve(app, api.preview_merge)
    @describe("Cluster", balancing="repeat", errors=_CONSENT_ERRORS)
    async def preview_merge(self, request: Request, query: api.ConsentQuery) -> api.MergePreview:
        return await self.consent.preview(query.get("keep", ""), query.get("address", ""))

    @serve(app, api.merge_stores)
    @describe("Cluster", balancing="once", errors=_CONSENT_ERRORS)
    async def merge_stores(self, request: Request, body: api.ConsentJson) -> api.MergePreview:
        request.audit_note = AuditNote(target=f"keep {body.keep}")
        return await self.consent.consent(body.keep, body.address)

    @serve(app, api.get_merge_conflict)
    @describe("Cluster", balancing="repeat", errors=[NoMergeConflict])
    async def get_merge_conflict(self, request: Request, bucket: str) -> api.MergeDifferences:
        state = await self.service.find_bucket(decode_bucket(bucket))
        return api.MergeDifferences(list_open_differences(state.properties))

    @serve(app, api.settle_merge_conflict)
    @describe("Cluster", balancing="once", errors=[NoMergeConflict])
    async def settle_merge_conflict(
        self, request: Request, bucket: str, body: api.MergeChoice
    ) -> api.MergeChoice:
        state = await self.service.find_bucket(decode_bucket(bucket))
        with BucketEditor(self.coordinator, request, state.name).report_recovery():
            await self.service.settle(state, body.keep)
        return body
