"""The route `/v1/snapshot/hold`."""

from typing import Annotated

import attrs
import msgspec

from dynamo.features.snapshots.service import SnapshotHoldService
from dynamo.http.errors import HttpResponse, json_response
from dynamo.http.request import Request
from dynamo.http.route_description import describe
from dynamo.http.routes import ApiRoutes
from dynamo.kernel.background.snapshot_hold import HOLD_MAX_S
from dynamo.ops.cluster.roster import MEMBERS_TOO_OLD
from dynamo.rest.json_body import read_json
from dynamo.rest.parameters import NO_PARAMETERS, Timestamp, read_query
from dynamo.text.timestamps import timestamp


class _SnapshotHoldRequest(msgspec.Struct, forbid_unknown_fields=True):
    seconds: Annotated[int, msgspec.Meta(ge=1, le=HOLD_MAX_S)]
    """The duration from now, at most a day. It never shortens an earlier hold."""


class _ConfirmedHold(msgspec.Struct):
    """A hold that all running members have stored."""

    until: Timestamp
    down: list[str]
    """The members that are down. They obey the hold when they return."""


class _ReleasedHold(msgspec.Struct):
    """The end of a hold."""

    was_active: bool
    """False if there was no hold, or it had expired."""


@attrs.define(eq=False, repr=False)
class SnapshotHoldApi:
    service: SnapshotHoldService

    app = ApiRoutes()

    @app.route("/v1/snapshot/hold", methods=["PUT"])
    @describe(
        "Cluster",
        balancing="once",
        body=_SnapshotHoldRequest,
        responses={200: _ConfirmedHold},
        errors=(MEMBERS_TOO_OLD,),
    )
    async def hold_for_snapshots(self, request: Request) -> HttpResponse:
        """Keep all data in place, so that snapshots of the nodes may be minutes apart."""
        read_query(request, NO_PARAMETERS)
        until_ms = await self.service.hold((await read_json(request, _SnapshotHoldRequest)).seconds)
        return json_response(_ConfirmedHold(timestamp(until_ms), self.service.list_down_members()))

    @app.route("/v1/snapshot/hold", methods=["DELETE"])
    @describe("Cluster", balancing="once", responses={200: _ReleasedHold})
    async def release_snapshot_hold(self, request: Request) -> HttpResponse:
        """End the hold for snapshots before it expires."""
        read_query(request, NO_PARAMETERS)
        return json_response(_ReleasedHold(await self.service.release()))
