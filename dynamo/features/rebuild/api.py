"""The route `/v1/rebuild/pause`."""

import attrs

from dynamo.api import maintenance as api
from dynamo.features.rebuild.entries import store_pause, store_withdrawals
from dynamo.features.rebuild.rules.downtime import Pause
from dynamo.features.rebuild.rules.withdrawal import WithdrawalHistory
from dynamo.http.request import AuditNote, Request
from dynamo.http.route_description import describe
from dynamo.http.routes import ApiRoutes
from dynamo.kernel.coordinator.coordinator import Coordinator
from dynamo.rest.serving import serve
from dynamo.text.timestamps import timestamp


@attrs.define(eq=False, repr=False)
class RebuildApi:
    coordinator: Coordinator

    app = ApiRoutes()

    @serve(app, api.pause_rebuilds)
    @describe("Cluster", balancing="once")
    async def pause_rebuilds(self, request: Request, body: api.PauseRequest) -> api.RebuildPause:
        seconds = (body).seconds
        request.audit_note = AuditNote(target=f"pause for {seconds} s" if seconds else "resume")
        until_ms = self.coordinator.wall_ms() + 1000 * seconds if seconds else 0
        await store_pause(self.coordinator, Pause(until_ms, seconds))
        if not seconds:
            await store_withdrawals(self.coordinator, WithdrawalHistory())
        return api.RebuildPause(timestamp(until_ms) if seconds else None)
