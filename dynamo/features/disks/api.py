"""REST routes that change and salvage a node's disks. `GET /v1/cluster` lists the disks."""

import attrs
import msgspec

from dynamo.api import disks as api
from dynamo.errors import OperationRefused
from dynamo.features.disks.salvage import DiskSalvager
from dynamo.features.disks.service import DiskService
from dynamo.http.request import AuditNote, Request
from dynamo.http.route_description import ResponseSpec, describe
from dynamo.http.site import ApiRoutes
from dynamo.kernel.coordinator.client_disconnects import require_client
from dynamo.rest.serving import Reply, serve

CLIENT_TIMEOUT_S = 60.0
"""Seconds after which a salvage is aborted if its client stops reading."""

_NDJSON = "application/x-ndjson"
# A client that does not split the lines gets text.
_PROGRESS = ResponseSpec({_NDJSON: api.SalvageProgress | str}, "Progress lines. The last is done.")
_REFUSED = OperationRefused(
    "bad_folder", "The directory is not usable as a disk. Other error codes are possible."
)


@attrs.define(eq=False, repr=False)
class DisksApi:
    """The routes below `/v1/disks`."""

    service: DiskService
    salvage: DiskSalvager

    app = ApiRoutes()

    @serve(app, api.change_disks)
    @describe(
        "Node",
        balancing="once",
        responses={200: ResponseSpec(description="A dry run.")},
        errors=(_REFUSED,),
    )
    async def change_disks(self, request: Request, body: api.DiskChange) -> Reply[api.DiskPlan]:
        paths = {"add": body.add, "remove": body.remove}
        steps = ", ".join(f"{verb} {path}" for verb, path in paths.items() if path)
        request.audit_note = AuditNote.for_target(
            f"{steps} on {body.node}",
            force=body.force,
            accept_loss=body.accept_loss,
            dry_run=body.dry_run,
        )
        require_client(request.check_client_left)
        plan = await self.service.change(body)
        if not (body.dry_run or plan.restarts):
            await self.service.wait_until_published()
        return Reply(plan, status=200 if body.dry_run else 202)

    @serve(app, api.salvage_disk)
    @describe("Node", balancing="once", responses={200: _PROGRESS}, errors=(_REFUSED,))
    async def salvage_disk(self, request: Request, body: api.SalvageRequest) -> None:

        async def report(progress: api.SalvageProgress) -> None:
            require_client(request.check_client_left)
            if not request.startedWriting:
                request.begin_close_delimited(
                    200, [(b"Content-Type", _NDJSON.encode())], CLIENT_TIMEOUT_S
                )
            await request.send(msgspec.json.encode(progress) + b"\n")

        request.audit_note = AuditNote(target=f"from {body.folder} on {body.node}")
        await self.salvage.run(body, report)
