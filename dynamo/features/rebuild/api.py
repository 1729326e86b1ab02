"""The route `/v1/rebuild/pause`."""

from typing import Annotated

import attrs
import msgspec

from dynamo.features.rebuild.entries import store_pause, store_withdrawals
from dynamo.features.rebuild.rules.downtime import PAUSE_MAX_S, Pause
from dynamo.features.rebuild.rules.withdrawal import WithdrawalHistory
from dynamo.http.errors import HttpResponse, json_response
from dynamo.http.request import AuditNote, Request
from dynamo.http.route_description import describe
from dynamo.http.routes import ApiRoutes
from dynamo.kernel.coordinator.coordinator import Coordinator
from dynamo.rest.json_body import read_json
from dynamo.rest.parameters import NO_PARAMETERS, Timestamp, read_query
from dynamo.text.timestamps import timestamp


class _PauseRequest(msgspec.Struct, forbid_unknown_fields=True):
    seconds: Annotated[int, msgspec.Meta(ge=0, le=PAUSE_MAX_S)]
    """The duration from now, at most a week. It replaces an earlier one, and 0 ends the pause."""


class _RebuildPause(msgspec.Struct):
    """The pause of automatic rebuilds."""

    until: Timestamp | None
    """Null if there is none."""


@attrs.define(eq=False, repr=False)
class RebuildApi:
    coordinator: Coordinator

    app = ApiRoutes()

    @app.route("/v1/rebuild/pause", methods=["PUT"])
    @describe("Cluster", balancing="once", body=_PauseRequest, responses={200: _RebuildPause})
    async def pause_rebuilds(self, request: Request) -> HttpResponse:
        """Suspend or resume automatic rebuilds. One that has begun continues."""
        read_query(request, NO_PARAMETERS)
        seconds = (await read_json(request, _PauseRequest)).seconds
        request.audit_note = AuditNote(target=f"pause for {seconds} s" if seconds else "resume")
        until_ms = self.coordinator.wall_ms() + 1000 * seconds if seconds else 0
        await store_pause(self.coordinator, Pause(until_ms, seconds))
        if not seconds:
            await store_withdrawals(self.coordinator, WithdrawalHistory())
        return json_response(_RebuildPause(timestamp(until_ms) if seconds else None))
