"""The routes `/v1/cluster/merge` and `/v1/merge-conflicts/{bucket}`."""

import attrs
import msgspec

from dynamo.errors import OperationRefused
from dynamo.features.merge_conflicts.consent import MergeConsentService, MergePreview, NoCollision
from dynamo.features.merge_conflicts.rules import Choice
from dynamo.features.merge_conflicts.service import MergeConflictService, NoMergeConflict
from dynamo.http.errors import HttpResponse, json_response
from dynamo.http.request import AuditNote, Request
from dynamo.http.route_description import ParameterTypes, describe, documented
from dynamo.http.routes import ApiRoutes
from dynamo.kernel.coordinator.coordinator import Coordinator
from dynamo.kernel.model.merging.merge_conflicts import SettingDifference, list_open_differences
from dynamo.kernel.model.names import decode_bucket
from dynamo.rest.bucket_editor import BucketEditor
from dynamo.rest.json_body import read_json
from dynamo.rest.parameters import NO_PARAMETERS, read_query

_CONSENT_QUERY: ParameterTypes = {
    "keep": documented(str, "A node of the store whose settings and credentials stay."),
    "address": documented(str, "The other store's cluster address, if several collide."),
}

_REFUSED = OperationRefused(
    "cannot_merge", "The stores cannot merge. Other reasons have their own codes."
)

_CONSENT_ERRORS = (NoCollision, _REFUSED)


class _Consent(msgspec.Struct, forbid_unknown_fields=True):
    """Consent to the merge of two stores that collide."""

    keep: str
    """A node of the store whose settings and credentials stay."""

    address: str = ""
    """The other store's cluster address, if several collide."""


class _MergeChoice(msgspec.Struct, forbid_unknown_fields=True):
    """The cluster whose settings apply, or `current` for those that the merge has chosen."""

    keep: Choice


class _MergeDifferences(msgspec.Struct):
    """The settings that await a choice. Documents are in their stored form."""

    differences: list[SettingDifference]


@attrs.define(eq=False, repr=False)
class MergeConflictsApi:
    service: MergeConflictService
    consent: MergeConsentService
    coordinator: Coordinator

    app = ApiRoutes()

    @app.route("/v1/cluster/merge", methods=["GET"])
    @describe(
        "Cluster",
        balancing="repeat",
        query=_CONSENT_QUERY,
        responses={200: MergePreview},
        errors=_CONSENT_ERRORS,
    )
    async def preview_merge(self, request: Request) -> HttpResponse:
        """Show which store collides with this one, and what their merge would replace."""
        query = read_query(request, _CONSENT_QUERY)
        preview = await self.consent.preview(query.get("keep", ""), query.get("address", ""))
        return json_response(preview)

    @app.route("/v1/cluster/merge", methods=["POST"])
    @describe(
        "Cluster",
        balancing="once",
        body=_Consent,
        responses={202: MergePreview},
        errors=_CONSENT_ERRORS,
    )
    async def merge_stores(self, request: Request) -> HttpResponse:
        """Merge a store that collides with this one. This cannot be undone."""
        read_query(request, NO_PARAMETERS)
        consent = await read_json(request, _Consent)
        request.audit_note = AuditNote(target=f"keep {consent.keep}")
        return json_response(await self.consent.consent(consent.keep, consent.address), 202)

    @app.route("/v1/merge-conflicts/<bucket>", methods=["GET"])
    @describe(
        "Cluster", balancing="repeat", responses={200: _MergeDifferences}, errors=[NoMergeConflict]
    )
    async def get_merge_conflict(self, request: Request, bucket: str) -> HttpResponse:
        """List the settings in which a bucket differed between two merged clusters."""
        read_query(request, NO_PARAMETERS)
        state = await self.service.find_bucket(decode_bucket(bucket))
        return json_response(_MergeDifferences(list_open_differences(state.properties)))

    @app.route("/v1/merge-conflicts/<bucket>", methods=["POST"])
    @describe(
        "Cluster",
        balancing="once",
        body=_MergeChoice,
        responses={200: _MergeChoice},
        errors=[NoMergeConflict],
    )
    async def settle_merge_conflict(self, request: Request, bucket: str) -> HttpResponse:
        """Apply the settings of one of two merged clusters to all files of a bucket."""
        read_query(request, NO_PARAMETERS)
        choice = await read_json(request, _MergeChoice)
        state = await self.service.find_bucket(decode_bucket(bucket))
        with BucketEditor(self.coordinator, request, state.name).report_recovery():
            await self.service.settle(state, choice.keep)
        return json_response(choice)
