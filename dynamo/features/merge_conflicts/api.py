"""The route `/v1/merge-conflicts/{bucket}`."""

from __future__ import annotations

import attrs
import msgspec

from dynamo.features.merge_conflicts.rules import Choice
from dynamo.features.merge_conflicts.service import MergeConflictService, NoMergeConflict
from dynamo.features.versioning.api import decode_bucket_name
from dynamo.http.errors import HttpResponse, json_response
from dynamo.http.request import Request
from dynamo.http.route_description import describe
from dynamo.http.routes import ApiRoutes
from dynamo.kernel.coordinator.coordinator import Coordinator
from dynamo.kernel.model.merge_conflicts import SettingDifference, list_open_differences
from dynamo.rest.bucket_editor import BucketEditor
from dynamo.rest.json_body import read_json
from dynamo.rest.parameters import NO_PARAMETERS, read_query


class _MergeChoice(msgspec.Struct, forbid_unknown_fields=True):
    """The cluster whose settings apply, or `current` for those that the merge has chosen."""

    keep: Choice


class _MergeDifferences(msgspec.Struct):
    """The settings that await a choice. Documents are in their stored form."""

    differences: list[SettingDifference]


@attrs.define(eq=False, repr=False)
class MergeConflictsApi:
    service: MergeConflictService
    coordinator: Coordinator

    app = ApiRoutes()

    @app.route("/v1/merge-conflicts/<bucket>", methods=["GET"])
    @describe("Cluster", responses={200: _MergeDifferences}, errors=[NoMergeConflict])
    async def get_merge_conflict(self, request: Request, bucket: str) -> HttpResponse:
        """List the settings in which a bucket differed between two merged clusters."""
        read_query(request, NO_PARAMETERS)
        state = await self.service.find_bucket(decode_bucket_name(bucket))
        return json_response(_MergeDifferences(list_open_differences(state.properties)))

    @app.route("/v1/merge-conflicts/<bucket>", methods=["POST"])
    @describe("Cluster", body=_MergeChoice, responses={200: _MergeChoice}, errors=[NoMergeConflict])
    async def settle_merge_conflict(self, request: Request, bucket: str) -> HttpResponse:
        """Apply the settings of one of two merged clusters to all files of a bucket."""
        read_query(request, NO_PARAMETERS)
        choice = await read_json(request, _MergeChoice)
        state = await self.service.find_bucket(decode_bucket_name(bucket))
        with BucketEditor(self.coordinator, request, state.name).report_recovery():
            await self.service.settle(state, choice.keep)
        return json_response(choice)
