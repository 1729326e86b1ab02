"""The route `/v1/snapshot/hold`."""

import attrs

from dynamo.api import maintenance as api
from dynamo.features.snapshots.service import SnapshotHoldService
from dynamo.http.request import Request
from dynamo.http.route_description import describe
from dynamo.http.routes import ApiRoutes
from dynamo.ops.cluster.roster import MEMBERS_TOO_OLD
from dynamo.rest.serving import serve
from dynamo.text.timestamps import timestamp


@attrs.define(eq=False, repr=False)
class SnapshotHoldApi:
    service: SnapshotHoldService

    app = ApiRoutes()

    @serve(app, api.hold_for_snapshots)
    @describe("Cluster", balancing="once", errors=(MEMBERS_TOO_OLD,))
    async def hold_for_snapshots(
        self, request: Request, body: api.SnapshotHoldRequest
    ) -> api.ConfirmedHold:
        until_ms = await self.service.hold((body).seconds)
        return api.ConfirmedHold(timestamp(until_ms), self.service.list_down_members())

    @serve(app, api.release_snapshot_hold)
    @describe("Cluster", balancing="once")
    async def release_snapshot_hold(self, request: Request) -> api.ReleasedHold:
        return api.ReleasedHold(await self.service.release())
