"""The route that changes the disks of a node. `GET /v1/cluster` lists them."""

from __future__ import annotations

import attrs

from dynamo.errors import Refused
from dynamo.features.disks.service import DiskChange, DiskPlan, DiskService
from dynamo.http.description import Returned, describe
from dynamo.http.errors import Answer, json_answer
from dynamo.http.request import Request
from dynamo.http.site import ApiRoutes
from dynamo.kernel.coordinator.client_left import require_client
from dynamo.rest.json_body import read_json

_REFUSED = Refused("bad_folder", "The folder cannot be a disk. Other codes name other reasons.")


@attrs.define(eq=False)
class DisksApi:
    """The route `/v1/disks`."""

    service: DiskService

    app = ApiRoutes()

    @app.route("/v1/disks", methods=["POST"])
    @describe(
        "Node",
        body=DiskChange,
        answers={200: Returned(DiskPlan, "A dry run."), 202: DiskPlan},
        errors=(_REFUSED,),
    )
    async def change_disks(self, request: Request) -> Answer:
        """Add, replace or remove a disk of this node. `/v1/cluster` shows the progress."""
        asked = await read_json(request, DiskChange)
        require_client(request.has_client_left)
        return json_answer(await self.service.change(asked), 200 if asked.dry_run else 202)
